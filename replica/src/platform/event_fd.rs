//! A descriptor that is readable while signals are pending: an eventfd, or a socket pair on systems without eventfd.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

/// A non-blocking wake-up descriptor. A socket pair's buffer is small, so callers must keep only a few signals pending.
#[derive(Debug)]
pub(crate) struct EventFd {
    reader: OwnedFd,
    /// `None` for an eventfd, which serves as both ends.
    writer: Option<OwnedFd>,
}

impl EventFd {
    pub(crate) fn new() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !electrode::internal::sys::PORTABLE {
            use rustix::event::{EventfdFlags, eventfd};
            return Ok(Self {
                reader: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
                writer: None,
            });
        }
        Self::socket_pair()
    }

    fn socket_pair() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Self { reader: reader.into(), writer: Some(writer.into()) })
    }

    pub(crate) fn signal(&self) -> io::Result<()> {
        rustix::io::write(self.writer.as_ref().unwrap_or(&self.reader), &1u64.to_ne_bytes())?;
        Ok(())
    }

    /// Consumes pending signals and returns their number. Fails with `WouldBlock` if there is none.
    pub(crate) fn take(&self) -> io::Result<u64> {
        let mut counts = [[0; 8]; 8];
        rustix::io::read(&self.reader, counts.as_flattened_mut())?;
        Ok(counts.into_iter().map(u64::from_ne_bytes).sum())
    }
}

impl AsFd for EventFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_count_signals_without_blocking() {
        for event in [EventFd::new().unwrap(), EventFd::socket_pair().unwrap()] {
            (0..3).for_each(|_| event.signal().unwrap());
            assert_eq!(event.take().unwrap(), 3);
            assert_eq!(event.take().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }
}
