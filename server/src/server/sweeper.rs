//! A background thread that purges the allocator: it returns freed memory to the operating system.
//!
//! By default, mimalloc returns freed memory after a few seconds, on whichever thread calls it next. After a log
//! or snapshot was freed, that could stall a latency-critical thread for 15 ms.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// The interval between purges. It is shorter than mimalloc's own purge delay, so that this thread does the work.
const INTERVAL: Duration = Duration::from_millis(700);

/// A handle that stops the thread when dropped.
pub(super) struct MemoryPurger {
    _shutdown: Sender<()>,
}

impl MemoryPurger {
    pub(super) fn start() -> io::Result<Self> {
        let (_shutdown, shutdown_rx) = channel();
        std::thread::Builder::new().name("sweeper".into()).spawn(move || {
            // `collect` does nothing on an uninitialised thread.
            // SAFETY: any thread may call this function, any number of times.
            unsafe { mimalloc::sys::mi_thread_init() };
            while shutdown_rx.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                mimalloc::collect(true);
            }
        })?;
        Ok(Self { _shutdown })
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};
    use std::time::Instant;

    use mimalloc::MiMalloc;

    use super::*;

    #[test]
    fn freed_memory_is_returned_while_allocator_is_idle() {
        crate::process::configure_allocator();
        // Support any page size from 4 to 64 KiB: size the `mincore` buffer for the smallest, and align to the largest.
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
        let (_purger, started) = (MemoryPurger::start().unwrap(), Instant::now());
        while resident() > 0 {
            assert!(started.elapsed() < Duration::from_secs(60), "{} pages are still resident", resident());
            std::thread::sleep(INTERVAL / 10);
        }
    }
}
