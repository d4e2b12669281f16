//! A leader on two threads. Most of its time goes into the copies of its Prepares, so a second thread sends those for half of the members
//! while the first sends the rest. All for one member goes one way, and so in its order.

use zerocopy::FromBytes;

use super::Endpoint;
use crate::abi::Header;
use crate::error::{Error, Result};
use crate::rules::same_address;
use crate::types::ReplicaSet;

/// Packets for members in one flush from which on it is shared: a carrier that is parted passes the stack twice.
const SHARED_MIN: usize = 3;

impl Endpoint {
    /// Enables or disables a TX thread that sends half of the copies during bursts of Prepares. Under such
    /// load it occupies a CPU, even between flushes. Otherwise it sleeps.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if flushing fails or the thread cannot start.
    #[doc(alias = "tx_thread")]
    pub fn send_on_two_threads(&mut self, on: bool) -> Result<()> {
        self.flush()?;
        self.socket.set_courier(on).map_err(Error::io("starting the TX thread"))
    }

    /// Before a flush, and before tags are made: a carrier's names whom it is for.
    pub(super) fn share_with_courier(&mut self) {
        let (members, carrier) = (&self.config.members, self.path.carrier());
        let is_home = |of: ReplicaSet, to| of.iter().any(|member| same_address(members[member.index()], to));
        let peers = self.config.peers();
        if !self.socket.may_share(SHARED_MIN, |to| Some(to) == carrier || is_home(peers, to)) {
            return;
        }
        let far: ReplicaSet = peers.iter().skip(peers.len().div_ceil(2)).collect();
        let mut more = 0;
        self.socket.share(|to, own, copy| {
            if Some(to) != carrier {
                let is_far = is_home(far, to);
                return [!is_far, is_far];
            }
            let leave = [(own, peers.difference(far)), (copy, far)].map(|(datagram, half)| {
                let (header, _) = Header::mut_from_prefix(datagram).expect("all that is queued has one");
                header.targets = (header.targets.get() & half.mask()).into();
                header.targets.get() != 0
            });
            more += usize::from(leave == [true; 2]);
            leave
        });
        self.carriers.send_along(more);
        self.stats.carriers += more as u64;
    }
}
