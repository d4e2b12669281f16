//! Generates the incidents of a seed. It first grows the group, and then runs random series of faults and
//! operator actions, each followed by a repair.

use super::host::{RECOVER, Volume};
use super::site::Site;
use crate::simulate::Checked;
use crate::simulate::fault_profile::MS;
use crate::storage::files::Fault;
use crate::storage::{Durability, IfEmpty};

const MEMBERS_MAX: usize = 6;
const YEAR_MS: u64 = 365 * 86_400_000;

#[derive(Copy, Clone, Debug)]
enum Action {
    Kill,
    Restart,
    CrashInWrite,
    PowerLoss,
    VolumeFailure,
    /// The replica starts before its volume is mounted.
    LateVolume,
    Mount,
    Wipe,
    /// Backs up the volume of a stopped replica.
    CopyStopped,
    CopyRunning,
    Restore,
    Pause,
    Cut,
    Isolate,
    Heal,
    SetDate,
    Recover,
    Add,
    /// Promotes or demotes a member.
    ChangeVote,
    Move,
    /// Removes a member permanently.
    Forget,
}

/// An action is listed several times to make it more likely.
#[rustfmt::skip]
const ACTIONS: &[Action] = {
    use Action::*;
    &[
        Kill, Kill, Restart, Restart, CrashInWrite, PowerLoss, VolumeFailure, LateVolume, Mount, Wipe, Wipe, CopyStopped, CopyRunning,
        Restore, Restore, Restore, Pause, Cut, Cut, Isolate, Isolate, Isolate, Heal, SetDate, Recover, Add, ChangeVote, Move, Forget,
    ]
};

impl Site {
    pub fn run_incidents(&mut self) -> Checked {
        self.build_history()?;
        self.network.fault_percent = [0, 0, 1, 3][self.rng.usize(..4)];
        if self.config.durability == Durability::Process && self.rng.bool() {
            return self.run_outages();
        }
        // Each seed omits some actions, so that the others are combined more often.
        let mut actions = ACTIONS.to_vec();
        self.rng.shuffle(&mut actions);
        actions.truncate(self.rng.usize(4..=ACTIONS.len()));
        // An impatient operator runs `recover` without waiting for missing members.
        let is_impatient = self.rng.bool();
        for _ in 0..self.rng.usize(1..=3) {
            for _ in 0..self.rng.usize(2..10) {
                let (action, members) = (actions[self.rng.usize(..actions.len())], self.draw_members());
                self.act(action, &members)?;
                self.is_writing = self.rng.u8(..8) > 0;
                let pause = self.rng.u64(..300) >> self.rng.u8(..3).pow(2);
                self.run(pause)?;
                if let Some(admin_host) =
                    self.hosts.iter().position(|host| is_impatient && host.has_logged(RECOVER))
                {
                    self.recover(admin_host, true, 100)?;
                    self.run(pause)?;
                }
            }
            self.repair()?;
        }
        Ok(())
    }

    /// Grows the group, replaces members, and backs up their volumes along the way.
    fn build_history(&mut self) -> Checked {
        trace!(
            self,
            "{} initial voters, {}, --join: {}",
            self.hosts.len(),
            self.config.durability,
            self.uses_join
        );
        self.act(Action::SetDate, &self.members())?;
        self.members().into_iter().for_each(|member| self.start(member, IfEmpty::New));
        self.repair()?;
        let size = [2, 3, 3, 3, 4, 5][self.rng.usize(..6)];
        for member in self.hosts.len()..size {
            if self.rng.u8(..8) == 0 {
                self.act(Action::CopyRunning, &self.members())?;
            }
            self.add_learner()?;
            if self.rng.u8(..5) > 0 {
                self.set_voter(member, true)?;
            }
        }
        if self.rng.bool() {
            self.update_config_files();
        }
        self.repair()?;
        let replacements = self.rng.usize(usize::from(size <= self.config.voters())..3);
        for _ in 0..replacements {
            let member = self.rng.usize(..self.hosts.len());
            self.replace(member);
            self.repair()?;
        }
        for member in self.members() {
            if self.hosts[member].backup.is_none() {
                let action = if self.rng.bool() { Action::CopyRunning } else { Action::CopyStopped };
                self.act(action, &[member])?;
                self.repair()?;
            }
        }
        Ok(())
    }

    /// Picks the members that an action affects: usually one, sometimes several.
    fn draw_members(&mut self) -> Vec<usize> {
        let mut members = self.members();
        self.rng.shuffle(&mut members);
        members.truncate(if self.rng.u8(..5) < 3 { 1 } else { self.rng.usize(1..=members.len()) + 1 });
        members
    }

    fn act(&mut self, action: Action, members: &[usize]) -> Checked {
        let (first, coin_flip) = (members[0], self.rng.bool());
        trace!(self, "> {action:?} {members:?}");
        match action {
            Action::Mount => self.mount_volumes()?,
            Action::Restore => {
                let mut volumes = Vec::new();
                for &member in members {
                    let host = &mut self.hosts[member];
                    let Some((volume, file)) = host.backup.clone().filter(|_| host.unmounted.is_none())
                    else {
                        continue;
                    };
                    if coin_flip {
                        host.configured = file;
                    }
                    volumes.push((member, volume));
                }
                if !volumes.is_empty() {
                    self.restore(volumes)?;
                }
            }
            Action::Cut => {
                let other = self.rng.usize(..self.hosts.len());
                trace!(self, "> cut r{first} from r{other}");
                self.network.cut(first, other);
            }
            Action::Isolate => {
                self.network.heal(self.now);
                for other in (0..MEMBERS_MAX.max(self.hosts.len())).filter(|other| !members.contains(other)) {
                    members.iter().for_each(|member| self.network.cut(*member, other));
                }
            }
            Action::Heal => self.network.heal(self.now),
            Action::SetDate => {
                let epoch_ms =
                    self.rng.u64(if coin_flip { 0..130 * YEAR_MS } else { 56 * YEAR_MS..59 * YEAR_MS });
                members.iter().for_each(|member| self.hosts[*member].epoch_ms = epoch_ms);
            }
            Action::Recover => {
                let rounds = [1, 4, 100, 100][self.rng.usize(..4)];
                self.recover(first, coin_flip, rounds)?;
            }
            Action::Add if self.hosts.len() < MEMBERS_MAX => self.add_learner()?,
            Action::Add | Action::ChangeVote => self.set_voter(first, coin_flip)?,
            Action::Move => self.move_member(first)?,
            Action::Forget => self.remove_member(first)?,
            _ => members.iter().for_each(|member| self.act_on_host(action, *member)),
        }
        Ok(())
    }

    fn act_on_host(&mut self, action: Action, member: usize) {
        let (host, rng) = (&mut self.hosts[member], &mut self.rng);
        if !matches!(action, Action::Pause | Action::CrashInWrite | Action::CopyRunning) {
            host.kill();
        }
        let files = &host.volume.files;
        match action {
            Action::Kill => return,
            Action::Wipe => return self.replace(member),
            Action::Pause => host.paused_until = self.now + rng.u64(..250) * MS,
            Action::CrashInWrite => files.fault_at(files.operations() + rng.u64(..60), Fault::Stops),
            Action::PowerLoss => files.lose_power(rng),
            Action::VolumeFailure => files.remount(rng),
            Action::LateVolume if host.unmounted.is_none() => {
                host.unmounted = Some(std::mem::take(&mut host.volume))
            }
            Action::CopyStopped | Action::CopyRunning if host.volume.has_state() => {
                let files = files.fork();
                // The snapshot of a virtual machine's disk lacks the page cache.
                if !host.is_down() && rng.bool() {
                    files.lose_power(rng)
                } else {
                    files.kill()
                }
                host.backup = Some((Volume { files, ..host.volume.clone() }, host.configured.clone()));
            }
            _ => {}
        }
        // A normal restart, for which an empty data directory is an error.
        self.start(member, IfEmpty::Wrong);
    }
}
