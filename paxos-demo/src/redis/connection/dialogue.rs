//! A client that has the member to itself asks again soon. Its socket tells so sooner than the runtime would.

use std::time::{Duration, Instant};

use electrode::clock::gave_way;
use rustix::io::Errno;

use super::Connection;

/// The rest of a longer request comes the usual way.
const BYTES: usize = 1024;
/// Whatever `busy_poll_us` says: new connections, and commands that need no leader, wait meanwhile.
const LOOK_MAX: Duration = Duration::from_micros(100);
/// Looks before the CPU is offered to others again.
const LOOKS_AT_ONCE: usize = 16;

impl<S> Connection<S> {
    /// Looks out for the next request for a moment, if the client is alone; whether some of it came.
    pub(super) async fn look_for_request(&mut self) -> bool {
        let is_between = self.input.is_empty() && self.excess.is_none();
        let Some(socket) = self.socket.filter(|_| is_between && self.pipeline.look_time().is_some()) else {
            return false;
        };
        // Everybody else has a turn while the reply travels.
        tokio::task::yield_now().await;
        let Some(time) = self.pipeline.look_time() else { return false };
        let (since, mut bytes) = (Instant::now(), [0; BYTES]);
        loop {
            for _ in 0..LOOKS_AT_ONCE {
                match rustix::io::read(socket(&self.stream), &mut bytes) {
                    Err(Errno::AGAIN) => {}
                    // The next read finds the end, too.
                    Ok(0) | Err(_) => return false,
                    Ok(length) => {
                        self.input.extend_from_slice(&bytes[..length]);
                        return true;
                    }
                }
            }
            if since.elapsed() >= time.min(LOOK_MAX) || gave_way() {
                return false;
            }
        }
    }
}
