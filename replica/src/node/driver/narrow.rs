//! Networks that drop long packets without a word, as tunnels do whose hosts have an MTU that is too large for them. No kernel hears
//! of it, and nothing but short messages gets through. So members ask each other now and then, by a long question and a short one.

use electrode::abi::{HEADER_BYTES, MEMBERS_MAX};
use electrode::types::{ReplicaId, ReplicaSet};

use super::{Driver, DriverError};
use crate::client::session::SHORT_BYTES;
use crate::core::About;
use crate::machine::StateMachine;
use crate::wire::message::encode_status_request;

/// Between two questions, while members answer short ones alone, and to those that answer none. What cannot travel is to be found out
/// before a leader without answers steps down.
const SOON_NS: u64 = 100_000_000;
const PAUSE_NS: u64 = 500_000_000;
/// What an operator may try first.
const FIRST_MTU: usize = 1300;
/// So many times in a row only the short question is answered before a way counts as narrow.
const LOSSES: u8 = 4;
/// Nonces of the questions.
const SHORT: u64 = 0;
const LONG: u64 = 1;

/// The ways to the other members.
#[derive(Debug, Default)]
pub(super) struct Ways {
    /// Members who have answered no long question since there was reason to ask one.
    doubted: ReplicaSet,
    /// Some of them since the last questions.
    is_news: bool,
    narrow: ReplicaSet,
    ask_at: u64,
    /// Who has answered since the last questions.
    heard: [ReplicaSet; 2],
    losses: [u8; MEMBERS_MAX],
}

impl Ways {
    /// A life begins, a view ends, or something had to be sent again.
    pub fn doubt(&mut self, members: ReplicaSet) {
        self.is_news |= !members.difference(self.doubted).is_empty();
        self.doubted = ReplicaSet::from_mask(self.doubted.mask() | members.mask());
    }

    /// A member answers a question.
    pub fn hear(&mut self, from: ReplicaId, nonce: u64) {
        if let SHORT | LONG = nonce {
            let heard = &mut self.heard[nonce as usize];
            *heard = heard.with(from);
        }
    }

    /// Who gets short packets alone.
    pub fn narrow(&self) -> ReplicaSet {
        self.narrow
    }

    fn is_due(&self, now: u64) -> bool {
        now >= self.ask_at && !self.doubted.is_empty()
    }

    /// Judges what came since the last questions, and begins new ones. Whose ways have changed.
    fn turn(&mut self, now: u64) -> ReplicaSet {
        let before = self.narrow;
        let [short, long] = std::mem::take(&mut self.heard);
        self.doubted = self.doubted.difference(long);
        self.narrow = self.narrow.difference(long);
        long.iter().for_each(|member| self.losses[member.index()] = 0);
        for member in short.difference(long).iter() {
            let losses = &mut self.losses[member.index()];
            *losses = LOSSES.min(*losses + 1);
            if *losses == LOSSES {
                self.narrow = self.narrow.with(member);
            }
        }
        let is_news = std::mem::take(&mut self.is_news);
        let is_urgent = is_news || !short.difference(long).difference(before).is_empty();
        self.ask_at = now + if is_urgent { SOON_NS } else { PAUSE_NS };
        ReplicaSet::from_mask(before.mask() ^ self.narrow.mask())
    }
}

impl<M: StateMachine> Driver<M> {
    /// Asks where there is reason to. What gets through to everybody bounds the batches.
    pub(super) fn look_at_ways(&mut self) -> Result<(), DriverError> {
        let now = self.way.since;
        // A simulated network has no length.
        if !self.inbox.ways.is_due(now) || self.endpoint.choice().backend == "simulated" {
            return Ok(());
        }
        let changed = self.inbox.ways.turn(now);
        let narrow = self.inbox.ways.narrow;
        for member in changed.iter() {
            let address = self.endpoint.members()[member.index()];
            let about = About::member(member).at(address);
            // Of IP and ICMP.
            let (ip, headers) = (address.ip(), if address.is_ipv4() { 28 } else { 48 });
            let config = self.replica.config();
            if narrow.contains(member) && config.jumbo_bytes_max > config.payload_bytes_max {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}. The group continues with small packets, which is slower. \
                     Check that every switch supports jumbo frames (`ping -M do -s {} {ip}`); if not, \
                     remove `mtu` from cluster.toml and set the hosts' interfaces to an MTU of 1500",
                    config.jumbo_bytes_max + HEADER_BYTES,
                );
                self.inbox.events.warn_anew(about, &text, 0);
            } else if narrow.contains(member) {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}, because the path MTU is below this host's MTU. The group \
                     continues with small packets, which is slower. Find the largest size that arrives \
                     (start with `ping -M do -s {} {ip}`), add {headers} bytes, and set that MTU on the \
                     hosts' interfaces (`ip link set dev IF mtu {}`)",
                    FIRST_MTU - headers,
                    FIRST_MTU,
                );
                self.inbox.events.warn_anew(about, &text, 0);
            } else {
                self.inbox.events.say(about, &format!("large packets reach replica {member} again"));
            }
        }
        // The question itself must not go in pieces.
        self.endpoint.set_narrow(ReplicaSet::EMPTY, 0);
        // The long one first: a member that is asked by many at once leaves the last ones out.
        for (nonce, bytes) in [(LONG, self.replica.datagram_bytes_max()), (SHORT, SHORT_BYTES)] {
            let mut question = Vec::new();
            encode_status_request(nonce, bytes, &mut question);
            for member in self.inbox.ways.doubted.iter() {
                self.send_to(member, &question)?;
            }
            // Otherwise the two would travel joined, and be lost together.
            self.endpoint.flush()?;
        }
        self.endpoint.set_narrow(narrow, SHORT_BYTES);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_is_narrow_if_only_short_questions_are_answered() {
        let [one, two] = [1, 2].map(ReplicaId);
        let mut ways = Ways::default();
        assert!(!ways.is_due(u64::MAX), "nobody doubts");
        ways.doubt(ReplicaSet::EMPTY.with(one).with(two));
        // Member 2 is silent.
        let turn = |ways: &mut Ways, answered: &[u64]| {
            answered.iter().for_each(|nonce| ways.hear(one, *nonce));
            ways.turn(0)
        };
        for _ in 0..2 {
            for _ in 1..LOSSES {
                assert!(turn(&mut ways, &[SHORT]).is_empty());
            }
            assert!(turn(&mut ways, &[SHORT, LONG]).is_empty(), "one got through");
        }
        for _ in 1..LOSSES {
            assert!(turn(&mut ways, &[SHORT]).is_empty() && turn(&mut ways, &[]).is_empty());
        }
        let one = ReplicaSet::EMPTY.with(one);
        assert_eq!((turn(&mut ways, &[SHORT]), ways.narrow), (one, one));
        assert_eq!((turn(&mut ways, &[LONG]), ways.narrow), (one, ReplicaSet::EMPTY), "it is mended");
        assert_eq!(ways.doubted, ReplicaSet::EMPTY.with(two));
    }
}
