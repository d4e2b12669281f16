//! Exponential backoff for destinations to which the kernel refuses GSO.

use crate::net::raw_addr::RawAddr;

/// How long GSO is paused after the first refusal, counted in flushes of the send queue. The pause doubles
/// with each further refusal.
const PAUSE_MIN: u64 = 64;
/// The longest pause, in flushes. It lasts seconds at full load, so the retries on a path without GSO cost almost nothing.
const PAUSE_MAX: u64 = 1 << 16;
/// The maximum number of tracked destinations. An untracked destination that refuses GSO costs one failed system call per batch.
const ENTRIES_MAX: usize = 16;

struct BackoffEntry {
    to: RawAddr,
    pause: u64,
    /// The flush at which GSO is tried again.
    until: u64,
}

/// The GSO backoff state of each destination. It is kept per destination so that one bad path does not
/// disable GSO for all. Examples are a tunnel, a device without checksum offload, and a client with an
/// invalid address.
#[derive(Default)]
pub(super) struct GsoBackoff {
    flushes: u64,
    refused: Vec<BackoffEntry>,
    /// The starting queue index and the destination of a batch that was refused in this flush. If the batch's
    /// first datagram can then be sent on its own, GSO caused the refusal and the backoff starts.
    refused_batch: Option<(usize, RawAddr)>,
}

impl GsoBackoff {
    pub(crate) fn allows(&self, to: &RawAddr) -> bool {
        !self.refused.iter().any(|refused| refused.to == *to && refused.until > self.flushes)
    }

    /// Records that the batch at queue index `at` was refused.
    pub(crate) fn on_refused(&mut self, at: usize, to: RawAddr) {
        self.refused_batch = Some((at, to));
    }

    /// Records that the datagrams `from..to` were sent.
    pub(crate) fn on_sent(&mut self, from: usize, to: usize) {
        if let Some((_, address)) = self.refused_batch.take_if(|(at, _)| (from..to).contains(at)) {
            self.back_off(address);
        }
    }

    fn back_off(&mut self, to: RawAddr) {
        if let Some(refused) = self.refused.iter_mut().find(|refused| refused.to == to) {
            refused.pause = (refused.pause * 2).min(PAUSE_MAX);
            refused.until = self.flushes + refused.pause;
            return;
        }
        let refused = BackoffEntry { to, pause: PAUSE_MIN, until: self.flushes + PAUSE_MIN };
        if self.refused.len() < ENTRIES_MAX {
            self.refused.push(refused);
        } else if let Some(first) = self.refused.iter_mut().min_by_key(|refused| refused.until) {
            *first = refused;
        }
    }

    /// Ends a flush.
    pub(crate) fn on_flushed(&mut self) {
        self.refused_batch = None;
        self.flushes += 1;
        // Forget a destination once GSO has worked for as long as it was paused.
        self.refused.retain(|refused| refused.until + refused.pause > self.flushes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> RawAddr {
        RawAddr::new(([192, 0, 2, 1], port).into())
    }

    fn refuse(backoff: &mut GsoBackoff, to: RawAddr) {
        backoff.on_refused(3, to);
        backoff.on_sent(0, 3);
        assert!(backoff.allows(&to));
        backoff.on_sent(3, 4);
        assert!(!backoff.allows(&to));
    }

    fn pause_length(backoff: &mut GsoBackoff, to: RawAddr) -> u64 {
        (0..)
            .find(|_| {
                backoff.allows(&to) || {
                    backoff.on_flushed();
                    false
                }
            })
            .unwrap()
    }

    #[test]
    fn backoff_doubles_and_expires() {
        let mut backoff = GsoBackoff::default();
        for n in 0..20 {
            refuse(&mut backoff, address(1));
            assert!(backoff.allows(&address(2)), "other destinations are unaffected");
            assert_eq!(pause_length(&mut backoff, address(1)), (PAUSE_MIN << n).min(PAUSE_MAX));
        }
        (0..PAUSE_MAX).for_each(|_| backoff.on_flushed());
        refuse(&mut backoff, address(1));
        assert_eq!(pause_length(&mut backoff, address(1)), PAUSE_MIN, "the backoff has expired");
    }

    #[test]
    fn no_backoff_if_single_send_also_fails() {
        let mut backoff = GsoBackoff::default();
        backoff.on_refused(3, address(1));
        backoff.on_sent(4, 9);
        backoff.on_flushed();
        backoff.on_sent(3, 4);
        assert!(backoff.allows(&address(1)));
    }

    #[test]
    fn memory_is_bounded() {
        let mut backoff = GsoBackoff::default();
        for port in 0..1000 {
            refuse(&mut backoff, address(port));
        }
        assert_eq!(backoff.refused.len(), ENTRIES_MAX);
    }
}
