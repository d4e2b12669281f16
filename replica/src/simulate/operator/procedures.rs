//! The manual's operating procedures, and a repair loop that takes only the actions that the members' log messages recommend.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use electrode::simulation::Clock;

use super::host::{Host, RECOVER, UPDATE_CONFIG, Volume, id};
use super::network::DELAY_MS_MAX;
use super::outages::Allowed;
use super::site::{OPERATOR_ADDRESS, Site, address};
use crate::core::ChangeProgress;
use crate::core::identity::{Coordinator, RecoveryError};
use crate::simulate::fault_profile::MS;
use crate::simulate::machine::Driver;
use crate::simulate::{Checked, Violation};
use crate::storage::IfEmpty;

/// How long the operator repeats a request, and waits between the steps of a repair.
const TIMEOUT_MS: u64 = 400;
const REPAIR_STEPS_MAX: usize = 16;
/// A restored member completes its handshakes within this time.
const HANDSHAKE_MS: u64 = 100;

impl Site {
    /// Returns the members that are not retired.
    pub fn members(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|member| !self.hosts[*member].is_retired).collect()
    }

    /// Repeats a membership request. Returns whether it was completed.
    pub fn request_change(
        &mut self,
        request: impl Fn(&mut Driver) -> ChangeProgress,
    ) -> Result<bool, Violation> {
        for _ in 0..TIMEOUT_MS / 2 {
            for host in self.hosts.iter_mut().filter(|host| host.paused_until <= self.now) {
                match host.driver().map(&request) {
                    Some(ChangeProgress::Done) => {
                        // `elections` counts membership changes.
                        self.coverage.elections += 1;
                        return Ok(true);
                    }
                    Some(ChangeProgress::Refused(_)) => return Ok(false),
                    Some(ChangeProgress::UnderWay(_)) => host.wake_at = 0,
                    _ => {}
                }
            }
            self.run(2)?;
        }
        Ok(false)
    }

    pub fn set_voter(&mut self, member: usize, votes: bool) -> Checked {
        let is_done = self.request_change(|driver| driver.change_vote(id(member), votes, false))?;
        trace!(self, "> set the vote of r{member} to {votes}; done: {is_done}");
        Ok(())
    }

    /// Adds a learner. The other hosts keep their old cluster.toml, unless the request fails.
    pub fn add_learner(&mut self) -> Checked {
        let (member, epoch_ms) = (self.hosts.len(), self.hosts[0].epoch_ms);
        trace!(self, "> add r{member}");
        self.addresses.push(address(member, 0));
        self.hosts.push(Host { configured: self.addresses.clone(), epoch_ms, ..Host::default() });
        self.announce_address(member, IfEmpty::New)
    }

    pub fn move_member(&mut self, member: usize) -> Checked {
        trace!(self, "> move r{member}");
        self.hosts[member].kill();
        self.addresses[member].set_port(7000 + (self.now / MS % 50_000) as u16);
        // `Wrong` is a normal restart, for which an empty data directory is an error.
        self.announce_address(member, IfEmpty::Wrong)
    }

    fn announce_address(&mut self, member: usize, if_empty: IfEmpty) -> Checked {
        let address = self.addresses[member];
        if !self.request_change(|driver| driver.change_address(id(member), address, false))? {
            self.update_config_files();
        }
        self.start(member, if_empty);
        Ok(())
    }

    pub fn remove_member(&mut self, member: usize) -> Checked {
        let is_done = self.request_change(|driver| driver.remove_member(id(member), false))?;
        trace!(self, "> forget r{member}; done: {is_done}");
        if is_done {
            self.hosts[member].kill();
            self.hosts[member].is_retired = true;
        }
        Ok(())
    }

    /// Gives every host a current cluster.toml, and reloads it.
    pub fn update_config_files(&mut self) {
        for (member, host) in
            self.hosts.iter_mut().enumerate().filter(|(_, host)| host.configured != self.addresses)
        {
            trace!(self, "> update the cluster.toml of r{member}");
            host.configured.clone_from(&self.addresses);
            if let Some(driver) = host.driver() {
                driver.set_addresses(self.addresses.clone()).expect("the addresses are distinct");
            }
        }
    }

    pub fn replace(&mut self, member: usize) {
        trace!(self, "> replace r{member}");
        self.hosts[member].kill();
        (self.hosts[member].volume, self.hosts[member].unmounted) = Default::default();
        self.start(member, IfEmpty::Lost);
    }

    /// Restarts members together from older copies of their volumes. Relaxes the oracle to the guarantees
    /// that the manual gives for such a restore.
    pub fn restore(&mut self, volumes: Vec<(usize, Volume)>) -> Checked {
        let restored: Vec<usize> = volumes.iter().map(|(member, _)| *member).collect();
        for (member, volume) in volumes {
            self.hosts[member].kill();
            self.hosts[member].volume = Volume { files: volume.files.fork(), ..volume };
        }
        let pause = DELAY_MS_MAX + self.rng.u64(1..150);
        self.run(pause)?;
        restored.iter().for_each(|member| self.start(*member, IfEmpty::Wrong));
        let cluster =
            |member: usize| Some(self.hosts[member].replica()?.identity().cluster_id).filter(|id| *id != 0);
        let can_detect = |this: usize, other: usize| {
            self.reaches(this, other)
                && self.reaches(other, this)
                && self.hosts[other].unmounted.is_none()
                && cluster(this).zip(cluster(other)).is_none_or(|(this, other)| this == other)
        };
        let is_detectable =
            restored.iter().all(|this| self.members().iter().all(|other| can_detect(*this, *other)));
        let running = self.hosts.iter().filter(|host| !host.is_down());
        self.oracle.keep_only(
            &running
                .flat_map(|host| host.applied.iter().chain(&host.volume.known_committed))
                .copied()
                .collect(),
        );
        self.oracle.may_fork |= !is_detectable;
        trace!(self, "> restored {restored:?}; detectable: {is_detectable}");
        let fault_percent = std::mem::take(&mut self.network.fault_percent);
        self.run(HANDSHAKE_MS)?;
        self.network.fault_percent = fault_percent;
        Ok(())
    }

    /// Mounts the volumes that were missing at startup. A volume counts as outdated only if its replica has
    /// voted or acknowledged while running without it.
    pub fn mount_volumes(&mut self) -> Checked {
        let mut outdated = Vec::new();
        for member in self.members() {
            let host = &mut self.hosts[member];
            let Some(volume) = host.unmounted.take() else { continue };
            trace!(self, "> mount the volume of r{member}");
            host.kill();
            if host.volume.has_promised {
                outdated.push((member, volume));
            } else {
                host.volume = volume;
                self.start(member, IfEmpty::Wrong);
            }
        }
        if outdated.is_empty() { Ok(()) } else { self.restore(outdated) }
    }

    fn exchange(&mut self, admin_host: usize, coordinator: &mut Coordinator) -> Checked {
        for member in (0..self.hosts.len())
            .filter(|member| self.network.connects(admin_host, *member))
            .collect::<Vec<_>>()
        {
            let mut out = Vec::new();
            self.group.encode_payload(&coordinator.request(id(member)), &mut out);
            self.network.send(self.now, &mut self.rng, OPERATOR_ADDRESS, self.addresses[member], out);
        }
        self.run(3)?;
        for datagram in self.operator_inbox.drain(..) {
            coordinator.on_response(electrode::wire::parse(&datagram).expect("a member sent it").1);
        }
        Ok(())
    }

    /// Runs `recover` on the given host, and interrupts it after `rounds` rounds of requests. With
    /// `without_missing`, it proceeds without the members that do not respond.
    pub fn recover(
        &mut self,
        admin_host: usize,
        without_missing: bool,
        rounds: u64,
    ) -> Result<Option<RecoveryError>, Violation> {
        // The command finds the members through its host's cluster.toml.
        let listed = (0..self.hosts.len()).fold(self.hosts[admin_host].configured.len(), |listed, member| {
            let host = &self.hosts[member];
            let responds =
                member < listed && host.replica().is_some() && self.network.connects(admin_host, member);
            if responds { listed.max(host.members().len()) } else { listed }
        });
        let mut coordinator = Coordinator::new(listed, self.rng.u64(..));
        (0..4).try_for_each(|_| self.exchange(admin_host, &mut coordinator))?;
        let plan = coordinator.plan(without_missing);
        trace!(self, "> recover, without missing: {without_missing}: {plan:?}");
        let Ok(Some(recovery)) = plan else { return Ok(plan.err()) };
        if self.allowed < Allowed::Operator {
            return Err(Violation::new("C21", admin_host, "the group needs an operator".to_owned()));
        }
        if !recovery.fenced.is_empty() || self.hosts.iter().any(|host| !host.volume.has_promised) {
            self.oracle.synced.clear();
        }
        // `without_missing` skips the check for an outdated cluster.toml, so unlisted members may form a second group.
        self.oracle.may_fork |= without_missing && listed < self.hosts.len();
        let participants = coordinator.responders().difference(recovery.fenced);
        let held: BTreeSet<_> =
            participants.iter().flat_map(|member| self.hosts[member.index()].stored_writes()).collect();
        let origin = UNIX_EPOCH + Duration::from_millis(Clock::Virtual(Default::default()).unix_ms());
        let has_conflict = self
            .hosts
            .iter()
            .any(|host| host.has_logged("conflicting histories") || host.has_logged("different cluster ID"));
        let complete = recovery
            .complete_until
            .filter(|_| !has_conflict)
            .and_then(|time| time.duration_since(origin).ok());
        self.oracle.on_recovery(self.now, complete.unwrap_or_default().as_nanos() as u64, &held);
        for (member, host) in self.hosts.iter_mut().enumerate() {
            host.volume.has_promised |= participants.contains(id(member));
            // A power loss can remove applied writes from a log, so require only those that a participant still holds.
            host.volume
                .known_committed
                .retain(|write| held.contains(write) || !participants.contains(id(member)));
            // The manual requires the operator to ensure that the absent members cannot form a quorum of their own.
            self.oracle.may_fork |= host.voters.iter().any(|voters| voters.is_quorum(recovery.fenced));
        }
        for _ in 0..rounds {
            if !coordinator.is_done() {
                self.exchange(admin_host, &mut coordinator)?;
            }
        }
        Ok(None)
    }

    /// Returns whether all members follow one leader, and have applied a write that was sent after `since`.
    fn is_healthy(&self, since: u64) -> bool {
        let members = self.members();
        let first = &self.hosts[members[0]].applied;
        members.iter().map(|member| &self.hosts[*member]).all(|host| {
            host.replica().is_some_and(|replica| replica.has_quorum())
                && host.applied == *first
                && first.last() > Some(&since)
        })
    }

    /// Ends all faults, and follows the advice in the log messages until all members are healthy (C18).
    pub fn repair(&mut self) -> Checked {
        trace!(self, "> repair");
        self.network.heal(self.now);
        self.is_writing = true;
        self.mount_volumes()?;
        self.members().into_iter().for_each(|member| self.start(member, IfEmpty::Wrong));
        for step in 0..REPAIR_STEPS_MAX {
            let since = self.now;
            for ms in 0..TIMEOUT_MS {
                if ms == TIMEOUT_MS - 100 {
                    self.serving_leaders.clear();
                }
                self.run(1)?;
                if self.is_healthy(since) {
                    if std::mem::take(&mut self.oracle.may_fork) {
                        self.oracle
                            .keep_only(&self.hosts[self.members()[0]].applied.iter().copied().collect());
                    }
                    return Ok(());
                }
            }
            if step > 0 {
                self.check_no_split_brain()?;
            }
            self.follow_advice()?;
        }
        let describe = |host: &Host| {
            host.replica().map(|replica| (replica.role(), replica.view().0, replica.commit().0))
        };
        let states: Vec<_> = self.hosts.iter().map(describe).collect();
        Err(Violation::new("C18", 0, format!("following the messages does not repair the group: {states:?}")))
    }

    /// C17: checks for split brain. Two leaders must not alternate in acknowledging writes if one can reach the other.
    fn check_no_split_brain(&self) -> Checked {
        match self.serving_leaders.windows(3).find(|leaders| {
            leaders[0] == leaders[2] && leaders[0] != leaders[1] && self.reaches(leaders[0], leaders[1])
        }) {
            Some(leaders) => {
                Err(Violation::new("C17", leaders[0], format!("serves, and so does replica {}", leaders[1])))
            }
            None => Ok(()),
        }
    }

    fn follow_advice(&mut self) -> Checked {
        let members = self.members();
        let is_advised = |text: &str| members.iter().any(|member| self.hosts[*member].has_logged(text));
        let (needs_config_update, needs_recovery) =
            (is_advised(UPDATE_CONFIG) || is_advised("cluster.toml"), is_advised(RECOVER));
        let lost = (0..self.hosts.len()).find(|member| {
            !members.contains(member) && is_advised(&format!("replica {member} does not respond"))
        });
        let foreign =
            members.iter().copied().find(|member| self.hosts[*member].has_logged("different cluster ID"));
        if needs_config_update && self.hosts.iter().any(|host| host.configured != self.addresses) {
            self.update_config_files();
        } else if members.iter().any(|member| self.hosts[*member].is_down()) {
            for member in members {
                let host = &mut self.hosts[member];
                if host.is_down() && host.has_logged("removed from the group") {
                    host.is_retired = true;
                } else if host.is_down() && host.has_logged("replacement") {
                    self.replace(member);
                } else {
                    self.start(member, IfEmpty::Wrong);
                }
            }
        } else if needs_recovery {
            match self.recover(members[0], false, TIMEOUT_MS / 3)? {
                Some(RecoveryError::UnlistedMembers(_)) => self.update_config_files(),
                Some(RecoveryError::Missing(_) | RecoveryError::AllEmpty) => {
                    drop(self.recover(members[0], true, TIMEOUT_MS / 3)?)
                }
                Some(RecoveryError::NoQuorum(missing)) => {
                    missing.iter().for_each(|member| self.replace(member.index()))
                }
                Some(RecoveryError::Conflict(member)) => self.replace(member.index()),
                _ => {}
            }
        } else if let Some(member) = members.iter().find(|member| self.hosts[**member].replica().is_none()) {
            // This member's bootstrap probe is waiting for members that are permanently gone. Start it as a replacement.
            self.launch(*member, IfEmpty::Lost);
        } else if let Some(member) = foreign.or(lost) {
            self.replace(member);
        }
        Ok(())
    }
}
