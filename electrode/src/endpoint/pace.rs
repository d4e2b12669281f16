//! Long messages that leave evenly: the egress program writes their departure times (`bpf/src/pace.h`), the device keeps them.

use std::num::NonZeroU64;

use super::Endpoint;
use crate::net::has_fq;

impl Endpoint {
    /// Returns whether [`Endpoint::set_pace`] has an effect: the egress program must be attached to a device
    /// with the fq qdisc. The library never installs fq. This queries the kernel in the calling thread's
    /// network namespace.
    pub fn can_pace(&self) -> bool {
        self.path.egress_ifindex().is_some_and(|ifindex| has_fq(ifindex).unwrap_or(false))
    }

    /// Paces messages to members at `bytes_per_s`. `None` disables pacing.
    ///
    /// Only packets of at least 512 bytes are delayed, and by at most 50 ms. Prepares and messages to
    /// non-members overtake them. By default, fq queues 100 packets per address and drops the rest.
    pub fn set_pace(&mut self, bytes_per_s: Option<NonZeroU64>) {
        self.is_paced = bytes_per_s.is_some();
        self.path.set_pace(bytes_per_s.map_or(0, |rate| (1_000_000_000 << 10) / rate));
    }
}
