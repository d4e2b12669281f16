//! The power cuts of a `process` group, each with the recovery that it may need (C21).

use std::collections::BTreeSet;

use super::host::id;
use super::site::Site;
use crate::simulate::fault_profile::MS;
use crate::simulate::{Checked, Violation};
use crate::storage::IfEmpty;

/// A second, on timers that run ten times as fast.
const SECOND_MS: u64 = 100;

/// The strongest kind of recovery that may give up writes.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allowed {
    Nothing,
    Automatic,
    Operator,
}

#[derive(Copy, Clone, Debug)]
enum Outage {
    OneAfterAnother,
    WhileIdle,
    AllFollowers,
    UnderLoad,
    /// Power cuts in quick succession, mixed with restarts, pauses of the load, membership changes and lost disks.
    Random,
}

impl Site {
    pub fn run_outages(&mut self) -> Checked {
        use Outage::*;
        self.update_config_files();
        let (auto_recovers, sync_ms) = (self.rng.bool(), self.rng.u8(..7));
        for member in self.members() {
            let host = &mut self.hosts[member];
            (host.auto_recovers, host.sync_ms) = (auto_recovers, sync_ms);
            host.kill();
        }
        self.repair()?;
        self.oracle.reset_client();
        for _ in 0..self.rng.usize(2..6) {
            let outage = self
                .rng
                .choice([OneAfterAnother, WhileIdle, AllFollowers, UnderLoad, Random, Random])
                .expect("there are some");
            self.sync_every_ms = self.rng.bool().then(|| self.rng.u64(7..90));
            self.run_up_to(2 * SECOND_MS)?;
            trace!(self, "> outage: {outage:?}");
            self.allowed = match outage {
                UnderLoad if auto_recovers => Allowed::Automatic,
                UnderLoad | Random => Allowed::Operator,
                _ => Allowed::Nothing,
            };
            self.cause(outage)?;
            for member in self.shuffled_members() {
                self.run_up_to(SECOND_MS)?;
                self.start(member, IfEmpty::Wrong);
            }
            self.repair()?;
        }
        Ok(())
    }

    fn cause(&mut self, outage: Outage) -> Checked {
        let mut members = self.shuffled_members();
        match outage {
            Outage::Random => return (0..self.rng.usize(4..24)).try_for_each(|_| self.random_fault()),
            Outage::OneAfterAnother => {
                // The only voter has no earlier failure to react to.
                let voters = self.hosts[members[0]].voters.map_or(0, |voters| voters.size());
                self.is_writing = voters > 1;
                self.run(if self.is_writing { 0 } else { 2 * SECOND_MS })?;
                return members.into_iter().try_for_each(|member| {
                    self.cut_power(member);
                    self.run(SECOND_MS)
                });
            }
            Outage::WhileIdle => {
                self.is_writing = false;
                self.run(2 * SECOND_MS)?;
            }
            Outage::AllFollowers => {
                let view = |member: &usize| {
                    self.hosts[*member].replica().filter(|it| it.is_leading()).map(|it| it.view())
                };
                let leader = members.iter().copied().max_by_key(view).filter(|member| view(member).is_some());
                members.retain(|member| leader.is_some_and(|leader| leader != *member));
            }
            Outage::UnderLoad => {
                // The worst moment is just after a client's sync has completed.
                let synced = self.oracle.synced.len();
                for _ in 0..self.sync_every_ms.unwrap_or(0) {
                    self.run((self.oracle.synced.len() == synced).into())?;
                }
            }
        }
        members.into_iter().for_each(|member| self.cut_power(member));
        Ok(())
    }

    fn random_fault(&mut self) -> Checked {
        let members = self.shuffled_members();
        let (member, is_voter) = (members[0], self.rng.bool());
        match self.rng.u8(..16) {
            0..3 => self.cut_power(member),
            3 => members.into_iter().for_each(|member| self.cut_power(member)),
            4 => self.hosts[member].kill(),
            5 => self.start(member, IfEmpty::Wrong),
            6..10 => members.into_iter().for_each(|member| self.start(member, IfEmpty::Wrong)),
            10 => self.is_writing = !self.is_writing,
            11 if self.hosts.len() > 2 && self.hosts.iter().all(|host| host.volume.has_promised) => {
                self.replace(member)
            }
            _ => {
                trace!(self, "> start to set the vote of r{member} to {is_voter}");
                for _ in 0..self.rng.u8(..40) {
                    for host in &mut self.hosts {
                        host.driver().map(|driver| driver.change_vote(id(member), is_voter, false));
                        host.wake_at = 0;
                    }
                    self.run(1)?;
                }
                return Ok(());
            }
        }
        self.run_up_to(SECOND_MS)
    }

    /// Checks that an automatic recovery is justified, and then requires only the writes that a voter still holds.
    pub fn on_auto_recovery(&mut self, coordinator: usize) -> Checked {
        let logs = self.hosts.iter().filter_map(|host| Some(host.replica()?.log_report()));
        let voters = logs.max_by_key(|log| log.position()).expect("the coordinator runs").voters.voters();
        let hosts = || voters.iter().map(|voter| &self.hosts[voter.index()]);
        // A disk can be lost after its member has responded to the coordinator, which waits for up to a leader timeout.
        let responded_at = self.now - 2 * self.config.timeouts.leader_timeout_ms * MS;
        if self.allowed < Allowed::Automatic
            || hosts().any(|host| !host.volume.has_promised && host.started_at < responded_at)
        {
            return Err(Violation::new(
                "C21",
                coordinator,
                "starts an automatic recovery that is not allowed".to_owned(),
            ));
        }
        let held: BTreeSet<_> = hosts().flat_map(|host| host.stored_writes()).collect();
        self.oracle.on_recovery(self.now, 0, &held);
        self.hosts
            .iter_mut()
            .for_each(|host| host.volume.known_committed.retain(|write| held.contains(write)));
        Ok(())
    }

    fn cut_power(&mut self, member: usize) {
        trace!(self, "> r{member} loses power");
        self.hosts[member].kill();
        self.hosts[member].volume.files.lose_power(&mut self.rng);
    }

    fn shuffled_members(&mut self) -> Vec<usize> {
        let mut members = self.members();
        self.rng.shuffle(&mut members);
        members
    }

    /// Runs for a random time, which is often much shorter than `ms`.
    fn run_up_to(&mut self, ms: u64) -> Checked {
        let ms = self.rng.u64(..ms) >> self.rng.u8(..3).pow(2);
        self.run(ms)
    }
}
