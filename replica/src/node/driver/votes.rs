//! An operator changes who votes, and where members are. Whoever reaches a replica may use the group; this is for the hosts of members alone.

use std::net::SocketAddr;

use electrode::types::ReplicaId;

use super::{Driver, DriverError};
use crate::core::{VoteChange, Waits};
use crate::machine::StateMachine;
use crate::wire::message::{ChangePlace, ChangeVote, Roster, Standing, VoteAnswer};
use crate::wire::recovery::{RecoveryRequest, Request, Step};

const ELSEWHERE: &str = "membership changes must come from the host of a replica";

/// What an operator asks for.
pub(super) enum Wish {
    Vote(ChangeVote),
    Place(ChangePlace),
    Step(Request),
    Recovery(RecoveryRequest),
}

/// Why a member cannot be at an address.
fn check_place(members: &[SocketAddr], member: ReplicaId, to: SocketAddr) -> Result<(), String> {
    electrode::config::reachable(&to)?;
    if let Some(other) =
        members.iter().position(|other| *other == to).filter(|other| *other != member.index())
    {
        return Err(format!(
            "{to} is the address of replica {other}: use another port, or that index unless it was removed for good"
        ));
    }
    let kind = |address: SocketAddr| (address.is_ipv4(), address.ip().is_loopback());
    match kind(to) == kind(members[0]) {
        true => Ok(()),
        false => {
            Err(format!("{to} cannot reach {}: use an address of the same family and scope", members[0]))
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Makes the next step of what was wished, and says how it stands.
    pub(super) fn grant_wishes(&mut self) -> Result<(), DriverError> {
        while let Some((by, wish)) = self.inbox.wishes.pop_front() {
            let is_authorized = self.is_beside_a_member(by);
            let (nonce, seen, step) = match wish {
                Wish::Place(ChangePlace { nonce, to: None, .. }) => {
                    self.tell_roster(by, nonce)?;
                    continue;
                }
                Wish::Recovery(request) => {
                    self.on_recovery_request(by, request, is_authorized)?;
                    continue;
                }
                Wish::Step(
                    request @ Request {
                        step: Step::Inspect | Step::Fence { .. } | Step::AcceptLoss { .. },
                        ..
                    },
                ) => {
                    self.on_inspection(by, request, is_authorized)?;
                    continue;
                }
                Wish::Step(Request { nonce, seen, step }) => {
                    (nonce, Some(seen).filter(|seen| seen.0 != 0), step)
                }
                Wish::Place(ChangePlace { nonce, member, to: Some(to), only_tries: dry_run }) => {
                    (nonce, None, Step::Move { member, to, dry_run })
                }
                Wish::Vote(ChangeVote { nonce, member, votes, only_tries: dry_run }) => {
                    (nonce, None, Step::Vote { member, votes, dry_run })
                }
            };
            let is_outdated = is_authorized && self.replica.is_request_outdated(nonce, seen, step);
            let change = match step {
                // What it knows of the members may be old.
                _ if !self.replica.is_leading() => Ok(VoteChange::NotLeader),
                // The request may come from the host that the member has left.
                Step::Move { member, to, .. } if self.has_moved(member, to) => Ok(VoteChange::Done),
                _ if !is_authorized => Err(ELSEWHERE.to_owned()),
                _ if is_outdated => Ok(VoteChange::UnderWay(Waits::Commit)),
                Step::Move { member, to, dry_run } => {
                    check_place(&self.advertised, member, to).map(|()| self.change_place(member, to, dry_run))
                }
                Step::Vote { member, votes, dry_run } => Ok(self.change_vote(member, votes, dry_run)),
                Step::Remove { member, dry_run } => Ok(self.remove_member(member, dry_run)),
                Step::Upgrade { dry_run } => Ok(self.upgrade_protocol(dry_run)),
                Step::Inspect | Step::Fence { .. } | Step::AcceptLoss { .. } => continue,
            };
            let (standing, text) = match change {
                Err(reason) => (Standing::Refused, reason),
                Ok(VoteChange::Done) => (Standing::Done, String::new()),
                Ok(VoteChange::Possible) => (Standing::Possible, String::new()),
                Ok(VoteChange::UnderWay(waits)) => (Standing::UnderWay, waits.to_string()),
                Ok(VoteChange::NotLeader) => (Standing::NotLeader, String::new()),
                Ok(VoteChange::Refused(obstacle)) => (Standing::Refused, obstacle.to_string()),
            };
            let mut answer = Vec::new();
            VoteAnswer { nonce, standing, text: &text }.encode(&mut answer);
            self.endpoint.send_message(by, &answer)?;
        }
        Ok(())
    }

    /// [`Replica::change_vote`](crate::core::Replica::change_vote).
    pub fn change_vote(&mut self, member: ReplicaId, votes: bool, only_tries: bool) -> VoteChange {
        self.count_acks();
        self.replica.change_vote(self.endpoint.now_ns(), member, votes, only_tries)
    }

    /// Takes the next step to remove a member for good.
    pub fn remove_member(&mut self, member: ReplicaId, dry_run: bool) -> VoteChange {
        self.count_acks();
        // Unspecified if the name is gone. Every release that supports removal accepts that in the log.
        let address = self.advertised.get(member.index()).copied();
        self.replica.remove_member(self.endpoint.now_ns(), member, address, dry_run)
    }

    /// Takes the next step to move the group to the latest protocol version.
    pub fn upgrade_protocol(&mut self, dry_run: bool) -> VoteChange {
        self.count_acks();
        self.replica.upgrade_protocol(self.endpoint.now_ns(), dry_run)
    }

    fn has_moved(&self, member: ReplicaId, to: SocketAddr) -> bool {
        self.replica.places().get(member).is_some_and(|place| place.address == to)
            && self.advertised.get(member.index()) == Some(&to)
            && !self.replica.places().removed().contains(member)
    }

    fn tell_roster(&mut self, to: SocketAddr, nonce: u64) -> Result<(), DriverError> {
        let (replica, mut answer) = (&self.replica, Vec::new());
        let (from, applied, voters) =
            (replica.config().me, replica.applied().0, replica.electorate().voters());
        Roster { nonce, from, applied, voters, packed: &Roster::pack(&self.advertised) }.encode(&mut answer);
        Ok(self.endpoint.send_message(to, &answer)?)
    }

    fn is_beside_a_member(&self, by: SocketAddr) -> bool {
        let mut members = self.advertised.iter().chain(self.endpoint.members());
        by.ip().is_loopback() || !by.ip().is_unspecified() && members.any(|member| member.ip() == by.ip())
    }
}
