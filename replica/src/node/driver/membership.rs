//! Serves operators' requests for membership changes and recovery. Only members' hosts may make changes, with proof of the members' key (M19).

use std::net::SocketAddr;

use electrode::types::ReplicaId;

use super::{Driver, DriverError};
use crate::core::plant::PlantedBug;
use crate::core::{ChangeProgress, WaitReason};
use crate::wire::info::Version;
use crate::wire::message::{ChangeReply, ChangeStatus, MemberList};
use crate::wire::recovery::{Datagram, Proven, RecoveryRequest, Request, Response, Step};

const UNAUTHORIZED: &str = "membership changes must come from the host of a replica";
const UNPROVEN: &str = "this change needs the members' key: the key_file of cluster.toml is not the group's current one, \
     or the command is older than release 0.3.0";

pub(super) enum AdminRequest {
    /// A request for the member list, with its nonce.
    List(u64),
    Step(Request),
    Recovery(RecoveryRequest),
}

/// Checks that `member` can use the address `to`.
fn check_address(members: &[SocketAddr], member: ReplicaId, to: SocketAddr) -> Result<(), String> {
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

impl Driver {
    /// Advances each requested change by one step, and replies with its status.
    pub(super) fn serve_admin_requests(&mut self) -> Result<(), DriverError> {
        while let Some((from, admin_request)) = self.inbox.admin_requests.pop_front() {
            let is_authorized = self.is_member_host(from);
            let (nonce, last_seen, step, is_proven) = match admin_request {
                AdminRequest::List(nonce) => {
                    self.send_member_list(from, nonce)?;
                    continue;
                }
                AdminRequest::Recovery(request) => {
                    self.on_recovery_request(from, request, is_authorized && self.is_proven(request))?;
                    continue;
                }
                AdminRequest::Step(request @ Request { step: Step::Inspect, .. }) => {
                    self.on_inspection(from, request, is_authorized)?;
                    continue;
                }
                // `last_seen` is this replica's incarnation and commit number when the operator's client last
                // queried it. The replica uses them to detect stale requests (M10).
                AdminRequest::Step(request @ Request { nonce, seen: last_seen, step, .. }) => {
                    (nonce, last_seen, step, self.is_proven(request))
                }
            };
            let is_outdated = is_authorized && is_proven && self.replica.is_request_outdated(last_seen, step);
            let is_addressed = match step {
                Step::AcceptState { member, .. } => member == self.replica.config().me,
                // A follower's view of the membership may be stale.
                _ => self.replica.is_leading(),
            };
            let change = match step {
                _ if !is_addressed => Ok(ChangeProgress::NotLeader),
                // A retry of a completed move may come from the member's old host, which is no longer authorized.
                Step::Move { member, to, .. } if self.has_moved(member, to) => Ok(ChangeProgress::Done),
                _ if !is_authorized => Err(UNAUTHORIZED.to_owned()),
                // The command that has made the upgrade did not need a proof, and has yet to learn that it is done.
                Step::Upgrade { .. }
                    if !is_proven && self.replica.protocol_version() == Version::LATEST.0 =>
                {
                    Ok(ChangeProgress::Done)
                }
                _ if !is_proven => Err(UNPROVEN.to_owned()),
                _ if is_outdated => Ok(ChangeProgress::UnderWay(WaitReason::Commit)),
                Step::Move { member, to, dry_run } => check_address(self.addresses.advertised(), member, to)
                    .map(|()| self.change_address(member, to, dry_run)),
                Step::Vote { member, votes, dry_run } => Ok(self.change_vote(member, votes, dry_run)),
                Step::Remove { member, dry_run } => Ok(self.remove_member(member, dry_run)),
                Step::Upgrade { dry_run } => Ok(self.upgrade_protocol(dry_run)),
                Step::Transfer { view, to } => self.on_transfer_request(nonce, view, to),
                Step::AcceptState { dry_run, .. } => Ok(self.replica.accept_state(dry_run)),
                Step::Inspect | Step::Unused1 | Step::Unused2 => continue,
            };
            let (status, text) = match change {
                Err(reason) => (ChangeStatus::Refused, reason),
                Ok(ChangeProgress::Done) => (ChangeStatus::Done, String::new()),
                Ok(ChangeProgress::Possible) => (ChangeStatus::Possible, String::new()),
                Ok(ChangeProgress::UnderWay(pending)) => (ChangeStatus::UnderWay, pending.to_string()),
                Ok(ChangeProgress::NotLeader) => (ChangeStatus::NotLeader, String::new()),
                Ok(ChangeProgress::Refused(error)) => (ChangeStatus::Refused, error.to_string()),
            };
            let mut response = Vec::new();
            ChangeReply { nonce, status, text: &text }.encode(&mut response);
            self.endpoint.send_message(from, &response)?;
        }
        Ok(())
    }

    /// Takes the next step to promote a member to voter, or to demote it if `votes` is false.
    pub(crate) fn change_vote(&mut self, member: ReplicaId, votes: bool, dry_run: bool) -> ChangeProgress {
        self.count_acks();
        self.replica.change_vote(self.endpoint.now_ns(), member, votes, dry_run)
    }

    /// Takes the next step to remove a member for good.
    pub(crate) fn remove_member(&mut self, member: ReplicaId, dry_run: bool) -> ChangeProgress {
        self.count_acks();
        // The address is unspecified if the host name no longer resolves.
        let address = self.addresses.advertised().get(member.index()).copied();
        self.replica.remove_member(self.endpoint.now_ns(), member, address, dry_run)
    }

    /// Takes the next step to move the group to the latest protocol version.
    pub(crate) fn upgrade_protocol(&mut self, dry_run: bool) -> ChangeProgress {
        self.count_acks();
        self.replica.upgrade_protocol(self.endpoint.now_ns(), dry_run)
    }

    fn has_moved(&self, member: ReplicaId, to: SocketAddr) -> bool {
        self.replica.addresses().get(member).is_some_and(|entry| entry.address == to)
            && self.addresses.advertised().get(member.index()) == Some(&to)
            && !self.replica.addresses().removed().contains(member)
    }

    fn send_member_list(&mut self, to: SocketAddr, nonce: u64) -> Result<(), DriverError> {
        let (replica, mut response) = (&self.replica, Vec::new());
        let (from, applied, voters) = (replica.config().me, replica.applied().0, replica.voters().voters());
        MemberList { nonce, from, applied, voters, packed: &MemberList::pack(&self.addresses_for_clients()) }
            .encode(&mut response);
        Ok(self.endpoint.send_message(to, &response)?)
    }

    /// Returns whether a request has proof of the members' key, or needs none.
    fn is_proven(&self, request: impl Proven) -> bool {
        self.replica.protocol_version() < Version::FIFTH.0
            || self.reloader.keys().is_none_or(|keys| keys.has_proof(request))
            || self.bugs.has(PlantedBug::ClientKeyChangesGroup)
    }

    fn is_member_host(&self, from: SocketAddr) -> bool {
        let mut members = self.addresses.advertised().iter().chain(self.endpoint.members());
        from.ip().is_loopback()
            || !from.ip().is_unspecified() && members.any(|member| member.ip() == from.ip())
    }

    fn on_recovery_request(
        &mut self,
        from: SocketAddr,
        request: RecoveryRequest,
        authorized: bool,
    ) -> Result<(), DriverError> {
        let status = self.replica.on_recovery_request(request, authorized);
        self.execute_actions()?;
        // The status must be on disk first. The coordinator repeats its request.
        if self.all_actions_executed() {
            self.endpoint.send_message(from, &status.encode())?;
        }
        Ok(())
    }

    fn on_inspection(
        &mut self,
        from: SocketAddr,
        request: Request,
        authorized: bool,
    ) -> Result<(), DriverError> {
        let replica = &self.replica;
        let response = Response {
            nonce: request.nonce,
            member: replica.config().me,
            incarnation: self.replica.config().incarnation,
            authorized,
            has_quorum: replica.has_quorum(),
            log: replica.config().durable.then(|| replica.log_report()),
            commit: replica.commit(),
            last_op_time_ms: replica.applied_time_ms(),
            fenced: 0,
            removed: replica.addresses().removed().mask(),
            protocol_version: replica.protocol_version(),
        };
        Ok(self.endpoint.send_message(from, &response.encode())?)
    }
}
