//! Planned stops, which must never cost the group its quorum (C23).

use std::time::Duration;

use super::hosts::DNS_LAG_MS_MAX;
use super::site::Site;
use super::{Operator, SECOND_MS};
use crate::node::{Admin, Health};
use crate::simulate::fault_profile::{MS, Odds};
use crate::simulate::{Checked, Violation};
use crate::storage::files::Files;

/// The longest pause in the service that a planned stop may cause. It allows for some elections.
const DOWNTIME_MS_MAX: u64 = 2 * SECOND_MS;
/// How long an orchestrator waits for one member.
const PATIENCE_MS: u64 = 4 * DNS_LAG_MS_MAX;
/// An idle node responds to a probe within this time.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(10);

impl Operator {
    pub(super) fn run_maintenance(&mut self) -> Checked {
        // The checks promise a quorum only if no further fault occurs.
        self.with(|site, world| (world.set_network_faults(Odds::NEVER), site.update_config_files(world)));
        for _ in 0..self.rng.usize(1..=3) {
            self.repair()?;
            if self.rng.u8(..3) == 0 {
                self.stop_if_safe()?
            } else {
                self.update_one_by_one()?
            }
            self.with(|site, _| site.downtime_ms_max = None);
        }
        self.repair()?;
        match self.rng.u8(..3) {
            0 => self.check_disk_use()?,
            1 => self.check_full_volumes()?,
            _ => self.check_slow_disks()?,
        }
        self.check_probe()?;
        self.check_read_only_voters()?;
        self.check_waiting_stop()?;
        self.check_status()?;
        self.check_long_lived_client()
    }

    /// A member that the quorum needs keeps waiting while another voter pauses, even if its wait is renewed.
    fn check_waiting_stop(&mut self) -> Checked {
        self.repair()?;
        let Some(mut voters) = self.voters_and_leader().filter(|voters| voters.len() > 2) else {
            return Ok(());
        };
        self.with(|site, _| site.is_writing = false);
        let mut needed = voters.split_off((voters.len() - 1) / 2);
        self.rng.shuffle(&mut needed);
        let (member, paused) = (needed[0], needed[1]);
        self.log(format_args!("kill {voters:?}; r{member} waits for its stop, and r{paused} pauses"));
        self.with(|site, world| voters.iter().for_each(|voter| site.kill(world, *voter)));
        let waits = || self.admin(member).map(|admin| admin.prepare_stop(|_| false).is_err());
        let has_waited = waits() == Some(true);
        self.with(|site, world| {
            world.nodes[site.seats[paused].host].paused_until = world.now + PATIENCE_MS * MS
        });
        if has_waited && waits() == Some(false) {
            return Err(Violation::new("C23", member, "stops waiting because another voter pauses"));
        }
        self.run(0)
    }

    pub(super) fn admin(&self, member: usize) -> Option<Admin> {
        self.with(|site, world| {
            world.wake(site.seats[member].host, world.now + MS);
            site.machine(world, member).admin.clone()
        })
    }

    /// From now on, the group must keep serving, unless it has so few voters that it needs every one.
    fn require_service(site: &mut Site, voters: usize) {
        site.downtime_ms_max = (voters >= 3).then_some(DOWNTIME_MS_MAX);
    }

    /// Damages the group, and stops a member if `/safe-to-stop` still allows that.
    fn stop_if_safe(&mut self) -> Checked {
        let voters = self.with(|site, world| site.voters(world).len());
        for _ in 0..self.rng.u8(..3) {
            let (members, kills) = (self.shuffled_members(), self.rng.u8(..3) == 0);
            let (member, other) = (members[0], members[members.len() - 1]);
            self.log(format_args!("kill r{member}, or cut it from r{other}: {kills}"));
            self.with(|site, world| match kills {
                true => site.kill(world, member),
                false => world.cut(site.seats[member].host, site.seats[other].host),
            });
        }
        self.run(3 * SECOND_MS)?;
        let members = self.shuffled_members();
        let (member, other) = (members[0], members[members.len() - 1]);
        if self.rng.bool() && other != member {
            self.log(format_args!("the directory of r{other} becomes read-only"));
            self.with(|site, world| site.machine(world, other).volume.files.set_read_only(true));
            self.run(SECOND_MS / 10)?;
        }
        let is_voter = self.with(|site, world| site.voters(world).contains(&member));
        let answer =
            self.admin(member).map(|admin| admin.probes.safe_to_stop(Duration::from_millis(SECOND_MS)));
        self.log(format_args!("safe to stop r{member}: {answer:?}"));
        if answer == Some(Ok(())) && is_voter {
            self.with(|site, _| Self::require_service(site, voters));
            self.stop(&[member])?;
        }
        self.run(3 * DOWNTIME_MS_MAX)
    }

    /// Makes the directories of as many followers read-only as the group can spare. The leader must then stay.
    /// The group is idle, because a write would soon stop those followers.
    fn check_read_only_voters(&mut self) -> Checked {
        self.with(|site, _| site.is_writing = false);
        self.run(3 * SECOND_MS)?;
        let Some(voters) = self.voters_and_leader() else { return Ok(()) };
        let (followers, leader) = (&voters[..(voters.len() - 1) / 2], voters[voters.len() - 1]);
        self.log(format_args!("the directories of {followers:?} become read-only"));
        self.with(|site, world| {
            followers.iter().for_each(|voter| site.machine(world, *voter).volume.files.set_read_only(true));
        });
        self.run(2 * SECOND_MS)?;
        let patience = Duration::from_millis(SECOND_MS);
        let answer = self.admin(leader).map(|admin| admin.probes.safe_to_stop(patience));
        // A restart ends the fault.
        let has_lasted = self.with(|site, world| {
            followers.iter().all(|voter| site.machine(world, *voter).volume.files.probe().failure.is_some())
        });
        if answer == Some(Ok(())) && has_lasted && !followers.is_empty() {
            return Err(Violation::new("C23", leader, "may stop although a needed voter cannot write"));
        }
        Ok(())
    }

    /// Restarts each member as Kubernetes does: it runs the pre-stop hook, gives the new process another address if
    /// there are host names, and waits until that process is ready.
    fn update_one_by_one(&mut self) -> Checked {
        self.with(|site, world| Self::require_service(site, site.voters(world).len()));
        for member in self.members().into_iter().rev() {
            let deadline = self.now() + PATIENCE_MS * MS;
            let keep_waiting = |_: &_| self.run(0).is_ok() && self.now() < deadline;
            let prepared = self.admin(member).map(|admin| admin.prepare_stop(keep_waiting));
            self.log(format_args!("the pre-stop hook of r{member} ends: {prepared:?}"));
            self.run(0)?;
            if prepared != Some(Ok(())) && self.with(|site, _| site.downtime_ms_max.is_some()) {
                return Err(Violation::new(
                    "C18",
                    member,
                    format!("it never becomes safe to stop: {prepared:?}"),
                ));
            }
            self.stop(&[member])?;
            self.with(|site, world| world.profile.has_names.then(|| site.change_address(world, member)));
            self.run_up_to(SECOND_MS)?;
            self.start(member);
            self.await_ready(member)?;
        }
        Ok(())
    }

    pub(super) fn health(&self, member: usize) -> Option<(Health, String)> {
        self.admin(member).map(|admin| admin.probes.health_with_reason(PROBE_TIMEOUT))
    }

    pub(super) fn await_ready(&mut self, member: usize) -> Checked {
        let deadline = self.now() + PATIENCE_MS * MS;
        loop {
            self.run(1)?;
            let health = self.health(member);
            match health {
                Some((Health::Ready(_), _)) => return Ok(()),
                _ if self.now() < deadline => {}
                _ => {
                    return Err(Violation::new("C18", member, format!("it never becomes ready: {health:?}")));
                }
            }
        }
    }
}
