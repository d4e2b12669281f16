//! Large results, which the leader buffers while clients fetch them in fragments.

use super::session_cache::{Limits, SessionCache, Size};
use super::validation::{Allowance, Challenge, Validator};
use bytes::Bytes;
use std::net::SocketAddr;

/// The buffer limits. A proxy needs at most one entry per connection, so the entry limit is above its usual
/// number of connections.
const LIMITS: Limits = Limits { entries: 1024, bytes: 64 << 20, idle_ns: 5_000_000_000 };

#[derive(Debug)]
struct BufferedResult {
    reader: SocketAddr,
    bytes: Bytes,
    challenge: Challenge,
}

impl Size for BufferedResult {
    fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// Results that do not fit a datagram, one per session. They are sent only to the address that made the
/// request. A client whose result was evicted repeats the read.
#[derive(Debug)]
pub struct Results(SessionCache<BufferedResult>);

impl Default for Results {
    fn default() -> Self {
        Self(SessionCache::new(LIMITS))
    }
}

impl Results {
    /// Stores a result, replacing the session's previous one.
    pub fn keep(&mut self, now: u64, reader: SocketAddr, client: u64, request: u64, bytes: Bytes) {
        self.0.insert(
            now,
            client,
            request,
            BufferedResult { reader, bytes, challenge: Challenge::default() },
        );
    }

    /// Returns the result if it is still buffered and `from` made the request.
    pub fn get(&mut self, now: u64, from: SocketAddr, client: u64, request: u64) -> Option<Bytes> {
        let result = self.0.get(now, client, request).filter(|result| result.reader == from)?;
        Some(result.bytes.clone())
    }

    /// Returns how much of the session's result may be sent from `offset` on, which depends on whether the
    /// client's address is validated.
    pub(crate) fn allowance(
        &mut self,
        now: u64,
        client: u64,
        offset: usize,
        validator: &mut Validator,
    ) -> Allowance {
        let allow =
            |result: &mut BufferedResult| validator.allow(now, result.reader, &mut result.challenge, offset);
        self.0.grow(client, 0, allow).unwrap_or(Allowance::Nothing)
    }

    /// Discards idle results.
    pub fn expire(&mut self, now: u64) {
        self.0.expire(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader() -> SocketAddr {
        ([10, 0, 0, 1], 1).into()
    }

    fn bytes(length: usize) -> Bytes {
        vec![7; length].into()
    }

    #[test]
    fn one_result_per_session_until_idle() {
        let mut results = Results::default();
        results.keep(0, reader(), 1, 1, bytes(5));
        results.keep(0, reader(), 2, 1, bytes(6));
        assert_eq!(results.get(1, reader(), 1, 1), Some(bytes(5)));
        assert_eq!(results.get(1, reader(), 1, 2), None);
        assert_eq!(results.get(1, ([10, 0, 0, 1], 2).into(), 1, 1), None, "another address");
        results.keep(2, reader(), 1, 2, bytes(7));
        assert_eq!((results.get(2, reader(), 1, 1), results.0.bytes()), (None, 13));
        results.expire(LIMITS.idle_ns);
        assert_eq!((results.get(2, reader(), 2, 1), results.0.bytes()), (None, 7));
        assert_eq!(results.get(LIMITS.idle_ns, reader(), 1, 2), Some(bytes(7)));
        results.expire(LIMITS.idle_ns + 2);
        assert_eq!(
            results.get(LIMITS.idle_ns, reader(), 1, 2),
            Some(bytes(7)),
            "a fetch resets the idle time"
        );
        results.expire(3 * LIMITS.idle_ns);
        assert_eq!((results.0.len(), results.0.bytes()), (0, 0));
    }

    #[test]
    fn memory_is_bounded() {
        let mut results = Results::default();
        for client in 0..2 * LIMITS.entries as u64 {
            results.keep(client, reader(), client, 1, bytes(1500));
        }
        assert_eq!(results.0.len(), LIMITS.entries);
        assert_eq!(results.get(0, reader(), LIMITS.entries as u64 - 1, 1), None, "the oldest was evicted");
        for client in 0..100 {
            results.keep(5_000 + client, reader(), client, 1, bytes(1 << 20));
            assert!(results.0.bytes() <= LIMITS.bytes);
        }
        assert_eq!(results.0.len(), 64);
    }
}
