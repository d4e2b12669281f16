//! Busy-polling for a replica's only active client. Reading its socket directly finds the next request sooner
//! than the runtime would.

use std::time::{Duration, Instant};

use electrode::internal::clock::yield_was_contended;
use rustix::io::Errno;

use super::Connection;

/// The size of the buffer for polling. The rest of a longer request is read through the runtime.
const READ_BYTES: usize = 1024;
/// Caps `busy_poll_us`, because new connections and local commands wait during the poll.
const BUSY_POLL_MAX: Duration = Duration::from_micros(100);
const POLLS_PER_YIELD: usize = 16;

impl<S> Connection<S> {
    /// Polls briefly for the next request if this is the only active client. Returns whether any bytes arrived.
    pub(super) async fn busy_poll(&mut self) -> bool {
        let is_idle = self.input.is_empty() && self.excess.is_none();
        let Some(socket) = self.socket.filter(|_| is_idle && self.pipeline.busy_poll_time().is_some()) else {
            return false;
        };
        // Let other tasks run while the reply is in transit.
        tokio::task::yield_now().await;
        let Some(time) = self.pipeline.busy_poll_time() else { return false };
        let (started, mut bytes) = (Instant::now(), [0; READ_BYTES]);
        loop {
            for _ in 0..POLLS_PER_YIELD {
                match rustix::io::read(socket(&self.stream), &mut bytes) {
                    Err(Errno::AGAIN) => {}
                    // The next regular read also detects the closed connection.
                    Ok(0) | Err(_) => return false,
                    Ok(length) => {
                        self.input.extend_from_slice(&bytes[..length]);
                        return true;
                    }
                }
            }
            if started.elapsed() >= time.min(BUSY_POLL_MAX) || yield_was_contended() {
                return false;
            }
        }
    }
}
