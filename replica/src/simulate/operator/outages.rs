//! The power cuts and stops of a `process` group, each with the recovery that it may need (C21).

use super::site::{Allowed, Site};
use super::{Operator, SECOND_MS};
use crate::core::LogState;
use crate::simulate::fault_profile::MS;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};

/// How long a group may take to resume without an operator.
const RESUME_MS: u64 = 30 * SECOND_MS;

#[derive(Copy, Clone, Debug)]
enum Outage {
    OneAfterAnother,
    /// Nobody writes, but clients may read.
    WhileIdle,
    AllFollowers,
    /// Some learners keep their power, but return only after the voters have resumed.
    UnderLoad,
    /// One follower loses power under load, while another stays away after a kill or a clean stop.
    WithoutOneFollower,
    /// The load begins while syncs are slow, so that members are switching to early acks, or a client's last write is lost.
    AsLoadBegins,
    /// All voters stop cleanly.
    CleanStop,
    /// Power cuts in quick succession, mixed with restarts, pauses of the load, membership changes and lost disks.
    Random,
}

impl Site {
    fn has_torn_log(&self, world: &World, members: &[usize]) -> bool {
        let mut replicas = members.iter().filter_map(|member| self.replica(world, *member));
        replicas.any(|replica| replica.log_report().state == LogState::Uncertain)
    }
}

impl Operator {
    pub(super) fn run_outages(&mut self) -> Checked {
        use Outage::*;
        let auto_recovers = self.rng.bool();
        self.with(|site, world| {
            site.members().into_iter().for_each(|member| site.kill(world, member));
            world.config.auto_recover = auto_recovers;
            world.profile.away_ns_max = world.profile.away_ns_max.max(20 * MS);
            site.update_config_files(world);
        });
        self.repair()?;
        self.with(|site, _| site.reset_callers());
        for _ in 0..self.rng.usize(2..6) {
            let outages = [
                OneAfterAnother,
                WhileIdle,
                AllFollowers,
                UnderLoad,
                UnderLoad,
                WithoutOneFollower,
                CleanStop,
                Random,
                Random,
            ];
            let outage = outages[self.rng.usize(..outages.len())];
            let (sync_every_ms, is_reading) = (self.rng.bool().then(|| self.rng.u64(7..90)), self.rng.bool());
            self.with(|site, _| (site.sync_every_ms, site.is_reading) = (sync_every_ms, is_reading));
            self.run_up_to(2 * SECOND_MS)?;
            let allowed = match outage {
                UnderLoad if auto_recovers => Allowed::Automatic,
                UnderLoad | Random => Allowed::Operator,
                _ => Allowed::Nothing,
            };
            self.log(format_args!("outage: {outage:?}"));
            self.survive(outage, allowed)?;
        }
        self.repair()?;
        self.log(format_args!("outage: {AsLoadBegins:?}"));
        self.survive(AsLoadBegins, Allowed::Operator)?;
        self.repair()
    }

    fn survive(&mut self, outage: Outage, allowed: Allowed) -> Checked {
        let voters = self.with(|site, world| {
            site.allowed = allowed;
            site.voters(world)
        });
        let absent = self.cause(outage, &voters)?;
        let kills = self.rng.u32(..3);
        self.with(|_, world| world.kills_in_recovery = kills);
        for member in self.shuffled_members().into_iter().filter(|member| !absent.contains(member)) {
            self.run_up_to(SECOND_MS)?;
            self.start(member);
        }
        self.with(|site, _| site.is_writing = true);
        if allowed < Allowed::Operator {
            let present: Vec<_> = voters.iter().copied().filter(|voter| !absent.contains(voter)).collect();
            let resumed = self.resume_unattended(&present);
            // A member whose tail is torn waits for the absent voters (D10).
            if present == voters || !self.with(|site, world| site.has_torn_log(world, &present)) {
                resumed?;
            }
            absent.into_iter().for_each(|member| self.start(member));
            self.resume_unattended(&voters)?;
        }
        // A learner that holds ops which the recovery gave up keeps exiting until somebody attends to it.
        if allowed == Allowed::Operator || self.rng.u8(..3) == 0 {
            self.repair()?;
        }
        if self.with(|site, _| site.is_client_finished) {
            self.run(3 * SECOND_MS)?;
            self.with(|site, _| site.is_client_finished = false);
        }
        // The next outage must find a healthy group.
        self.with(|_, world| {
            world.kills_in_recovery = 0;
            world.nodes.iter_mut().for_each(|machine| machine.kill_countdown = None);
        });
        self.resume_unattended(&self.with(|site, world| site.voters(world)))
    }

    fn resume_unattended(&self, members: &[usize]) -> Checked {
        match self.await_service(members, RESUME_MS)? {
            true => Ok(()),
            false => Err(Violation::new(
                "C21",
                0,
                format!("the group does not resume unattended: {}", self.describe()),
            )),
        }
    }

    /// Returns the members that stay away until the others have resumed.
    fn cause(&mut self, outage: Outage, voters: &[usize]) -> Result<Vec<usize>, Violation> {
        let (mut members, mut absent) = (self.shuffled_members(), Vec::new());
        let leader = self.with(|site, world| site.leader(world));
        let is_follower = |member: &usize| leader.is_some_and(|leader| leader != *member);
        match outage {
            Outage::Random => {
                (0..self.rng.usize(4..24)).try_for_each(|_| self.random_fault())?;
                members.clear();
            }
            Outage::OneAfterAnother => {
                // The only voter has no earlier failure to react to.
                if voters.len() == 1 {
                    self.pause_writes()?;
                }
                for member in members.drain(..) {
                    self.with(|site, world| site.cut_power(world, member));
                    self.run(SECOND_MS)?;
                }
            }
            Outage::WhileIdle => self.pause_writes()?,
            Outage::AllFollowers => members.retain(is_follower),
            Outage::UnderLoad => {
                // The worst moment is just after a client's sync has completed.
                let (synced, interval) = self.with(|site, _| (site.oracle.synced.len(), site.sync_every_ms));
                self.wait_until(interval.unwrap_or(0), |site, _| site.oracle.synced.len() > synced)?;
                // Or just after a client's last write, so that only its sync can tell it about the loss.
                if self.with(|site, _| site.allowed == Allowed::Operator)
                    && interval.is_some()
                    && self.rng.bool()
                {
                    self.wait_until(SECOND_MS, |site, _| site.client.caller.has_unsynced_writes())?;
                    self.with(|site, _| site.is_client_finished = true);
                }
                absent =
                    members.extract_if(.., |member| !voters.contains(member) && self.rng.bool()).collect();
                self.with(|site, world| absent.iter().for_each(|learner| site.kill(world, *learner)));
            }
            Outage::WithoutOneFollower => {
                members.retain(|member| is_follower(member) && voters.contains(member) && voters.len() >= 3);
                absent.extend(members.pop());
                members.truncate(1);
                if self.rng.bool() {
                    self.stop(&absent)?;
                }
                self.with(|site, world| absent.iter().for_each(|member| site.kill(world, *member)));
                self.run(3 * SECOND_MS)?;
            }
            Outage::AsLoadBegins => {
                self.pause_writes()?;
                let set_sync_delay = |world: &mut World, ms| {
                    world.nodes.iter_mut().for_each(|machine| machine.disk.delay_ns = (ms * MS, ms * MS));
                };
                self.with(|site, world| {
                    set_sync_delay(world, 15);
                    (site.is_writing, site.sync_every_ms) = (true, Some(SECOND_MS / 2));
                });
                let load_ms = self.rng.u64(..2 * SECOND_MS);
                self.run(load_ms)?;
                self.with(|site, world| {
                    set_sync_delay(world, 0);
                    site.is_client_finished = true;
                });
            }
            Outage::CleanStop => {
                self.stop(voters)?;
                members.clear();
            }
        }
        self.with(|site, world| members.into_iter().for_each(|member| site.cut_power(world, member)));
        Ok(absent)
    }

    fn pause_writes(&self) -> Checked {
        self.with(|site, _| site.is_writing = false);
        self.run(3 * SECOND_MS)
    }

    fn random_fault(&mut self) -> Checked {
        let members = self.shuffled_members();
        let (member, is_voter, choice) = (members[0], self.rng.bool(), self.rng.u8(..16));
        let may_lose_disk = self.with(|site: &mut Site, world| {
            site.seats.len() > 2 && site.seats.iter().all(|seat| world.nodes[seat.host].volume.has_promised)
        });
        match choice {
            0..3 => self.with(|site, world| site.cut_power(world, member)),
            3 => {
                self.with(|site, world| members.into_iter().for_each(|member| site.cut_power(world, member)))
            }
            4 => self.with(|site, world| site.kill(world, member)),
            5 => self.start(member),
            6..10 => members.into_iter().for_each(|member| self.start(member)),
            10 => self.with(|site, _| site.is_writing = !site.is_writing),
            11 if may_lose_disk => self.with(|site, world| site.replace(world, member)),
            _ => {
                self.log(format_args!("start to set the vote of r{member} to {is_voter}"));
                let timeout_ms = self.rng.u64(..60);
                return self
                    .command(
                        timeout_ms,
                        |group| if is_voter { group.promote(member) } else { group.demote(member) },
                    )
                    .map(drop);
            }
        }
        self.run_up_to(SECOND_MS)
    }
}
