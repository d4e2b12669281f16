//! Tells the addition of a member from its move, which are one request to the leader.
//!
//! Members can have different lists, and only the leader's counts. So each member gets the request only if its own list
//! allows the change. Otherwise it gets a dry run, whose response shows whether it leads.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use electrode::types::ReplicaId;

use crate::core::{ChangeRejection, WaitReason};
use crate::wire::message::MemberList;
use crate::wire::recovery::Step;

#[derive(Copy, Clone)]
pub(super) enum Intent {
    Add,
    Move,
}

pub(super) struct AddressCheck {
    intent: Intent,
    member: ReplicaId,
    to: SocketAddr,
    /// What each member's latest list says against the change.
    objections: BTreeMap<ReplicaId, Option<String>>,
    /// Set if the member to add turns out to run elsewhere.
    running: Option<String>,
    /// Whether the leader may have logged the change. It is then too late to refuse a running member.
    was_requested: bool,
}

impl AddressCheck {
    pub(super) fn new(intent: Intent, member: ReplicaId, to: SocketAddr) -> Self {
        Self { intent, member, to, objections: BTreeMap::new(), running: None, was_requested: false }
    }

    pub(super) fn on_member_list(&mut self, list: &MemberList<'_>) {
        let (member, members) = (self.member, list.members());
        let is_elsewhere = members
            .get(member.index())
            .is_some_and(|at| (at.ip(), at.port()) != (self.to.ip(), self.to.port()));
        let taken = |role| {
            format!(
                "replica {member} is {role} at another address: add a new member as replica {}, or move this one",
                members.len()
            )
        };
        let objection = match self.intent {
            Intent::Move => {
                (member.index() >= members.len()).then(|| ChangeRejection::Unknown(member).to_string())
            }
            Intent::Add => {
                if is_elsewhere && list.from == member {
                    self.running = Some(taken("running"));
                }
                (is_elsewhere && list.voters.contains(member)).then(|| taken("a voter"))
            }
        };
        self.objections.insert(list.from, objection);
    }

    /// Handles the leader's progress. A leader that waits for the member to stop has logged nothing.
    pub(super) fn on_progress(&mut self, text: &str) {
        self.was_requested &= text != WaitReason::Stop(self.member).to_string();
    }

    pub(super) fn objection_of(&self, member: ReplicaId) -> Option<String> {
        self.objections.get(&member)?.clone().or_else(|| self.running.clone().filter(|_| !self.was_requested))
    }

    /// Returns what to send to `recipient` in place of `step`, once its list is known.
    pub(super) fn step_for(&mut self, recipient: ReplicaId, step: Step) -> Option<Step> {
        self.objections.get(&recipient)?;
        if self.objection_of(recipient).is_some() {
            return Some(Step::Move { member: self.member, to: self.to, dry_run: true });
        }
        self.was_requested = true;
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use electrode::types::ReplicaSet;

    use super::*;

    #[test]
    fn running_learner_is_refused_although_its_list_arrives_late() {
        let [old, new] = ["10.0.0.2:1", "10.0.0.9:1"].map(|text| text.parse().unwrap());
        let (member, leader, packed) = (ReplicaId(1), ReplicaId(0), &MemberList::pack(&[old, old]));
        let list = |from| MemberList { nonce: 0, from, applied: 1, voters: ReplicaSet::all(1), packed };
        let (mut check, step) =
            (AddressCheck::new(Intent::Add, member, new), Step::Move { member, to: new, dry_run: false });
        check.on_member_list(&list(leader));
        assert_eq!(check.step_for(leader, step), Some(step));
        check.on_member_list(&list(member));
        check.on_progress(&WaitReason::Commit.to_string());
        assert_eq!(check.objection_of(leader), None, "the change may be in the log");
        check.on_progress(&WaitReason::Stop(member).to_string());
        assert!(check.objection_of(leader).is_some_and(|text| text.contains("is running")));
    }

    /// A follower's cluster.toml may already have the new address, and the leader may withhold the old one (M12).
    #[test]
    fn each_member_is_judged_by_its_own_list() {
        let [old, new, withheld] =
            ["10.0.0.2:1", "10.0.0.9:1", "0.0.0.0:1"].map(|text| text.parse().unwrap());
        let (member, recipient) = (ReplicaId(1), ReplicaId(0));
        let step = |dry_run| Step::Move { member, to: new, dry_run };
        for (listed, is_refused) in [(old, true), (withheld, true), (new, false)] {
            let mut check = AddressCheck::new(Intent::Add, member, new);
            assert_eq!(check.step_for(recipient, step(false)), None);
            for (from, address) in [(recipient, listed), (ReplicaId(2), new)] {
                let packed = &MemberList::pack(&[old, address, old]);
                check.on_member_list(&MemberList {
                    nonce: 0,
                    from,
                    applied: 1,
                    voters: ReplicaSet::all(3),
                    packed,
                });
            }
            assert_eq!(check.step_for(recipient, step(false)), Some(step(is_refused)));
            assert_eq!(check.objection_of(recipient).is_some(), is_refused);
        }
    }
}
