//! C3, C5 and C11: lives, votes and openings, and what is on disk for them.

use electrode::types::{OpNumber, View};

use super::super::disk::Disk;
use super::witness::{Witness, values};
use super::{Checked, Checker, Order, Violation};
use crate::config::Durability;
use crate::core::LogState;
use crate::wire::peer::{PeerMessage, Vote};

impl Checker {
    /// A new life begins with what is on disk. If that is `restored` from an older copy, the replica does not know yet what it
    /// forgot: whatever it says before its next opening must be in nobody's ear.
    pub(in super::super) fn born(&mut self, node: usize, life: u32, disk: &Disk, restored: bool) -> Checked {
        self.coverage.lives += 1;
        let before = std::mem::take(&mut self.witnesses[node]);
        let witness = &mut self.witnesses[node];
        let is_deluded = (restored || before.is_deluded) && !disk.past.forgot();
        let is_new = disk.state.is_none() && !is_deluded && !disk.past.forgot();
        *witness = Witness { life, whole: is_new, is_deluded, ..Witness::default() };
        let Some((_, last_normal_view)) = disk.state else { return Ok(()) };
        witness.last_normal_view = last_normal_view;
        if self.durability == Durability::Memory {
            return Ok(());
        }
        witness.whole = !is_deluded && !disk.past.forgot();
        if witness.whole {
            witness.promised = before.promised;
        }
        let snapshot = disk.snapshot.as_ref().map_or(0, |(op, _)| op.0 as usize);
        witness.log = self.committed[..snapshot].iter().map(|op| op.value).collect();
        for entry in &disk.log {
            for (op, value) in (entry.first.0..).zip(values(&entry.payload)) {
                if op == witness.log.len() as u64 + 1 {
                    witness.log.push(value.value);
                }
            }
        }
        // One that knows that it forgot something says nothing with its log.
        if disk.past.forgot() { Ok(()) } else { self.follows_order(node, "C11", last_normal_view) }
    }

    /// D10: a replica votes again without a recovery. Its log must be uncertain at worst, and a prefix of the log of `view`.
    pub(in super::super) fn resumes(&mut self, node: usize, view: View, disk: &Disk) -> Checked {
        if disk.past.log_state() != LogState::Uncertain && disk.past.timeline.is_first() {
            return Err(Violation::new("C3", node, "resumes voting with an incomplete log".to_owned()));
        }
        (self.witnesses[node].whole, self.witnesses[node].last_normal_view) = (true, view);
        self.follows_order(node, "C3", view)
    }

    /// Whether a replica has a state to vote with.
    pub(in super::super) fn is_whole(&self, node: usize) -> bool {
        self.witnesses[node].whole
    }

    /// The log is what the leader of `view` ordered, as far as it goes, and all that the view began with.
    fn follows_order(&self, node: usize, checker: &'static str, view: View) -> Checked {
        let Some(order) = self.orders.get(&view) else { return Ok(()) };
        let log = &self.witnesses[node].log;
        let differs = log.iter().zip(&order.values).position(|(held, ordered)| held != ordered);
        if differs.is_none() && log.len() <= order.values.len() && log.len() >= order.inherited {
            return Ok(());
        }
        let what = format!(
            "says that it was normal in view {view}; its log ends at op {}, the view began with {} ops and ended \
             at op {}, first difference at {differs:?}",
            log.len(),
            order.inherited,
            order.values.len()
        );
        Err(Violation::new(checker, node, what))
    }

    /// A message to another replica.
    pub(in super::super) fn says(&mut self, node: usize, message: &PeerMessage, disk: &Disk) -> Checked {
        let is_in_its_view = disk.state.is_some_and(|(saved, _)| saved == self.witnesses[node].view);
        match message {
            // D3: who led may say that it leaves before that is on disk.
            PeerMessage::StartViewChange { .. } if self.witnesses[node].leads && is_in_its_view => Ok(()),
            PeerMessage::StartViewChange { view } => self.leaves_for(node, *view, disk),
            PeerMessage::DoViewChange { view, vote } | PeerMessage::DoViewChangeAmong { view, vote, .. } => {
                self.leaves_for(node, *view, disk)?;
                self.votes(node, *vote)
            }
            _ => Ok(()),
        }
    }

    /// D3, U5: what is promised with a view is on disk, and by somebody who has a state.
    fn leaves_for(&mut self, node: usize, view: View, disk: &Disk) -> Checked {
        let witness = &mut self.witnesses[node];
        if witness.is_deluded {
            return Ok(());
        }
        if !witness.whole {
            let what = format!("leaves for view {view} while it recovers");
            return Err(Violation::new("C3", node, what));
        }
        if disk.state.is_none_or(|(saved, _)| saved < view) {
            let what = format!("leaves for view {view}, its disk says {:?}", disk.state);
            return Err(Violation::new("C11", node, what));
        }
        if witness.voted.is_none_or(|(voted, _)| voted < view) {
            witness.voted = Some((view, OpNumber(witness.log.len() as u64)));
        }
        Ok(())
    }

    /// C3: a vote is what its sender holds, and holds what it acknowledged.
    fn votes(&mut self, node: usize, vote: Vote) -> Checked {
        let witness = &self.witnesses[node];
        if witness.is_deluded {
            return Ok(());
        }
        let Vote { last_normal_view, last_op, .. } = vote;
        let bad = |what: String| Err(Violation::new("C3", node, what));
        if last_normal_view != witness.last_normal_view {
            return bad(format!(
                "votes as last normal in view {last_normal_view}, it was so in view {}",
                witness.last_normal_view
            ));
        }
        if last_op.0 as usize != witness.log.len() {
            return bad(format!("votes with ops up to {last_op}, it holds {}", witness.log.len()));
        }
        let (view, op) = witness.promised;
        if view == last_normal_view && op > last_op {
            return bad(format!("votes with ops up to {last_op}; in view {view} it acknowledged op {op}"));
        }
        self.follows_order(node, "C3", last_normal_view)
    }

    /// The replica opens its gate.
    pub(in super::super) fn opens(
        &mut self,
        node: usize,
        leads: bool,
        view: View,
        last: OpNumber,
        disk: &Disk,
    ) -> Checked {
        let witness = &mut self.witnesses[node];
        if witness.log.len() as u64 != last.0 {
            let what = format!("opens at op {last}, its log ends at op {}", witness.log.len());
            let checker = if witness.whole && witness.view == View(0) && last.0 == 0 { "C11" } else { "C6" };
            return Err(Violation::new(checker, node, what));
        }
        let keeps_log = self.durability != Durability::Memory;
        if disk.state.is_none_or(|(saved, normal)| saved != view || keeps_log && normal != view) {
            let what = format!("opens in view {view}, its disk says {:?}", disk.state);
            return Err(Violation::new("C11", node, what));
        }
        if witness.promised.0 == view && witness.promised.1 > last {
            let what =
                format!("opens at op {last} in view {view}, where it acknowledged op {}", witness.promised.1);
            return Err(Violation::new("C2", node, what));
        }
        (witness.view, witness.leads) = (view, leads);
        (witness.last_normal_view, witness.whole, witness.is_deluded) = (view, true, false);
        if leads {
            self.coverage.views += 1;
            let values = witness.log.clone();
            let order = Order { leader: node, life: witness.life, inherited: values.len(), values };
            if let Some(Order { leader, life, .. }) = self.orders.insert(view, order) {
                let what = format!("leads view {view}, which replica {leader} (life {life}) has led");
                return Err(Violation::new("C5", node, what));
            }
            return Ok(());
        }
        self.follows_order(node, "C2", view)
    }
}
