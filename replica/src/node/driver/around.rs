//! What there is to notice around a replica, network and disk, for it and for the operator.

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::Driver;
use crate::core::{About, Warning};
use crate::machine::StateMachine;

/// What was noticed, and what the operator knows of it.
#[derive(Debug, Default)]
pub(super) struct Around {
    /// Why the fast path is not in use, as the operator heard.
    bypassed: Option<String>,
    /// Frames of other VLANs may count as the group's own.
    mistakes_vlans: bool,
    /// Members to whom the host sends nothing.
    refused: ReplicaSet,
    /// Whether its batches are jumbo frames, as the operator of a leader heard.
    is_jumbo: bool,
    disk: Disk,
}

/// Longer than a disk takes that is well; a leader waits for two disks at least.
const SLOW_NS: u64 = 1_000_000_000;

/// A disk that owes something.
#[derive(Debug, Default)]
struct Disk {
    durable: OpNumber,
    /// When it got something done last, or had nothing to do.
    since: u64,
    is_slow: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum DiskNews {
    Hangs,
    GoesOn { after_ns: u64 },
}

impl Disk {
    fn look(&mut self, now: u64, durable: OpNumber, is_storing: bool) -> Option<DiskNews> {
        if durable != self.durable || !is_storing {
            let after_ns = now - self.since;
            (self.durable, self.since) = (durable, now);
            return std::mem::take(&mut self.is_slow).then_some(DiskNews::GoesOn { after_ns });
        }
        let hangs = now >= self.since + SLOW_NS && !self.is_slow;
        self.is_slow |= hangs;
        hangs.then_some(DiskNews::Hangs)
    }
}

impl<M: StateMachine> Driver<M> {
    /// Everything waits for a disk that hangs, so the operator hears of it.
    pub(super) fn look_at_disk(&mut self, now: u64, durable: OpNumber) {
        match self.around.disk.look(now, durable, self.replica.is_storing()) {
            Some(DiskNews::Hangs) => self.inbox.events.warn(
                About::default(),
                "the disk has stalled for a second; this replica acknowledges nothing until it resumes",
            ),
            Some(DiskNews::GoesOn { after_ns }) => {
                self.inbox
                    .events
                    .say(About::default(), &format!("the disk resumed after {:.1} s", after_ns as f64 / 1e9));
            }
            None => {}
        }
    }

    fn look_at_frames(&mut self) {
        let config = self.replica.config();
        if config.jumbo_bytes_max <= config.payload_bytes_max || !self.replica.is_leading() {
            return;
        }
        let bytes = self.replica.batch_bytes_max();
        let is_jumbo = bytes > config.batch_bytes_max();
        if std::mem::replace(&mut self.around.is_jumbo, is_jumbo) != is_jumbo {
            let text = match is_jumbo {
                true => format!("Prepares use jumbo frames, with up to {bytes} bytes of requests"),
                false => {
                    "Prepares use standard frames until every member sets `mtu` and the network supports \
                     jumbo frames"
                        .to_owned()
                }
            };
            self.inbox.events.say(About::default(), &text);
        }
    }

    pub(super) fn look_around(&mut self) {
        self.replica.set_reach(self.endpoint.payload_bytes_whole());
        self.endpoint.send_trains(self.replica.sends_trains());
        self.look_at_frames();
        self.look_for_refusals();
        self.look_for_vlans();
        let reason = self.endpoint.bypassed();
        if reason == self.around.bypassed.as_deref() {
            return;
        }
        // Also if another reason is found: it may have another remedy.
        self.around.bypassed = reason.map(str::to_owned);
        match reason {
            Some(reason) => self.inbox.events.warn(
                About::default(),
                &format!("the kernel fast path is not in use, so this replica is slower: {reason}"),
            ),
            None => self.inbox.events.say(About::default(), "the kernel fast path is in use again"),
        }
    }

    /// Somebody asked for XDP, and keeps it.
    fn look_for_vlans(&mut self) {
        let mistakes = self.endpoint.mistakes_vlans();
        if mistakes && !self.around.mistakes_vlans {
            self.inbox.events.warn(
                About::default(),
                "this replica's interface carries VLANs, whose tags XDP may not see: packets from another \
                 VLAN could be accepted as coming from members. Start the replica with `--hook auto` or \
                 `--hook tc`",
            );
        }
        self.around.mistakes_vlans = mistakes;
    }

    fn look_for_refusals(&mut self) {
        let mut refused = ReplicaSet::EMPTY;
        for (member, error) in self.endpoint.refused() {
            refused = refused.with(member);
            if !self.around.refused.contains(member) {
                let address = self.endpoint.members()[member.index()];
                let warning = format!(
                    "this host cannot send to replica {member} at {address}: {error}. Check the \
                     firewall's output rules (`nft list ruleset`) and the route (`ip route get {}`)",
                    address.ip()
                );
                self.inbox.events.warn_anew(About::member(member).at(address), &warning, 0);
            }
        }
        for member in self.around.refused.difference(refused).iter() {
            self.inbox
                .events
                .say(About::member(member), &format!("this host can send to replica {member} again"));
        }
        self.around.refused = refused;
    }

    /// Likewise.
    pub(super) fn warn_of_missing(&mut self, warning: Warning, members: ReplicaSet) {
        let addresses = members.iter().map(|member| self.endpoint.members()[member.index()].to_string());
        let text = format!("{warning} They are expected at {}", addresses.collect::<Vec<_>>().join(", "));
        self.inbox.events.warn_anew(About::default(), &text, 0);
    }

    /// With the addresses, which only this side of the replica knows. Each time, for the member was heard since the last one.
    pub(super) fn warn_of_silence(&mut self, warning: Warning, member: ReplicaId) {
        let (theirs, own) = (self.endpoint.members()[member.index()], self.endpoint.local_addr());
        let text = format!("{warning}. Local address {own}, remote address {theirs}");
        self.inbox.events.warn_anew(About::member(member).at(theirs), &text, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_hangs_is_named_once() {
        const MS: u64 = 1_000_000;
        let mut disk = Disk::default();
        let mut look = |ms: u64, durable, is_storing| disk.look(ms * MS, OpNumber(durable), is_storing);
        assert_eq!(look(5000, 0, false), None, "there was nothing to do");
        // Under load something is always on its way.
        assert!((5000..8000).all(|ms| look(ms, ms, true).is_none()));
        assert_eq!(look(8998, 7999, true), None);
        assert_eq!(look(9000, 7999, true), Some(DiskNews::Hangs));
        assert_eq!(look(9500, 7999, true), None);
        assert_eq!(look(9999, 8000, true), Some(DiskNews::GoesOn { after_ns: 2000 * MS }));
        assert_eq!(look(10_000, 8000, false), None);
    }
}
