//! Members come, get votes and give them back, under all the other faults.

#[cfg(test)]
mod replacements;

use std::net::SocketAddr;

use electrode::types::{ReplicaId, ReplicaSet};

use super::machine::{Driver, Fate, File, Machine, Process};
use super::weather::MS;
use super::world::{Wish, World};
use crate::core::VoteChange;
use crate::node::driver::Notice;

/// How long somebody asks for a change.
const PATIENCE_NS: u64 = 100 * MS;
/// When members come that are in no configuration.
const GROWS_AT_NS: u64 = 100 * MS;

impl World {
    /// Begins to ask for a change, if those that would vote then can bear what is lost now.
    pub(super) fn wish(&mut self, node: usize) {
        let (member, voters) = (ReplicaId(node as u8), self.checker.voters());
        let votes = !voters.contains(member);
        let next = if votes { voters.with(member) } else { voters.without(member) };
        let is_lost = |member: &ReplicaId| self.is_lost(member.index());
        let lost = next.iter().filter(is_lost).count();
        if self.is_changing() || next.len() < 2 || 2 * lost >= next.len() || votes && self.is_lost(node) {
            return;
        }
        let now = self.now;
        trace!(self, "r{node} shall vote: {votes}");
        self.wish = Some(Wish { member, votes, for_good: false, until: now + PATIENCE_NS });
    }

    /// Requests the removal of a voter until the leader completes or refuses it. Unlike [`Self::wish`], this leaves it to the
    /// leader to judge whether the change is safe.
    pub(super) fn request_removal(&mut self, node: usize, for_good: bool) {
        self.wish = Some(Wish { member: ReplicaId(node as u8), votes: false, for_good, until: u64::MAX });
    }

    /// Whether it may be open who votes. Then nobody loses more than he gets back: each of two answers may count.
    pub(super) fn is_changing(&self) -> bool {
        self.wish.is_some() || self.checker.is_electing()
    }

    fn is_lost(&self, node: usize) -> bool {
        let machine: &Machine = &self.nodes[node];
        let is_due = machine.copy.as_ref().is_some_and(|copy| copy.is_due);
        let is_gone = matches!(machine.process, Process::Dead) || machine.doomed;
        let dies =
            self.memory_only() && (is_gone || machine.dies_in.is_some() || machine.leaves_by.is_some());
        is_due || dies || machine.lost_power || machine.fate != Fate::Returns || !self.checker.is_whole(node)
    }

    /// Whether a replica and those others that are `lost` are fewer than half of those that vote. Who has no vote may always go.
    pub(super) fn is_minority(&self, node: usize, lost: impl Fn(&(usize, &Machine)) -> bool) -> bool {
        let voters: ReplicaSet = self.checker.voters();
        let is_voter = |node: usize| voters.contains(ReplicaId(node as u8));
        let lost = self.nodes.iter().enumerate().filter(|(other, _)| is_voter(*other)).filter(lost).count();
        !self.is_changing() && (!is_voter(node) || 2 * (lost + 1) < voters.len())
    }

    /// How many members stand in the configuration of one.
    pub(super) fn listed_by(&self, node: usize) -> usize {
        let is_old = self.weather.grows && self.nodes[node].file != File::Whole;
        if is_old { self.weather.voters().max(node + 1) } else { self.weather.members }
    }

    /// The operator reads what a member says.
    pub(super) fn hear(&mut self, node: usize, notice: Notice<'_>) {
        let file = &mut self.nodes[node].file;
        if *file == File::AsAtFirst
            && matches!(notice, Notice::Warning(text) if text.contains("give it an up-to-date cluster.toml"))
        {
            *file = File::Doubted;
        }
    }

    /// A new file for a member that has asked for one and knows only the first `known` members. It gets it only if all of those are lost,
    /// or have lost their state and asked too: it has to learn the rest from any other (M7).
    pub(super) fn new_file(&mut self, node: usize, known: usize) -> Option<Vec<SocketAddr>> {
        let is_stranded =
            |other: usize| self.nodes[other].file == File::Doubted && !self.checker.is_whole(other);
        let is_alone = || {
            (0..known)
                .all(|other| other == node || self.nodes[other].fate != Fate::Returns || is_stranded(other))
        };
        if !self.calm || self.nodes[node].file != File::Doubted || !is_alone() {
            return None;
        }
        self.nodes[node].file = File::Whole;
        trace!(self, "r{node} gets a new cluster.toml");
        Some(self.config.replicas.clone())
    }

    /// Who is to come by the log, now or earlier.
    pub(super) fn newcomers(&self) -> Vec<(ReplicaId, SocketAddr)> {
        let are_due = self.weather.grows && (self.calm || self.now >= GROWS_AT_NS);
        let all = (0..).map(ReplicaId).zip(self.config.replicas.iter().copied());
        all.skip(self.weather.voters()).filter(|_| are_due).collect()
    }

    /// What is wished now.
    pub(super) fn wished(&mut self) -> Option<Wish> {
        self.wish = self.wish.filter(|wish| !self.calm && self.now < wish.until);
        self.wish
    }
}

/// Asks a replica for the next step with the first of them that it does not have.
#[cfg_attr(not(debug_assertions), inline)]
pub(super) fn bring(driver: &mut Driver, newcomers: &[(ReplicaId, SocketAddr)]) {
    let is_missing =
        |(member, _): &&(ReplicaId, SocketAddr)| driver.replica().places().get(*member).is_none();
    if let Some((member, address)) = newcomers.iter().find(is_missing) {
        driver.change_place(*member, *address, false);
    }
}

impl Wish {
    /// Asks a replica for the next step. Whether there is nothing more to ask for.
    #[cfg_attr(not(debug_assertions), inline)]
    pub(super) fn ask(self, driver: &mut Driver) -> bool {
        let change = match self.for_good {
            true if driver.upgrade_protocol(false) != VoteChange::Done => return false,
            true => driver.remove_member(self.member, false),
            false => driver.change_vote(self.member, self.votes, false),
        };
        matches!(change, VoteChange::Done | VoteChange::Refused(_))
    }
}
