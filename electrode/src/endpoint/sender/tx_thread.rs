//! Splits a flush between the caller's thread and a TX thread.
//!
//! A leader spends most of its time copying Prepares, so each thread serves half of the peers. All packets
//! for one peer use the same thread, which preserves their order.

use zerocopy::FromBytes;

use super::Endpoint;
use crate::abi::Header;
use crate::error::{Error, Result};
use crate::rules::same_address;
use crate::types::ReplicaSet;

/// The minimum number of queued packets to members at which a flush is split. Splitting has a cost, because
/// each thread sends its own copy of every broadcast template.
const SPLIT_PACKETS_MIN: usize = 3;

impl Endpoint {
    /// Enables or disables a TX thread that sends half of the copies during bursts of Prepares. Under such
    /// load it occupies a CPU, even between flushes. Otherwise it sleeps.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if flushing fails or the thread cannot start.
    #[doc(alias = "tx_thread")]
    pub fn send_on_two_threads(&mut self, enabled: bool) -> Result<()> {
        self.flush()?;
        self.socket.set_tx_thread(enabled).map_err(Error::io("starting the TX thread"))
    }

    /// Assigns the queued packets to the two threads. This changes the templates' `targets`, so it must run
    /// before the authentication tags are computed.
    pub(super) fn share_with_tx_thread(&mut self) {
        // A template (`carrier`) is the one datagram of a broadcast, which the egress program copies to each peer.
        let (members, template_addr) = (&self.config.members, self.fast_path.carrier());
        let has_address =
            |set: ReplicaSet, to| set.iter().any(|member| same_address(members[member.index()], to));
        let peers = self.monitor.peers(&self.config);
        if !self.socket.can_split(SPLIT_PACKETS_MIN, |to| Some(to) == template_addr || has_address(peers, to))
        {
            return;
        }
        let delegated: ReplicaSet = peers.iter().skip(peers.len().div_ceil(2)).collect();
        let mut extra_templates = 0;
        self.socket.split(|to, own, copy| {
            if Some(to) != template_addr {
                let is_delegated = has_address(delegated, to);
                return [!is_delegated, is_delegated];
            }
            let sends = [(own, peers.difference(delegated)), (copy, delegated)].map(|(datagram, half)| {
                let (header, _) =
                    Header::mut_from_prefix(datagram).expect("every queued datagram has a header");
                header.targets = (header.targets.get() & half.mask()).into();
                header.targets.get() != 0
            });
            extra_templates += usize::from(sends == [true; 2]);
            sends
        });
        self.sender.templates.add_sent(extra_templates);
        self.stats.carriers += extra_templates as u64;
    }
}
