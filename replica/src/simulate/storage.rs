//! A simulated replica's storage: syncs that take time, full disks, and damage after a power loss.

use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use electrode::model::Kernel;
use electrode::types::{OpNumber, ReplicaId, View};

use super::disk::{Disk, PendingSnapshot};
use super::effect::{effect, pass_time};
use super::kernel_path::read_pinned_log;
use super::machine::Process;
use super::world::{Shared, SimEvent, World, lock};
use crate::core::identity::Coordinator;
use crate::core::{LogState, ReplicaMeta, log::LogEntry, plant::PlantedBug, snapshot::Snapshot};
use crate::storage::{Durability, HistoryRecord, Progress, Storage, StorageError, SyncPolicy, SyncStatus};
use crate::wire::recovery::{Datagram, RecoveryRequest};

impl World {
    /// Damages the end of the log after a power loss in `disk` mode. Usually this is a torn write. Replica 1
    /// may have a faulty disk, which can also lose a synced batch.
    pub(super) fn damage_tail(&mut self, node: usize) {
        // Skip this in runs with lost (`gone_every_ns`) or restored data directories, because the combination
        // would need an operator.
        let may_damage =
            !self.faults_ended && self.profile.gone_every_ns == 0 && self.profile.restore_every_ns == 0;
        let has_bad_disk = node == 1 && self.has_bad_disk();
        let disk = &mut self.nodes[node].disk;
        if !std::mem::take(&mut disk.lost_power) || disk.state.is_none() || !may_damage {
            return;
        }
        match self.rng.u8(..4) {
            0 => return,
            1 | 2 if has_bad_disk && disk.log.len() > 1 => disk.tear(),
            _ => disk.identity.degrade_log(LogState::Uncertain),
        }
        let end = disk.end();
        trace!(self, "the log of r{node} is torn after op {end}");
    }

    /// Returns whether replica 1 may lose synced data. That requires a run without membership changes, lost hosts or restores.
    pub(super) fn has_bad_disk(&self) -> bool {
        let profile = &self.profile;
        profile.durability == Durability::Disk
            && profile.voters() >= 3
            && [profile.vote_every_ns, profile.gone_every_ns, profile.restore_every_ns] == [0; 3]
    }

    /// Runs `recover` if the group awaits the operator after the faults, but only if a disk really lost synced data.
    /// The checkers still require every committed op to survive.
    pub(super) fn recover_if_asked(&mut self) {
        if !self.faults_ended
            || !self.nodes.iter().any(|machine| machine.awaits_operator && machine.disk.has_lost_synced_data)
        {
            return;
        }
        let mut coordinator = Coordinator::new(self.nodes.len(), self.now);
        for is_planned in [false, true] {
            for (member, machine) in (0..).map(ReplicaId).zip(&mut self.nodes) {
                let Process::Asleep(driver) = &mut machine.process else { return };
                let request =
                    RecoveryRequest::parse(&coordinator.request(member)).expect("it is well-formed");
                coordinator.on_response(&driver.replica_mut().on_recovery_request(request, true).encode());
                machine.awaits_operator &= !is_planned;
            }
            if !is_planned {
                let plan = coordinator.plan(false);
                trace!(self, "the operator recovers the group: {plan:?}");
            }
        }
    }

    /// In `process` mode, appends the entries of the kernel's log, which is pinned so that it outlives the
    /// process. After a power loss, marks the log as incomplete instead.
    pub(super) fn take_kernel_log(&mut self, node: usize, kernel: &Kernel) {
        let Self { nodes, rng, bugs, .. } = self;
        let machine = &mut nodes[node];
        let (disk, lost_power) = (&mut machine.disk, std::mem::take(&mut machine.lost_power));
        let Some((_, last_normal_view)) = disk.state else { return };
        let entries = if let Some(synced) = disk.ack_limit().filter(|_| lost_power) {
            disk.durable = synced;
            disk.crash(rng);
            Some(Vec::new())
        } else if lost_power {
            if rng.bool() {
                // Some files are unreadable, so storage discards all of them.
                disk.snapshot = None;
                disk.log.clear();
            }
            disk.log.truncate(rng.usize(0..=disk.log.len()));
            None
        } else if bugs.has(PlantedBug::P14) {
            // Planted bug P14 ignores the pinned log.
            Some(Vec::new())
        } else {
            read_pinned_log(kernel, disk.end(), last_normal_view)
        };
        match entries {
            Some(entries) => disk.log.extend(entries),
            None => disk.identity.mark_log_incomplete(),
        }
        disk.durable = disk.end();
    }

    /// Completes a sync, and starts the next one if more data is queued.
    pub(super) fn on_synced(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        if let Some(op) = machine.disk.syncing.take() {
            machine.disk.durable = machine.disk.durable.max(op);
            if let Some(sync) = &mut machine.disk.background {
                (sync.synced, sync.flag) = (sync.synced.max(op), sync.next_flag);
            }
        }
        match machine.disk.pending_snapshot.take() {
            Some(PendingSnapshot::Encoded(op, bytes)) => machine.disk.put_snapshot(op, bytes),
            Some(PendingSnapshot::State(snapshot)) => {
                machine.disk.put_snapshot(snapshot.op(), snapshot.encode())
            }
            None => {}
        }
        self.begin_sync(node);
        let now = self.now;
        self.wake(node, now);
    }

    fn begin_sync(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        let is_due = disk.background.map_or(disk.end() > disk.durable, |sync| {
            !sync.has_settled(sync.flag) || sync.policy.delay.is_zero() && disk.end() > sync.synced
        });
        if disk.syncing.is_none() && (is_due || disk.pending_snapshot.is_some()) {
            disk.background.iter_mut().for_each(|sync| sync.next_flag = sync.policy.acks_after_sync);
            disk.syncing = Some(disk.end());
            let incarnation = self.nodes[node].incarnation;
            let at = self.now + self.nodes[node].sync_delay_ns + self.rng.u64(1..=self.profile.fsync_ns_max);
            self.schedule(at, SimEvent::Synced { node, incarnation });
        }
    }
}

/// The storage of one incarnation.
pub(super) struct SimStorage {
    pub shared: Shared,
    pub node: usize,
}

impl SimStorage {
    /// Writes synchronously. The process may die before or after the write.
    fn sync(&self, operation: &'static str, write: impl FnOnce(&mut Disk)) -> Result<(), StorageError> {
        effect(&self.shared, self.node, operation);
        let max_ns = lock(&self.shared).profile.fsync_ns_max;
        pass_time(&self.shared, self.node, max_ns);
        self.check_space(operation)?;
        write(&mut lock(&self.shared).nodes[self.node].disk);
        effect(&self.shared, self.node, "the end of a write");
        Ok(())
    }

    /// Models a slow save in `memory` mode as a temporarily full disk. Steps take no virtual time, but the
    /// replica does nothing else until its view is saved.
    fn delay_save(&self) {
        let mut world = lock(&self.shared);
        let (now, memory_only) = (world.now, world.memory_only());
        let machine = &mut world.nodes[self.node];
        if memory_only && machine.sync_delay_ns > 0 && !std::mem::replace(&mut machine.is_saving, true) {
            machine.full_until = now + machine.sync_delay_ns;
        }
    }

    fn check_space(&self, operation: &'static str) -> Result<(), StorageError> {
        let world = lock(&self.shared);
        if world.now >= world.nodes[self.node].full_until {
            return Ok(());
        }
        let source = Arc::new(std::io::ErrorKind::StorageFull.into());
        Err(StorageError::Io { what: operation, path: "disk".into(), source })
    }

    fn begin_snapshot(&self, snapshot: PendingSnapshot) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "storing a snapshot");
        self.check_space("storing a snapshot")?;
        let mut world = lock(&self.shared);
        // Record the commit now, because the process may die after writing the snapshot but before announcing the commit.
        world.check_commit(self.node, snapshot.op());
        world.nodes[self.node].disk.pending_snapshot = Some(snapshot);
        world.begin_sync(self.node);
        Ok(())
    }
}

impl Storage for SimStorage {
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        self.delay_save();
        self.sync("saving the state", |disk| {
            disk.sync_all();
            disk.state = Some((view, last_normal_view));
        })?;
        lock(&self.shared).nodes[self.node].is_saving = false;
        Ok(())
    }

    fn save_member(&mut self, peer: ReplicaId, storage_id: u32) -> Result<(), StorageError> {
        self.sync("saving a peer's storage ID", |disk| {
            disk.peer_storage_ids.resize(disk.peer_storage_ids.len().max(peer.index() + 1), 0);
            disk.peer_storage_ids[peer.index()] = storage_id;
        })
    }

    /// Saves the replica's metadata, except the commit history.
    fn save_past(&mut self, identity: &ReplicaMeta) -> Result<(), StorageError> {
        self.sync("saving the identity", |disk| {
            disk.identity.history = std::mem::replace(&mut disk.identity, identity.clone()).history
        })
    }

    fn save_history(&mut self, record: &HistoryRecord, _: bool) {
        *lock(&self.shared).nodes[self.node].disk.identity.history = record.history.clone();
    }

    fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "appending");
        self.check_space("appending")?;
        let mut world = lock(&self.shared);
        world.nodes[self.node].disk.log.push(entry.clone());
        if world.profile.durability == Durability::Disk || world.nodes[self.node].disk.background.is_some() {
            world.begin_sync(self.node);
        }
        Ok(())
    }

    /// Atomically replaces the log after op `keep`, and the snapshot if one is given.
    fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        let memory_only = lock(&self.shared).memory_only();
        if memory_only {
            return Ok(());
        }
        self.sync("installing a log", |disk| {
            disk.syncing = None;
            disk.log.retain(|entry| entry.last <= keep);
            if let Some((op, bytes)) = snapshot {
                disk.log.clear();
                disk.snapshot = Some((op, bytes));
            }
            disk.log.extend_from_slice(entries);
            if let Some((current, last_normal_view)) = &mut disk.state {
                (*current, *last_normal_view) = (view.max(*current), view.max(*last_normal_view));
            }
            disk.sync_all();
        })
    }

    fn snapshot(&mut self, op: OpNumber, bytes: Bytes) -> Result<(), StorageError> {
        self.begin_snapshot(PendingSnapshot::Encoded(op, bytes))
    }

    /// Covers both paths: the driver encodes the snapshot on even nodes, and storage does on odd ones.
    fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<Option<Box<Snapshot>>, StorageError> {
        if self.node.is_multiple_of(2) {
            return Ok(Some(snapshot));
        }
        self.begin_snapshot(PendingSnapshot::State(snapshot)).map(|()| None)
    }

    fn poll(&mut self) -> Result<Progress, StorageError> {
        let mut world = lock(&self.shared);
        let is_process_mode = world.profile.durability == Durability::Process;
        let disk = &mut world.nodes[self.node].disk;
        if is_process_mode {
            disk.durable = disk.end();
        }
        let snapshot = disk.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
        let durable =
            disk.background.filter(|sync| !sync.has_settled(false)).map_or(disk.durable, |sync| sync.synced);
        Ok(Progress { durable, snapshot })
    }

    fn set_sync_policy(&mut self, policy: SyncPolicy) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "changing the sync policy");
        let mut world = lock(&self.shared);
        world.nodes[self.node].disk.background.iter_mut().for_each(|sync| sync.policy = policy);
        world.begin_sync(self.node);
        Ok(())
    }

    fn sync_status(&self) -> Option<SyncStatus> {
        let sync = lock(&self.shared).nodes[self.node].disk.background?;
        let (acks_early, is_power_safe) = (sync.has_settled(false), sync.has_settled(true));
        Some(SyncStatus { synced: sync.synced, acks_early, is_power_safe, ..SyncStatus::default() })
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
