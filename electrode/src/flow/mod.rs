//! Loss recovery and congestion control for protocols over an [`Endpoint`](crate::Endpoint), without I/O or a clock.
//!
//! | type | use |
//! |---|---|
//! | [`Sender`] | pushes numbered packets to one peer, which acknowledges them cumulatively and reports gaps |
//! | [`Requester`] | pulls a range, such as the bytes of a snapshot, with many requests in flight |
//! | [`Rtt`] | estimates a round-trip time, for timers of your own |
//!
//! Times are monotonic nanoseconds. RTT estimation, loss thresholds and probe timeouts follow
//! [RFC 9002](https://www.rfc-editor.org/rfc/rfc9002), with these differences:
//!
//! - A retransmission keeps its number, so it gives no RTT sample (Karn's algorithm, RFC 6298). A gap report gives one
//!   only if the estimate is far too high.
//! - If all losses were only reordering, the congestion response is undone. A packet is then lost only after 3/2 of a
//!   round trip, until real losses recur.
//! - Three timeouts in a row mean that the peer was unreachable. Congestion control then starts afresh, as on a
//!   new path (section 9.4 of RFC 9000).
//!
//! The congestion controller is [BBR](https://datatracker.ietf.org/doc/draft-ietf-ccwg-bbr/). It paces packets at the
//! measured bandwidth, and tolerates random loss of up to 2 %. It differs from the draft as follows:
//!
//! - On a path without a queue, a round must also lose six datagrams to count as congested. The draft asks for six losses
//!   only during startup. A round of fewer than 300 datagrams thus tolerates more than 2 %: one of 40 tolerates 15 %.
//!   Otherwise, one random loss would exceed 2 % of a small window, and keep it small.
//! - Its model of the RTT is at least 5 ms, because acks wait for the peer's scheduler and disk.
//! - It probes for bandwidth after every six rounds, as BBRv1 does, and has no short-term limits. Congestion lowers one
//!   ceiling on the bytes in flight, which rises again at the pace of a Reno flow's recovery.
//! - Any loss counts as congestion while the RTT shows a queue. This leaves loss-based flows their share.
//! - A steady RTT that its own queue cannot explain means a new route. It then measures the minimum RTT at once.
//! - During startup, it paces by the window, as slow start does. A standing queue ends startup, even if the flow is application-limited.
//! - The caller chooses the minimum window, which is also the initial one.
//!
//! # Examples
//!
//! ```
//! use electrode::flow::{Limits, Sender};
//!
//! const MS: u64 = 1_000_000;
//! let mut sender = Sender::new(Limits::new(1000, 4000..=1 << 20, 20 * MS..=1000 * MS));
//! let mut last = 0;
//! while sender.has_room() {
//!     last += 1;
//!     sender.on_sent(0, last, 1000);
//! }
//! assert_eq!(last, 4);
//!
//! // The peer has packets 1 and 3. Packet 2 may only be late, so the sender waits for 9/8 of a round trip.
//! sender.on_ack(8 * MS, 1);
//! sender.on_overtaken(8 * MS, 2..=2);
//! assert_eq!(sender.retransmit_at(), Some(9 * MS));
//! assert_eq!(sender.next_retransmission(9 * MS), Some(2));
//! sender.on_ack(17 * MS, 4);
//! assert_eq!(sender.bytes_in_flight(), 0);
//! ```

mod bbr;
mod delivery;
mod pacer;
mod requester;
mod rtt;
mod sender;
#[cfg(test)]
mod tests;
mod thresholds;

use std::ops::RangeInclusive;

pub use requester::Requester;
pub use rtt::Rtt;
pub use sender::Sender;

/// After this many timeouts without progress, congestion control starts afresh.
const PERSISTENT_TIMEOUTS: u32 = 3;
/// The maximum backoff exponent after an ack that gives no RTT sample. Some backoff is kept in case the round
/// trip now exceeds the timeout.
const RETAINED_BACKOFF_MAX: u32 = 4;

/// The bounds within which a window and a timeout adapt.
#[derive(Copy, Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    datagram_bytes: u64,
    window_min: u64,
    window_max: u64,
    timeout_min: u64,
    timeout_max: u64,
}

impl Limits {
    /// Creates the limits. The window and the timeout start at their lower bounds. `datagram_bytes` is the size
    /// of a full packet.
    /// Each lower bound is raised to 1 and each upper bound to its lower bound, if necessary.
    pub fn new(
        datagram_bytes: u64,
        window_bytes: RangeInclusive<u64>,
        timeout_ns: RangeInclusive<u64>,
    ) -> Self {
        let (window_min, timeout_min) = (*window_bytes.start().max(&1), *timeout_ns.start().max(&1));
        let (window_max, timeout_max) =
            (window_min.max(*window_bytes.end()), timeout_min.max(*timeout_ns.end()));
        Self { datagram_bytes, window_min, window_max, timeout_min, timeout_max }
    }

    fn timeout_ns(&self, rtt: &Rtt, doublings: u32) -> u64 {
        let base = rtt.timeout_ns().unwrap_or(0).max(self.timeout_min);
        base.saturating_mul(1 << doublings.min(32)).min(self.timeout_max)
    }
}
