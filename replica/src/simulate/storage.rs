//! Runs the production storage over simulated files: its calls take time and can be interrupted, and events do
//! the work of its background threads.

use std::collections::VecDeque;
use std::io::{Read, Take};
use std::os::fd::BorrowedFd;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use super::effect::{die, effect, pass_time};
use super::machine::Background;
use super::volume::Confirmed;
use super::world::{Shared, SimEvent, World, lock};
use crate::core::snapshot::{Snapshot, Staging};
use crate::core::stored_batches::StoredBatches;
use crate::core::{ReplicaMeta, log::LogEntry};
use crate::storage::disk::{LogSpace, SHORT_WRITE_TIME_MAX};
use crate::storage::files::Fault;
use crate::storage::{
    Durability, HistoryRecord, Progress, ShortWrite, Storage, StorageError, SyncPolicy, SyncStatus,
};

impl World {
    /// Schedules the completion of the background work that the storage has now.
    pub(super) fn schedule_background(&mut self, node: usize) {
        let Some(stepper) = &self.nodes[node].stepper else { return };
        let ((has_writes, has_housekeeping), now) = (stepper.has_work(), self.now);
        let has_writer = self.profile.durability == Durability::Disk;
        let due = [
            (Background::Write, (has_writes && has_writer).then_some(now)),
            (Background::Sync, stepper.sync_due_in().map(|left| now + left.as_nanos() as u64)),
            (Background::Housekeeping, has_housekeeping.then_some(now)),
        ];
        for (work, due_at) in due {
            let machine = &mut self.nodes[node];
            let scheduled = &mut machine.background_due[work as usize];
            let Some(due_at) = due_at.filter(|at| scheduled.is_none_or(|earlier| *at < earlier)) else {
                continue;
            };
            *scheduled = Some(due_at);
            let encode_ns = if work == Background::Housekeeping { self.profile.encode_ns_max } else { 0 };
            let duration = machine.sync_delay_ns + self.rng.u64(1..=self.profile.fsync_ns_max + encode_ns);
            let start = machine.starts;
            // The run loop does a short write itself, unless reads or slow calls make it leave that to the storage's
            // thread. Half of the processes do.
            let is_short =
                work == Background::Write && u128::from(duration) <= SHORT_WRITE_TIME_MAX.as_nanos();
            if is_short && (start as usize + node).is_multiple_of(2) && self.scenario.is_none() {
                machine.syncing_until = due_at + duration;
            }
            self.schedule(due_at + duration, SimEvent::Background { node, start, work, due_at });
        }
    }

    /// Completes the work that was due at `due_at`, unless other work has superseded it.
    pub(super) fn run_background(&mut self, node: usize, work: Background, due_at: u64) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let is_current = machine.background_due[work as usize].take_if(|at| *at == due_at).is_some();
        let Some(stepper) = machine.stepper.as_ref().filter(|_| is_current) else { return };
        machine.volume.files.set_full(now < machine.full_until);
        match work {
            Background::Write => _ = stepper.write(),
            Background::Sync => stepper.sync_if_due(),
            Background::Housekeeping => _ = stepper.run_housekeeping(),
        }
        self.schedule_background(node);
        self.wake(node, now);
    }
}

/// Makes a call that writes files. The process may die before, during or after it.
pub(super) fn write_files<T>(
    shared: &Shared,
    node: usize,
    label: &'static str,
    write: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let mut world = lock(shared);
    let may_tear = world.profile.gone_every_ns == 0 && world.profile.restore_every_ns == 0;
    let dies_during_call = world.nodes[node].kill_countdown == Some(0) && may_tear && world.rng.bool();
    let max_ns = world.profile.fsync_ns_max;
    if dies_during_call {
        let (operations, files) = (world.rng.u64(..40) >> world.rng.u8(..4), &world.nodes[node].volume.files);
        files.fault_at(files.operations() + operations, Fault::Stops);
        drop(world);
    } else {
        drop(world);
        effect(shared, node, label);
        pass_time(shared, node, max_ns);
    }
    let written = access_files(shared, node, write);
    if dies_during_call {
        die(shared, node, label);
    }
    written
}

/// Makes a call that may use files, but takes no time.
fn access_files<T>(
    shared: &Shared,
    node: usize,
    call: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let files = {
        let world = lock(shared);
        let machine = &world.nodes[node];
        machine.volume.files.set_full(world.now < machine.full_until);
        machine.volume.files.clone()
    };
    let result = call();
    if result.is_err() && files.has_stopped() {
        die(shared, node, "a write");
    }
    result
}

/// The storage of one process. It records what the production storage confirms.
pub(super) struct WatchedStorage {
    pub shared: Shared,
    pub node: usize,
    pub inner: Box<dyn Storage>,
    /// The durable ops of a slow disk, each with the time from which the process sees it.
    pub completions: VecDeque<(u64, OpNumber)>,
}

impl WatchedStorage {
    fn write(
        &mut self,
        label: &'static str,
        write: impl FnOnce(&mut dyn Storage) -> Result<(), StorageError>,
        confirm: impl FnOnce(&mut Confirmed),
    ) -> Result<(), StorageError> {
        write_files(&self.shared, self.node, label, || write(&mut *self.inner))?;
        confirm(&mut lock(&self.shared).nodes[self.node].volume.confirmed);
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

    /// Returns the last op whose completion has reached the process.
    fn delay_completion(&mut self, durable: OpNumber) -> OpNumber {
        let mut world = lock(&self.shared);
        let (now, delay_ns) = (world.now, world.nodes[self.node].completion_delay_ns);
        if self.completions.back().is_none_or(|(_, op)| *op != durable) {
            self.completions.push_back((now + delay_ns, durable));
        }
        while let Some(&(at, _)) = self.completions.get(1) {
            if at > now && delay_ns > 0 {
                world.wake(self.node, at);
                break;
            }
            self.completions.pop_front();
        }
        self.completions[0].1
    }

    fn confirm_progress(&self, progress: Option<Progress>) {
        let mut world = lock(&self.shared);
        let confirmed = &mut world.nodes[self.node].volume.confirmed;
        confirmed.durable = progress.map_or(confirmed.durable, |progress| progress.durable);
        confirmed.ack_limit =
            self.inner.sync_status().filter(|status| status.is_power_safe).map(|status| status.synced);
    }
}

// A default would silently replace a part of the production storage.
#[deny(clippy::missing_trait_methods)]
impl Storage for WatchedStorage {
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        self.delay_save();
        self.write(
            "saving the state",
            |storage| storage.save_state(view, last_normal_view),
            |confirmed| confirmed.views = Some((view, last_normal_view)),
        )?;
        lock(&self.shared).nodes[self.node].is_saving = false;
        Ok(())
    }

    fn save_member(&mut self, peer: ReplicaId, storage_id: u32) -> Result<(), StorageError> {
        let confirm = |Confirmed { peer_storage_ids: ids, .. }: &mut Confirmed| {
            ids.resize(ids.len().max(peer.index() + 1), 0);
            ids[peer.index()] = storage_id;
        };
        self.write("saving a peer's storage ID", |storage| storage.save_member(peer, storage_id), confirm)
    }

    fn save_meta(&mut self, meta: &ReplicaMeta) -> Result<(), StorageError> {
        self.write(
            "saving the identity",
            |storage| storage.save_meta(meta),
            |confirmed| confirmed.meta = meta.clone(),
        )
    }

    fn save_history(&mut self, record: &HistoryRecord, sync: bool) {
        self.inner.save_history(record, sync);
    }

    /// `World::schedule_background` models short writes, because they must take virtual time.
    fn short_write(&self) -> Option<ShortWrite> {
        None
    }

    fn log_syncs(&self) -> u64 {
        self.inner.log_syncs()
    }

    fn enqueue(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "appending");
        access_files(&self.shared, self.node, || self.inner.enqueue(entry))
    }

    fn start_writing(&mut self) {
        self.inner.start_writing();
        lock(&self.shared).schedule_background(self.node);
    }

    fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        self.completions.clear();
        if lock(&self.shared).memory_only() {
            return self.inner.install(view, keep, snapshot, entries);
        }
        let end =
            entries.last().map(|entry| entry.last).max(snapshot.as_ref().map(|(op, _)| *op)).unwrap_or(keep);
        let confirm = |confirmed: &mut Confirmed| {
            (confirmed.durable, confirmed.ack_limit) = (end, confirmed.ack_limit.map(|_| end));
        };
        self.write("installing a log", |storage| storage.install(view, keep, snapshot, entries), confirm)
    }

    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        self.inner.open_snapshot()
    }

    fn stored_batches(&self) -> StoredBatches {
        self.inner.stored_batches()
    }

    fn snapshot_staging(&self) -> Staging {
        self.inner.snapshot_staging()
    }

    fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "storing a snapshot");
        // Record the commit now, because the process may die after writing the snapshot but before announcing the commit.
        lock(&self.shared).check_commit(self.node, snapshot.op());
        self.inner.write_snapshot(snapshot)
    }

    fn snapshot_failure(&mut self) -> Option<String> {
        self.inner.snapshot_failure()
    }

    fn take_snapshot_overflow(&mut self) -> bool {
        self.inner.take_snapshot_overflow()
    }

    fn has_obsolete_files(&self) -> bool {
        self.inner.has_obsolete_files()
    }

    fn log_space(&self) -> Option<LogSpace> {
        self.inner.log_space()
    }

    fn set_space_low(&mut self, is_low: bool) {
        self.inner.set_space_low(is_low);
    }

    fn snapshot_bytes(&self) -> u64 {
        self.inner.snapshot_bytes()
    }

    fn is_snapshot_premature(&self) -> bool {
        self.inner.is_snapshot_premature()
    }

    fn poll(&mut self) -> Result<Progress, StorageError> {
        let progress = access_files(&self.shared, self.node, || self.inner.poll())?;
        self.confirm_progress(Some(progress));
        Ok(Progress { durable: self.delay_completion(progress.durable), ..progress })
    }

    fn set_sync_policy(&mut self, policy: SyncPolicy) -> Result<(), StorageError> {
        effect(&self.shared, self.node, "changing the sync policy");
        access_files(&self.shared, self.node, || self.inner.set_sync_policy(policy))?;
        self.confirm_progress(None);
        Ok(())
    }

    fn sync_status(&self) -> Option<SyncStatus> {
        self.inner.sync_status()
    }

    fn end(&mut self) {
        effect(&self.shared, self.node, "closing the log");
        self.inner.end();
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
