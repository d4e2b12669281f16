//! Memory that was freed goes back to the system on a thread of its own.
//!
//! Left to itself the allocator does that a second later, on whichever thread happens to call it then. After a log or a snapshot was let
//! go of, that can take 15 ms, in which the thread serves nobody.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

// Links what is declared below, also into a program that has another allocator.
use mimalloc as _;

/// Sooner than the allocator would do it.
const EVERY: Duration = Duration::from_millis(700);

unsafe extern "C" {
    safe fn mi_thread_init();
    safe fn mi_collect(force: bool);
}

/// Sweeps until it is dropped.
pub(super) struct Sweeper {
    _end: Sender<()>,
}

impl Sweeper {
    pub(super) fn start() -> io::Result<Self> {
        let (_end, ended) = channel();
        std::thread::Builder::new().name("sweeper".into()).spawn(move || {
            // It does nothing for a thread that it does not know.
            mi_thread_init();
            while ended.recv_timeout(EVERY) == Err(RecvTimeoutError::Timeout) {
                mi_collect(true);
            }
        })?;
        Ok(Self { _end })
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};
    use std::time::Instant;

    use mimalloc::MiMalloc;

    use super::*;

    #[test]
    fn what_was_freed_is_given_back_although_nobody_calls_the_allocator() {
        // The smallest pages that there are, and the largest.
        let (page, alignment) = (1 << 12, 1 << 16);
        let layout = Layout::from_size_align(16 << 20, alignment).unwrap();
        // SAFETY: the layout has a size, and the block is written before it is freed.
        let block = unsafe {
            let block = MiMalloc.alloc(layout);
            block.write_bytes(1, layout.size());
            MiMalloc.dealloc(block, layout);
            block
        };
        let resident = || {
            let mut pages = vec![0u8; layout.size() / page];
            // SAFETY: the block is not read, and there is a byte for each of its pages.
            unsafe { libc::mincore(block.cast(), layout.size(), pages.as_mut_ptr()) };
            pages.iter().filter(|page| **page & 1 == 1).count()
        };
        let (_sweeper, since) = (Sweeper::start().unwrap(), Instant::now());
        while resident() > 0 {
            assert!(since.elapsed() < Duration::from_secs(60), "{} pages stay", resident());
            std::thread::sleep(EVERY / 10);
        }
    }
}
