//! Scheduled faults: partitions, pauses, crashes, lost or restored disks, and replayed traffic.

use super::fault_profile::{MS, US};
use super::machine::{Machine, RestartMode, VolumeBackup};
use super::volume::{Confirmed, Volume};
use super::world::{Fault, SimEvent, World};
use crate::config::Durability;
use crate::core::Voters;
use crate::storage::IfEmpty;
use electrode::types::ReplicaId;

/// The time within which the group must converge after the faults end (C10).
const SETTLE_NS: u64 = 4_000 * MS;
/// Requests that each client makes after the faults.
const LAST_REQUESTS: u32 = 10;

impl World {
    /// Schedules the first fault of each kind, and the end of all faults.
    pub(super) fn schedule_faults(&mut self) {
        for fault in Fault::ALL {
            self.schedule_fault(fault);
        }
        // `faults_ns` is the duration of fault injection.
        let end = self.profile.faults_ns;
        self.schedule(end, SimEvent::EndFaults);
        self.schedule(end + SETTLE_NS, SimEvent::Deadline);
    }

    fn schedule_fault(&mut self, fault: Fault) {
        let mean_interval = match fault {
            Fault::Partition => self.profile.partition_every_ns,
            Fault::Clog => self.profile.clog_every_ns,
            Fault::Kill => self.profile.kill_every_ns,
            Fault::PowerLoss => self.profile.power_loss_every_ns,
            Fault::Pause => self.profile.stop_every_ns,
            Fault::HostLoss => self.profile.gone_every_ns,
            Fault::Playback => self.profile.playback_every_ns,
            Fault::Shutdown => self.profile.leave_every_ns,
            Fault::Restore => self.profile.restore_every_ns,
            Fault::DiskFull => self.profile.full_every_ns,
            Fault::VoterChange => self.profile.vote_every_ns,
            Fault::SlowDisk => self.profile.slow_disk_every_ns,
        };
        if mean_interval > 0 {
            let at = self.draw_time(mean_interval);
            self.schedule(at, SimEvent::Fault(fault));
        }
    }

    pub(super) fn inject_fault(&mut self, fault: Fault) {
        // Replays continue after the other faults end, because C10 must hold despite them.
        if self.faults_ended && fault != Fault::Playback {
            return;
        }
        self.schedule_fault(fault);
        if self.idle_until().is_some() {
            return;
        }
        let members = self.profile.members;
        let node = self.rng.usize(0..members);
        let now = self.now;
        match fault {
            Fault::Partition => self.partition(node),
            // The link holds back its frames for a while, and then delivers them together.
            Fault::Clog => {
                let to = self.rng.usize(0..members);
                self.links[node][to].clogged_until = now + self.rng.u64(MS..40 * MS);
            }
            Fault::Pause if self.may_halt(node) && self.rng.bool() => {
                let until = now + self.rng.u64(MS..80 * MS);
                trace!(self, "r{node} and its clocks are halted until {:.3} ms", until as f64 / 1e6);
                let clock = &mut self.nodes[node].clock;
                clock.halt(now, until);
                clock.loses_frames = self.rng.bool();
            }
            Fault::Pause => {
                let until = now + self.rng.u64(MS..40 * MS);
                trace!(self, "r{node} is paused until {:.3} ms", until as f64 / 1e6);
                self.nodes[node].paused_until = until;
            }
            Fault::Kill | Fault::DiskFull | Fault::Shutdown | Fault::HostLoss if !self.may_crash(node) => {}
            Fault::Kill => self.nodes[node].kill_countdown = Some(self.rng.u32(0..60)),
            Fault::PowerLoss
                if node == 0 && self.profile.durability == Durability::Disk && self.rng.bool() =>
            {
                (0..members).for_each(|node| self.cut_power(node));
            }
            Fault::PowerLoss => {
                let loses_data = self.profile.durability == Durability::Process;
                if self.may_crash(node) && (!loses_data || self.may_lose_data(node)) {
                    self.cut_power(node);
                }
            }
            Fault::SlowDisk => self.change_disks(node),
            Fault::Playback => self.replay_random_link(node),
            Fault::VoterChange => self.toggle_voter(node),
            Fault::Restore => self.back_up_or_restore(node),
            Fault::DiskFull => {
                // A replica with its log on disk exits at the next write.
                let until = now + self.rng.u64(MS..100 * MS);
                trace!(self, "the disk of r{node} is full until {:.3} ms", until as f64 / 1e6);
                self.nodes[node].full_until = until;
            }
            Fault::Shutdown => {
                trace!(self, "r{node} shuts down");
                self.request_stop(node);
            }
            Fault::HostLoss => {
                if self.may_lose_permanently(node) {
                    self.lose_permanently(node);
                }
            }
        }
    }

    /// Returns whether the clocks of `node` may stand still. A lease (L12) and a TTL in true time (C14) rely on them.
    fn may_halt(&self, node: usize) -> bool {
        self.profile.halts_hosts && !self.profile.uses_leases(node) && !self.profile.expiry
    }

    /// Backs up a disk, or restarts the replica from an existing backup. Rollback detection is guaranteed
    /// only if all other members have seen a later incarnation than the backup's (D7).
    fn back_up_or_restore(&mut self, node: usize) {
        // A learner's rollback is detected only when it is promoted. It would then recover regardless of how
        // many others are down.
        if node >= self.profile.voters() && self.profile.vote_every_ns > 0 {
            return;
        }
        let machine = &self.nodes[node];
        let (id, latest) = (ReplicaId(node as u8), machine.volume.confirmed.incarnation);
        let Some(backup) = &machine.backup else {
            // Sometimes simulate a lost disk instead (D9).
            let (volume, if_empty) = match machine.starts % 4 {
                3 => (Volume::default(), IfEmpty::Lost),
                _ => (machine.volume.snapshot(), machine.if_empty),
            };
            trace!(self, "a backup is made of the disk of r{node}");
            self.nodes[node].backup =
                (latest > 0).then_some(VolumeBackup { volume, if_empty, is_due: false });
            return;
        };
        let others =
            self.nodes.iter().enumerate().filter(|(other, _)| *other != node).map(|(_, machine)| machine);
        let all_know_incarnation = others
            .filter(|m| m.restart == RestartMode::Normal)
            .all(|m| m.volume.confirmed.meta.peer_incarnation(id) == latest);
        if backup.volume.confirmed.incarnation < latest
            && all_know_incarnation
            && machine.restart == RestartMode::Normal
            && self.may_lose_data(node)
            && self.may_crash(node)
            && !self.revives_old_quorum(node, backup)
        {
            trace!(self, "r{node} will start from the backup");
            let machine = &mut self.nodes[node];
            machine.backup.iter_mut().for_each(|backup| backup.is_due = true);
            machine.kill_countdown = Some(self.rng.u32(0..60));
        }
    }

    /// Returns whether, after restoring `backup`, a quorum of the voters that it lists would have outdated
    /// data. That quorum could then proceed without any member detecting the rollback (D7).
    fn revives_old_quorum(&self, node: usize, backup: &VolumeBackup) -> bool {
        let meta = &backup.volume.confirmed.meta;
        let old = meta.voters().unwrap_or_else(|| Voters::initial(self.profile.voters()));
        let is_rolled_back = |id: &ReplicaId| {
            id.index() == node
                || self.nodes[id.index()].is_restore_due()
                || self.nodes[id.index()].is_restored
                || !self.checker.is_intact(id.index())
        };
        backup.volume.has_state()
            && !meta.needs_recovery()
            && old.count(old.voters().iter().filter(is_rolled_back)) >= old.quorum()
    }

    /// Returns whether `node` may lose data. Only a minority may have lost data or be gone at a time.
    fn may_lose_data(&self, node: usize) -> bool {
        self.is_minority(node, |other| self.has_lost_data(other))
    }

    /// Returns whether a member has lost data, or is about to.
    pub(super) fn has_lost_data(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        let loses_disk =
            machine.is_restore_due() || machine.is_restored || machine.restart != RestartMode::Normal;
        loses_disk || machine.lost_power || !self.checker.is_intact(node)
    }

    /// Returns whether `node` may be lost permanently. That is allowed only after the bootstrap, which needs all members.
    fn may_lose_permanently(&self, node: usize) -> bool {
        // A learner can join the first view before the voters have met each other. A voter that is lost cannot tell
        // the others that the view has started.
        let has_bootstrapped =
            self.nodes[..self.profile.voters()].iter().enumerate().any(|(other, machine)| {
                other != node
                    && machine.restart == RestartMode::Normal
                    && machine.volume.confirmed.views.is_some()
            });
        has_bootstrapped && self.nodes[node].restart == RestartMode::Normal && self.may_lose_data(node)
    }

    /// Loses the host, wipes its data directory, or replaces that with one from an earlier bootstrap.
    fn lose_permanently(&mut self, node: usize) {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let remaining: Vec<_> = others
            .map(|(_, machine)| machine)
            .filter(|machine| machine.restart == RestartMode::Normal)
            .collect();
        // A member that never saw the old storage ID cannot distinguish a wipe from a first start (D6).
        let all_know_storage_id = remaining.iter().all(|m| {
            m.volume.confirmed.peer_storage_ids.get(node).is_some_and(|storage_id| *storage_id != 0)
        });
        // A member without a cluster ID could be rejected by the old cluster (D8).
        let has_cluster_id = |confirmed: &Confirmed| confirmed.meta.cluster_id() != 0;
        let all_have_cluster_ids = remaining.iter().all(|m| {
            has_cluster_id(&m.volume.confirmed)
                && m.backup.iter().all(|backup| has_cluster_id(&backup.volume.confirmed))
        });
        // A quorum of wiped initial voters could bootstrap again, if configured not to wait for the others.
        let initial_voters = self.profile.voters();
        let is_wiped =
            |machine: &&Machine| !matches!(machine.restart, RestartMode::Normal | RestartMode::Never);
        let wiped_count = self.nodes[..initial_voters].iter().filter(is_wiped).count();
        let is_minority = node >= initial_voters || 2 * (wiped_count + 1) < initial_voters;
        // A majority of all members from another cluster would rightly stop the others (D8).
        let is_outvoted = 2 * (self.nodes.iter().filter(is_wiped).count() + 1) <= self.profile.members;
        let mode = match self.rng.u8(0..4) {
            _ if !is_minority => RestartMode::Never,
            0 | 1 if all_know_storage_id => RestartMode::Wiped { replaced: false },
            2 if all_have_cluster_ids && is_outvoted => RestartMode::OldCluster { replaced: false },
            _ => RestartMode::Never,
        };
        trace!(self, "r{node} will be lost: {mode:?}");
        self.nodes[node].restart = mode;
        self.nodes[node].kill_countdown = Some(self.rng.u32(0..60));
    }

    /// Cuts one link, isolates one host, or splits the group, in one or both directions.
    fn partition(&mut self, node: usize) {
        let members = self.profile.members;
        let until = self.now + self.rng.u64(MS..60 * MS);
        let (outbound, inbound) = [(true, false), (false, true), (true, true)][self.rng.usize(0..3)];
        let (side, others) = match self.rng.u8(0..3) {
            0 => (1 << node, 1 << self.rng.usize(0..members)),
            1 => (1 << node, u32::MAX),
            _ => (1 << node | self.rng.u32(..), u32::MAX),
        };
        let all = u32::MAX >> (32 - members);
        trace!(self, "cut: {:05b} from {:05b}, out {outbound}, back {inbound}", side & all, others & all);
        let is_in = |set: u32, node: usize| set >> node & 1 == 1;
        for from in (0..members).filter(|from| is_in(side, *from)) {
            for to in (0..members).filter(|to| is_in(others, *to) && !is_in(side, *to)) {
                for (from, to) in
                    [(from, to)].into_iter().filter(|_| outbound).chain(inbound.then_some((to, from)))
                {
                    self.links[from][to].blocked = true;
                    self.schedule(until, SimEvent::Heal { from, to });
                }
            }
        }
    }

    /// Returns whether the durability mode guarantees that the group survives a crash of `node`. In `memory`
    /// mode, only a minority may be down or recovering at a time. In the other modes, all processes may
    /// crash.
    fn may_crash(&self, node: usize) -> bool {
        let lost = |other: usize| {
            let machine = &self.nodes[other];
            machine.is_down_or_dying()
                || machine.restart != RestartMode::Normal
                || !self.checker.is_intact(other)
        };
        !self.memory_only() || self.is_minority(node, lost)
    }

    pub(super) fn memory_only(&self) -> bool {
        self.profile.durability == Durability::Memory
    }

    /// Ends the faults: heals all links and resumes all remaining hosts.
    pub(super) fn end_faults(&mut self) {
        let now = self.now;
        trace!(self, "--- the faults are over");
        self.faults_ended = true;
        self.profile.disable_faults();
        self.links.iter_mut().flatten().for_each(|link| (link.blocked, link.clogged_until) = (false, 0));
        for node in 0..self.nodes.len() {
            let machine = &mut self.nodes[node];
            machine.paused_until = 0;
            machine.full_until = 0;
            machine.disk = Default::default();
            if machine.kill_countdown.is_some_and(|remaining| remaining > 0)
                && machine.restart == RestartMode::Normal
            {
                machine.kill_countdown = None;
            }
            self.wake(node, now);
        }
        self.clients.finish(LAST_REQUESTS);
        for client in 0..self.clients.len() {
            self.schedule(now + US, SimEvent::ClientTimer { client });
        }
    }

    pub(super) fn on_deadline(&mut self) {
        let stuck = self.check_converged().err().unwrap_or_default();
        let violation = super::check::Violation::new("C10", 0, format!("not settled in time: {stuck}"));
        self.report(Err(violation));
    }
}
