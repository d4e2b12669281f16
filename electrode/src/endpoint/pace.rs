//! Long messages that leave evenly: the egress program writes their departure times (`bpf/src/pace.h`), the device keeps them.

use std::num::NonZeroU64;

use super::Endpoint;
use crate::net::has_fq;

impl Endpoint {
    /// Whether [`Endpoint::set_pace`] has an effect: the egress program is attached, and its device has fq as its qdisc. None is ever
    /// installed. Asks the kernel, in the network namespace of this thread.
    pub fn can_pace(&self) -> bool {
        self.path.egress_ifindex().is_some_and(|ifindex| has_fq(ifindex).unwrap_or(false))
    }

    /// From now on messages to members, in packets of 512 bytes and more, leave at so many bytes a second, after 50 ms at the latest; with
    /// `None` at once. Prepares and what goes to others overtake them. By default fq holds 100 packets for one address, and drops more.
    pub fn set_pace(&mut self, bytes_per_s: Option<NonZeroU64>) {
        self.is_paced = bytes_per_s.is_some();
        self.path.set_pace(bytes_per_s.map_or(0, |rate| (1_000_000_000 << 10) / rate));
    }
}
