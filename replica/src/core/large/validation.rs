//! Address validation for large results.
//!
//! The source address of a datagram can be forged. To prevent amplification attacks, the leader sends a full
//! window of fragments only to an address that has proved that it receives the leader's packets. Until then,
//! the leader responds to each fragment ack with one short fragment of random length. The client's next ack
//! states where that fragment ended, and thereby echoes the length. This needs no client support, so it works
//! with clients of every release.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::net::SocketAddr;

/// The longest fragment sent to an unvalidated address. With headers it is 312 bytes, three times the size of a fragment ack.
const FRAGMENT_BYTES_MAX: u64 = 200;
/// Consecutive lengths that a client must echo. A blind guess succeeds once in 200^4, or 1.6 billion, attempts.
const ROUNDS: u8 = 4;
/// How long an address stays validated. Use does not extend this, because forged requests count as use.
const VALID_NS: u64 = 60_000_000_000;
/// How long a running transfer may continue after its address's validation expires. Its client has many
/// requests in flight, so it cannot echo lengths one by one.
const GRACE_NS: u64 = 10_000_000_000;
/// The maximum number of validated addresses that are cached. An evicted address is validated again.
const ADDRESSES_MAX: usize = 16_384;

/// The state of validation within one transfer.
#[derive(Debug, Default)]
pub(super) struct Challenge {
    /// Start and end of the last fragment.
    sent: Option<(usize, usize)>,
    echoed: u8,
    waived_until: u64,
}

/// What the leader may send in response to a fragment ack.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    Nothing,
    /// One fragment of at most this many bytes.
    Fragment(usize),
    Window,
}

/// The validated addresses, and the source of fragment lengths.
#[derive(Debug)]
pub(crate) struct Validator {
    valid_until: BTreeMap<SocketAddr, u64>,
    secret: u64,
    draws: u64,
}

impl Default for Validator {
    fn default() -> Self {
        Self::with_secret(RandomState::new().hash_one(()))
    }
}

impl Validator {
    pub(crate) fn with_secret(secret: u64) -> Self {
        Self { valid_until: BTreeMap::new(), secret, draws: 0 }
    }

    /// Decides how much may be sent to `from` in response to its request for the bytes from `offset` on.
    pub(super) fn allow(
        &mut self,
        now: u64,
        from: SocketAddr,
        challenge: &mut Challenge,
        offset: usize,
    ) -> Allowance {
        // Port 0 stands for a client in this process.
        if from.port() == 0 || now < challenge.waived_until {
            return Allowance::Window;
        }
        if let Some(until) = self.valid_until.get(&from).filter(|until| now < **until) {
            challenge.waived_until = until + GRACE_NS;
            return Allowance::Window;
        }
        challenge.echoed = match challenge.sent {
            // The first two arms are a late duplicate and a retry. Neither counts as a wrong guess.
            Some((start, _)) if offset < start => return Allowance::Nothing,
            Some((start, end)) if offset == start => return Allowance::Fragment(end - start),
            Some((_, end)) if offset == end => challenge.echoed + 1,
            _ => 0,
        };
        if challenge.echoed == ROUNDS {
            *challenge = Challenge::default();
            self.validate(now, from);
            return Allowance::Window;
        }
        let length = self.draw_length();
        challenge.sent = Some((offset, offset.saturating_add(length)));
        Allowance::Fragment(length)
    }

    fn validate(&mut self, now: u64, address: SocketAddr) {
        if self.valid_until.len() >= ADDRESSES_MAX {
            self.valid_until.clear();
        }
        self.valid_until.insert(address, now + VALID_NS);
    }

    fn draw_length(&mut self) -> usize {
        self.draws += 1;
        let mut hasher = DefaultHasher::new();
        (self.secret, self.draws).hash(&mut hasher);
        (1 + hasher.finish() % FRAGMENT_BYTES_MAX) as usize
    }
}
