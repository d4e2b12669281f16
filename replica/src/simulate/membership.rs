//! Adds, promotes and demotes members while the other faults are active.

#[cfg(test)]
mod replacements;

use std::net::SocketAddr;

use electrode::types::{ReplicaId, ReplicaSet};

use super::fault_profile::MS;
use super::machine::{ConfigFile, Driver, RestartMode};
use super::world::{RequestedChange, World};
use crate::config::group::Group;
use crate::core::ChangeProgress;
use crate::simulate::coverage::Case;

/// How long the operator repeats a request.
const REQUEST_TIMEOUT_NS: u64 = 100 * MS;
/// The time from which the operator adds the learners that cluster.toml does not list.
const ADD_LEARNERS_AT_NS: u64 = 100 * MS;

impl World {
    /// Requests the promotion or demotion of `node`, if the resulting voters tolerate the current failures.
    pub(super) fn toggle_voter(&mut self, node: usize) {
        let (member, voters) = (ReplicaId(node as u8), self.checker.voters());
        let votes = !voters.contains(member);
        let next = if votes { voters.with(member) } else { voters.without(member) };
        let is_lost = |member: &ReplicaId| self.is_lost(member.index());
        let lost = next.iter().filter(is_lost).count();
        if self.is_changing() || next.len() < 2 || 2 * lost >= next.len() || votes && self.is_lost(node) {
            return;
        }
        let now = self.now;
        trace!(self, "r{node} is requested to be a voter: {votes}");
        self.requested_change =
            Some(RequestedChange { member, votes, is_permanent: false, until: now + REQUEST_TIMEOUT_NS });
    }

    /// Requests the removal of a voter until the leader completes or refuses it. Unlike [`Self::toggle_voter`], this leaves it to the
    /// leader to judge whether the change is safe.
    pub(super) fn request_removal(&mut self, node: usize, is_permanent: bool) {
        self.requested_change = Some(RequestedChange {
            member: ReplicaId(node as u8),
            votes: false,
            is_permanent,
            until: u64::MAX,
        });
    }

    /// Returns whether a change is pending. Either set of voters may then take effect, so no fault may lose data.
    pub(super) fn is_changing(&self) -> bool {
        self.requested_change.is_some() || self.checker.has_pending_voter_change()
    }

    fn is_lost(&self, node: usize) -> bool {
        self.has_lost_data(node) || self.memory_only() && self.nodes[node].is_down_or_dying()
    }

    /// Returns whether `node` and the `lost` members together are a minority of the voters. Learners do not count.
    pub(super) fn is_minority(&self, node: usize, lost: impl Fn(usize) -> bool) -> bool {
        let voters: ReplicaSet = self.checker.voters();
        let is_voter = |node: usize| voters.contains(ReplicaId(node as u8));
        let lost =
            (0..self.nodes.len()).filter(|&other| other != node && is_voter(other) && lost(other)).count();
        !self.is_changing() && (!is_voter(node) || 2 * (lost + 1) < voters.len())
    }

    /// Returns the cluster.toml of a host.
    pub(super) fn config_of(&self, node: usize) -> Group {
        let machine = &self.nodes[node];
        let mut config = machine.config.as_ref().unwrap_or(&self.config).clone();
        config.read_leases = self.profile.uses_leases(node);
        // With `grows`, learners are added through the log, so earlier members' files do not list them.
        if self.profile.grows && machine.config_file != ConfigFile::Current {
            let listed = self.profile.voters().max(node + 1);
            config.replicas.truncate(listed);
            config.host_names.addresses.retain(|member, _| *member < listed);
            // The number of learners.
            config.observers = listed - self.profile.voters();
        }
        config
    }

    /// Records a member's warning that its cluster.toml is outdated.
    pub(super) fn on_notice(&mut self, node: usize, message: &str) {
        let file = &mut self.nodes[node].config_file;
        if *file == ConfigFile::Initial && message.contains("give it an up-to-date cluster.toml") {
            *file = ConfigFile::UpdateRequested;
        }
    }

    /// Returns whether it has updated the cluster.toml of a member that has requested that, and knows only the first `known`
    /// members. It gets the file only if each of those members is permanently lost, or has lost its state and
    /// requested an update too. Otherwise it must learn the new addresses from one of them (M7).
    pub(super) fn update_config(&mut self, node: usize, known: usize) -> bool {
        let is_stranded = |other: usize| {
            self.nodes[other].config_file == ConfigFile::UpdateRequested && !self.checker.is_intact(other)
        };
        let is_alone = || {
            (0..known).all(|other| {
                other == node || self.nodes[other].restart != RestartMode::Normal || is_stranded(other)
            })
        };
        if !self.faults_ended || self.nodes[node].config_file != ConfigFile::UpdateRequested || !is_alone() {
            return false;
        }
        self.nodes[node].config_file = ConfigFile::Current;
        self.checker.coverage[Case::ConfigUpdate] += 1;
        trace!(self, "r{node} gets a new cluster.toml");
        true
    }

    /// Returns the learners that should have been added through the log by now.
    pub(super) fn new_learners(&self) -> Vec<(ReplicaId, SocketAddr)> {
        let are_due = self.profile.grows && (self.faults_ended || self.now >= ADD_LEARNERS_AT_NS);
        let all = (0..).map(ReplicaId).zip(self.config.replicas.iter().copied());
        all.skip(self.profile.voters()).filter(|_| are_due).collect()
    }

    /// Returns the requested change, unless it has expired.
    pub(super) fn pending_change(&mut self) -> Option<RequestedChange> {
        self.requested_change =
            self.requested_change.filter(|change| !self.faults_ended && self.now < change.until);
        self.requested_change
    }
}

/// Requests the addition of the first learner that the replica does not know.
pub(super) fn add_next_learner(driver: &mut Driver, new_learners: &[(ReplicaId, SocketAddr)]) {
    let is_missing =
        |(member, _): &&(ReplicaId, SocketAddr)| driver.replica().addresses().get(*member).is_none();
    if let Some((member, address)) = new_learners.iter().find(is_missing) {
        driver.change_address(*member, *address, false);
    }
}

impl RequestedChange {
    /// Submits the change to a replica. Returns whether it has been completed or refused.
    pub(super) fn submit(self, driver: &mut Driver) -> bool {
        let change = match self.is_permanent {
            true if driver.upgrade_protocol(false) != ChangeProgress::Done => return false,
            true => driver.remove_member(self.member, false),
            false => driver.change_vote(self.member, self.votes, false),
        };
        matches!(change, ChangeProgress::Done | ChangeProgress::Refused(_))
    }
}
