//! The manual's operating procedures, and a repair loop that takes only the actions that the members' log messages recommend.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use electrode::internal::simulation::Clock;

use super::hosts::DNS_LAG_MS_MAX;
use super::site::{Allowed, Site, Stray, id};
use super::steering::steers;
use super::{Operator, SECOND_MS};
use crate::client::membership::{Change, Membership, MembershipError};
use crate::client::session;
use crate::core::identity::{Coordinator, Recovery, RecoveryError};
use crate::simulate::coverage::Case;
use crate::simulate::dns::Record;
use crate::simulate::fault_profile::{MS, Odds};
use crate::simulate::machine::Process;
use crate::simulate::processes::{RECOVER, UPDATE_CONFIG};
use crate::simulate::transport::SimSocket;
use crate::simulate::volume::Volume;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::storage::IfEmpty;

/// The longest time by which the network delays a datagram.
pub(crate) const DELAY_MS_MAX: u64 = 8;
/// How long the operator repeats a request, and waits between the steps of a repair.
pub(crate) const TIMEOUT_MS: u64 = 400;
const REPAIR_STEPS_MAX: usize = 16;
/// A restored member opens its directory within the first time, and completes its handshakes within the second.
const START_MS: u64 = 20;
const HANDSHAKE_MS: u64 = 100;

impl Operator {
    /// Opens a socket on a member's host, and reads that host's cluster.toml.
    pub(super) fn open_socket(&self, member: usize) -> (Arc<SimSocket>, session::Group) {
        let (host, group) = self.with(|site, world| {
            let (host, mut config) = (site.seats[member].host, world.config_of(site.seats[member].host));
            for member in config.host_names.addresses.keys().copied().collect::<Vec<_>>() {
                config.replicas[member] = world.config.replicas[member];
            }
            (host, world.client_group(&config))
        });
        (SimSocket::bind(&self.shared, host, 0), group)
    }

    fn connect(&self, member: usize, timeout_ms: u64) -> Membership {
        let (socket, group) = self.open_socket(member);
        let (mut membership, shared) = (Membership::with_socket(socket, group), self.shared.clone());
        membership.member_key = Box::new(move || {
            Ok(Some(crate::simulate::world::lock(&shared).keys.key_file().keys().sends_with().clone()))
        });
        membership.timeout(Duration::from_millis(timeout_ms))
    }

    /// Runs a command on the leader's host, or on any other. Returns whether it has succeeded.
    pub(super) fn command<T: std::fmt::Debug>(
        &mut self,
        timeout_ms: u64,
        command: impl FnOnce(&mut Membership) -> Result<T, MembershipError>,
    ) -> Result<Option<T>, Violation> {
        let leader = self.with(|site, world| site.leader(world)).filter(|_| self.rng.u8(..4) > 0);
        let member = leader.unwrap_or(self.shuffled_members()[0]);
        let result = command(&mut self.connect(member, timeout_ms));
        self.log(format_args!("the command on the host of r{member} ends: {result:?}"));
        self.run(0).map(|()| result.ok())
    }

    fn change(
        &mut self,
        change: impl FnOnce(&mut Membership) -> Result<Change, MembershipError>,
    ) -> Result<bool, Violation> {
        let is_done = self.command(TIMEOUT_MS, change)?.is_some();
        self.with(|_, world| world.checker.coverage[Case::VoterChange] += u64::from(is_done));
        Ok(is_done)
    }

    pub(super) fn set_voter(&mut self, member: usize, votes: bool) -> Checked {
        self.log(format_args!("set the vote of r{member} to {votes}"));
        self.change(|group| if votes { group.promote(member) } else { group.demote(member) }).map(drop)
    }

    /// Adds a learner. The other hosts keep their old cluster.toml, unless the request fails.
    pub(super) fn add_learner(&mut self) -> Checked {
        let member = self.with(Site::add_seat);
        self.log(format_args!("add r{member}"));
        self.log_address(member, Membership::add_learner)?;
        self.with(|site, world| site.start(world, member, IfEmpty::New));
        Ok(())
    }

    pub(super) fn move_member(&mut self, member: usize) -> Checked {
        self.with(|site, world| {
            site.kill(world, member);
            site.change_address(world, member);
        });
        self.announce_address(member)?;
        self.start(member);
        Ok(())
    }

    /// Replaces a member whose host has lost its link. The link returns once the others use the new address.
    pub(super) fn replace_host(&mut self, member: usize) -> Checked {
        let old = self.with(|site, world| site.abandon_host(world, member));
        self.run(SECOND_MS)?;
        self.announce_address(member)?;
        self.with(|site, world| site.start(world, member, IfEmpty::Lost));
        let is_known = |site: &Site, world: &World| {
            site.members().into_iter().all(|other| {
                let machine = site.machine(world, other);
                let is_cached = matches!(machine.dns.records.get(&member), Some(Record::Stale { until, .. }) if *until + 5 * MS > world.now);
                let is_outdated = |addresses: &[_]| addresses.get(member) == Some(&world.nodes[old].addr);
                match &machine.process {
                    _ if is_cached => false,
                    Process::Asleep(driver) => !is_outdated(driver.member_addresses()),
                    // It may have looked the name up before the change.
                    Process::Starting(_) => other == member,
                    _ => true,
                }
            })
        };
        if self.wait_until(2 * DNS_LAG_MS_MAX, is_known)? {
            self.log(format_args!("the link of host {old}, the former r{member}, returns"));
            self.with(|_, world| world.nodes[old].is_unplugged = false);
        }
        Ok(())
    }

    /// A member with a host name needs only DNS, on the hosts whose cluster.toml has that name.
    fn announce_address(&mut self, member: usize) -> Checked {
        if self.with(|site, world| world.profile.has_names.then(|| site.update_config_files(world))).is_some()
        {
            return Ok(());
        }
        self.add_taken_index(member)?;
        self.log_address(member, Membership::move_to)
    }

    /// Mistakes the move of a voter for the addition of a learner.
    fn add_taken_index(&mut self, member: usize) -> Checked {
        let is_voter = |site: &mut Site, world: &mut World| site.voters(world).contains(&member);
        let address = self.with(|_, world| world.config.replicas[member]);
        if !self.with(|site, world| steers(world) && is_voter(site, world)) {
            return Ok(());
        }
        self.count(Case::AddedTakenIndex);
        match self.command(TIMEOUT_MS, |group| group.add_learner(member, address))? {
            // After a fork, the group that has responded may never have had this member.
            Some(_) if self.with(|site, world| is_voter(site, world) && !site.oracle.may_fork) => {
                Err(Violation::new("C24", member, "is moved by the addition of a learner"))
            }
            _ => Ok(()),
        }
    }

    fn log_address(
        &mut self,
        member: usize,
        request: fn(&mut Membership, usize, SocketAddr) -> Result<Change, MembershipError>,
    ) -> Checked {
        let address = self.with(|_, world| world.config.replicas[member]);
        if !self.change(|group| request(group, member, address))? {
            self.with(Site::update_config_files);
        }
        Ok(())
    }

    pub(super) fn remove_member(&mut self, member: usize) -> Checked {
        self.log(format_args!("forget r{member}"));
        if self.change(|group| group.forget(member))? {
            self.with(|site, world| {
                site.kill(world, member);
                site.seats[member].is_retired = true;
            });
        }
        Ok(())
    }

    /// Restarts members together from older copies of their volumes. Relaxes the oracle to the guarantees
    /// that the manual gives for such a restore.
    pub(super) fn restore(&mut self, volumes: Vec<(usize, Volume)>) -> Checked {
        let restored: Vec<usize> = volumes.iter().map(|(member, _)| *member).collect();
        self.with(|site, world| {
            for (member, volume) in volumes {
                site.kill(world, member);
                world.nodes[site.seats[member].host].mount(volume);
            }
        });
        let pause = DELAY_MS_MAX + self.rng.u64(1..150);
        self.run(pause)?;
        restored.iter().for_each(|member| self.start(*member));
        let (could_fork, faults) = self.with(|site, world| {
            let faults =
                (world.set_network_faults(Odds::NEVER), std::mem::take(&mut world.kills_in_recovery));
            (std::mem::replace(&mut site.oracle.may_fork, true), faults)
        });
        self.wait_until(START_MS, |site, world| {
            restored.iter().all(|member| site.replica(world, *member).is_some())
        })?;
        self.with(|site, world| {
            let is_detectable = site.is_restore_detectable(world, &restored);
            let running = site.seats.iter().filter(|seat| world.nodes[seat.host].replica().is_some());
            let known = running
                .flat_map(|seat| seat.applied.iter().chain(&world.nodes[seat.host].volume.known_committed));
            site.oracle.keep_only(&known.copied().collect());
            site.oracle.may_fork = could_fork || !is_detectable;
            site.outcomes.valid_since = world.now;
            trace!(world, "> restored {restored:?}; detectable: {is_detectable}");
        });
        self.run(HANDSHAKE_MS)?;
        self.with(|_, world| (_, world.kills_in_recovery) = (world.set_network_faults(faults.0), faults.1));
        Ok(())
    }

    /// Mounts the volumes that were missing at startup. A volume counts as outdated only if its replica has
    /// voted or acknowledged while running without it.
    pub(super) fn mount_volumes(&mut self) -> Checked {
        let mut outdated = Vec::new();
        self.with(|site, world| {
            for member in site.members() {
                let Some(volume) = site.seats[member].unmounted.take() else { continue };
                trace!(world, "> mount the volume of r{member}");
                site.kill(world, member);
                let machine = &mut world.nodes[site.seats[member].host];
                if machine.volume.has_promised {
                    outdated.push((member, volume));
                } else {
                    machine.mount(volume);
                    site.start(world, member, IfEmpty::Wrong);
                }
            }
        });
        if outdated.is_empty() { Ok(()) } else { self.restore(outdated) }
    }

    /// Runs `recover` on a member's host, and interrupts it `timeout_ms` after its plan. With `without_missing`,
    /// it proceeds without the members that do not respond.
    pub(super) fn recover(
        &mut self,
        member: usize,
        without_missing: bool,
        timeout_ms: u64,
    ) -> Result<Option<RecoveryError>, Violation> {
        // The manual requires that the members which take no part cannot serve.
        self.with(|site, world| site.switch_off_strays(world, Stray::Replaced));
        let mut group = self.connect(member, timeout_ms);
        let planned = group
            .collect_logs()
            .and_then(|mut coordinator| Ok((coordinator.plan(without_missing)?, coordinator)));
        self.run(0)?;
        self.log(format_args!(
            "recover, without missing: {without_missing}: {:?}",
            planned.as_ref().map(|(plan, _)| plan)
        ));
        let Ok((Some(recovery), mut coordinator)) = planned else { return Ok(planned.err()) };
        self.with(|site, world| site.on_recovery(world, &coordinator, &recovery, without_missing))?;
        let resumed = group.resume_group(&mut coordinator);
        self.log(format_args!("recover ends: {resumed:?}"));
        self.run(0).map(|()| None)
    }

    /// Waits until these members follow one leader, and have applied a new write.
    pub(super) fn await_service(&self, members: &[usize], ms: u64) -> Result<bool, Violation> {
        let since = self.now();
        self.wait_until(ms, |site, world| {
            let first = &site.seats[members[0]].applied;
            first.last() > Some(&since)
                && members.iter().all(|member| {
                    site.replica(world, *member).is_some_and(|replica| replica.has_quorum())
                        && site.seats[*member].applied == *first
                })
        })
    }

    /// Ends all faults, and follows the advice in the log messages until all members are healthy (C18).
    pub(super) fn repair(&mut self) -> Checked {
        self.log(format_args!("repair"));
        self.with(|site, world| {
            site.heal(world);
            site.is_writing = true;
            for seat in &site.seats {
                world.nodes[seat.host].dns.records.clear();
                world.nodes[seat.host].dns.fails_until = 0;
                world.nodes[seat.host].volume.files.set_read_only(false);
                *crate::util::lock(&world.nodes[seat.host].defect) = None;
            }
        });
        self.mount_volumes()?;
        self.members().into_iter().for_each(|member| self.start(member));
        for step in 0..REPAIR_STEPS_MAX {
            let members = self.members();
            let is_healthy = self.await_service(&members, TIMEOUT_MS - SECOND_MS)? || {
                self.with(|site, _| site.serving_leaders.clear());
                self.await_service(&members, SECOND_MS)?
            };
            if is_healthy {
                self.with(|site, _| {
                    if std::mem::take(&mut site.oracle.may_fork) {
                        site.oracle.keep_only(&site.seats[members[0]].applied.iter().copied().collect());
                    }
                });
                return Ok(());
            }
            if step > 0 {
                self.with(|site, world| site.check_no_split_brain(world))?;
            }
            self.follow_advice()?;
        }
        Err(Violation::new(
            "C18",
            0,
            format!("following the messages does not repair the group: {}", self.describe()),
        ))
    }

    /// Returns the role, view and commit number of each member.
    pub(super) fn describe(&self) -> String {
        self.with(|site, world| {
            let describe =
                |member| site.replica(world, member).map(|it| (it.role(), it.view().0, it.commit().0));
            format!("{:?}", (0..site.seats.len()).map(describe).collect::<Vec<_>>())
        })
    }

    fn follow_advice(&mut self) -> Checked {
        if self.with(Site::follow_advice) {
            return Ok(());
        }
        let first = self.members()[0];
        let error = self.recover(first, false, TIMEOUT_MS)?;
        if matches!(error, Some(RecoveryError::Missing(_) | RecoveryError::AllEmpty)) {
            return self.recover(first, true, TIMEOUT_MS).map(drop);
        }
        self.with(|site, world| match error {
            Some(RecoveryError::UnlistedMembers(_) | RecoveryError::Unauthorized) => {
                _ = site.update_config_files(world)
            }
            Some(RecoveryError::NoQuorum(missing)) => {
                missing.iter().for_each(|member| site.replace(world, member.index()))
            }
            Some(RecoveryError::Conflict(member)) => site.replace(world, member.index()),
            _ => {}
        });
        Ok(())
    }
}

impl Site {
    fn is_restore_detectable(&self, world: &World, restored: &[usize]) -> bool {
        let cluster = |member| Some(self.replica(world, member)?.identity().cluster_id).filter(|id| *id != 0);
        let can_detect = |this: usize, other: usize| {
            self.reaches(world, this, other)
                && self.reaches(world, other, this)
                && self.seats[other].unmounted.is_none()
                && cluster(this).zip(cluster(other)).is_none_or(|(this, other)| this == other)
        };
        restored.iter().all(|this| self.members().iter().all(|other| can_detect(*this, *other)))
    }

    /// Relaxes the oracle to what the output of `recover` promises.
    fn on_recovery(
        &mut self,
        world: &mut World,
        coordinator: &Coordinator,
        recovery: &Recovery,
        without_missing: bool,
    ) -> Checked {
        if self.allowed < Allowed::Operator {
            return Err(Violation::new("C21", 0, "the group needs an operator"));
        }
        if !recovery.fenced.is_empty()
            || self.seats.iter().any(|seat| !world.nodes[seat.host].volume.has_promised)
        {
            self.oracle.synced.clear();
        }
        // `without_missing` skips the check for an outdated cluster.toml, so unlisted members may form a second group.
        self.oracle.may_fork |= without_missing && recovery.logs.len() < self.seats.len();
        let participants = coordinator.responders().difference(recovery.fenced);
        let held = self.stored_writes(world, participants.iter().map(|member| member.index()));
        let origin = UNIX_EPOCH + Duration::from_millis(Clock::Virtual(Default::default()).unix_ms());
        let has_conflict = self
            .seats
            .iter()
            .any(|seat| seat.has_logged("conflicting histories") || seat.has_logged("different cluster ID"));
        let complete = recovery
            .complete_until
            .filter(|_| !has_conflict)
            .and_then(|time| time.duration_since(origin).ok());
        self.oracle.on_recovery(world.now, complete.unwrap_or_default().as_nanos() as u64, &held);
        for (member, seat) in self.seats.iter().enumerate() {
            let (volume, takes_part) =
                (&mut world.nodes[seat.host].volume, participants.contains(id(member)));
            volume.has_promised |= takes_part;
            // A power loss can remove applied writes from a log, so require only those that a participant still holds.
            volume.known_committed.retain(|write| held.contains(write) || !takes_part);
            // The manual requires the operator to ensure that the absent members cannot form a quorum of their own.
            self.oracle.may_fork |= seat.voters.iter().any(|voters| voters.is_quorum(recovery.fenced));
        }
        Ok(())
    }

    /// Takes the most urgent action that a log message recommends. Returns false if that is `recover`.
    fn follow_advice(&mut self, world: &mut World) -> bool {
        let members = self.members();
        let is_advised = |text: &str| members.iter().any(|member| self.seats[*member].has_logged(text));
        let (needs_config_update, needs_recovery) =
            (is_advised(UPDATE_CONFIG) || is_advised("cluster.toml"), is_advised(RECOVER));
        let lost = (0..self.seats.len()).find(|member| {
            !members.contains(member) && is_advised(&format!("replica {member} does not respond"))
        });
        let foreign =
            members.iter().copied().find(|member| self.seats[*member].has_logged("different cluster ID"));
        let is_down =
            |member: &usize| self.machine(world, *member).is_dead() || self.seats[*member].error.is_some();
        let down: Vec<_> = members.iter().copied().filter(is_down).collect();
        let is_probing = |member: &usize| {
            let machine = self.machine(world, *member);
            matches!(machine.process, Process::Starting(_)) && !machine.volume.has_state()
        };
        let probing = members.iter().copied().find(is_probing);
        if needs_config_update && self.update_config_files(world) {
            return true;
        }
        for &member in &down {
            let error = self.seats[member].error.take().unwrap_or_default();
            self.kill(world, member);
            if error.contains("removed from the group") {
                self.seats[member].is_retired = true;
            } else if error.contains("replacement") || error.contains("replace this member") {
                self.replace(world, member);
            } else {
                self.start(world, member, IfEmpty::Wrong);
            }
        }
        if !down.is_empty() || needs_recovery {
            return !down.is_empty();
        }
        if let Some(member) = probing {
            // Its bootstrap probe is waiting for members that are permanently gone. Start it as a replacement.
            self.kill(world, member);
            self.start_with(world, member, IfEmpty::Lost, false);
        } else if let Some(member) = foreign.or(lost) {
            self.replace(world, member);
        }
        true
    }
}
