//! Runs the production storage over simulated files: its calls take time and can be interrupted, and events do
//! the work of its background threads.

use std::io::{Read, Take};
use std::os::fd::BorrowedFd;

use electrode::types::OpNumber;

use super::effect::{die, effect, pass_time};
use super::fault_profile::MS;
use super::machine::{Background, SlowDisk};
use super::volume::Confirmed;
use super::world::{Shared, SimEvent, World, lock};
use crate::core::snapshot::Staging;
use crate::core::stored_batches::StoredBatches;
use crate::storage::disk::LogSpace;
use crate::storage::files::Fault;
use crate::storage::{Completion, Durability, Request, Save, Status, Storage, StorageError};

/// A save syncs the log, a file and its directory.
const SYNCS_PER_SAVE: usize = 3;

impl World {
    /// Schedules the completion of the background work that the storage has now.
    pub(super) fn schedule_background(&mut self, node: usize) {
        let Some(stepper) = &self.nodes[node].stepper else { return };
        let ((has_writes, has_housekeeping), now) = (stepper.has_work(), self.now);
        let queued = stepper.queued();
        let has_writer = self.profile.durability == Durability::Disk;
        let due = [
            (Background::Write, (has_writes && has_writer).then_some(now)),
            (Background::Sync, stepper.sync_due_in().map(|left| now + left.as_nanos() as u64)),
            (Background::Housekeeping, has_housekeeping.then_some(now)),
        ];
        for (work, due_at) in due {
            let scheduled = &mut self.nodes[node].background_due[work as usize];
            let Some(due_at) = due_at.filter(|at| scheduled.is_none_or(|earlier| *at < earlier)) else {
                continue;
            };
            *scheduled = Some(due_at);
            if work == Background::Write {
                self.nodes[node].syncing_commands = queued;
            }
            let encode_ns = if work == Background::Housekeeping { self.profile.encode_ns_max } else { 0 };
            let (end, start) = (self.draw_sync_end(node, due_at, 1, encode_ns), self.nodes[node].starts);
            self.schedule(end, SimEvent::Background { node, start, work, due_at });
        }
    }

    /// Makes the disks of one host or of all slow, uneven or quick again, or stalls them.
    pub(super) fn change_disks(&mut self, node: usize) {
        let ns = self.rng.u64(MS..100 * MS) >> self.rng.u8(..4);
        let disk = match self.rng.u8(..6) {
            0 => SlowDisk { delay_ns: (ns / 4, ns / 4), stalled_until: 0 },
            1 => SlowDisk { delay_ns: (0, ns / 4), stalled_until: 0 },
            2 | 3 => SlowDisk { delay_ns: (0, 0), stalled_until: self.now + ns },
            _ => SlowDisk::default(),
        };
        let hosts = if disk == SlowDisk::default() || self.rng.u8(..4) == 0 {
            0..self.nodes.len()
        } else {
            node..node + 1
        };
        trace!(self, "the disks of {hosts:?} are now {disk:?}");
        self.nodes[hosts].iter_mut().for_each(|machine| machine.disk = disk);
    }

    /// Draws the end of `syncs` consecutive syncs, and of other work that takes up to `work_ns`.
    fn draw_sync_end(&mut self, node: usize, start: u64, syncs: usize, work_ns: u64) -> u64 {
        let SlowDisk { delay_ns: (least, most), stalled_until } = self.nodes[node].disk;
        let delay_ns: u64 =
            (0..syncs).map(|_| if least < most { self.rng.u64(least..=most) } else { least }).sum();
        (start + delay_ns + self.rng.u64(1..=self.profile.fsync_ns_max + work_ns)).max(stalled_until)
    }

    /// Completes the work that was due at `due_at`, unless other work has superseded it.
    pub(super) fn run_background(&mut self, node: usize, work: Background, due_at: u64) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let is_current = machine.background_due[work as usize].take_if(|at| *at == due_at).is_some();
        let Some(stepper) = machine.stepper.as_ref().filter(|_| is_current) else { return };
        machine.volume.files.set_full(now < machine.full_until);
        match work {
            Background::Write => stepper.write_until(machine.syncing_commands),
            Background::Sync => stepper.sync_if_due(),
            Background::Housekeeping => _ = stepper.run_housekeeping(),
        }
        self.schedule_background(node);
        self.wake(node, now);
    }
}

/// Makes a call that writes files. The process may die before, during or after it. If it `blocks`, time passes meanwhile.
pub(super) fn write_files<T>(
    shared: &Shared,
    node: usize,
    (label, blocks): (&'static str, bool),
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
        if blocks {
            pass_time(shared, node, max_ns);
        }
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
    /// The save that is running, and when it ends.
    pub save: Option<(Save, u64)>,
}

impl Confirmed {
    fn add(&mut self, save: Save) {
        match save {
            Save::Views { view, last_normal_view } => self.views = Some((view, last_normal_view)),
            Save::Member(peer, storage_id) => {
                let ids = &mut self.peer_storage_ids;
                ids.resize(ids.len().max(peer.index() + 1), 0);
                ids[peer.index()] = storage_id;
            }
            Save::Meta(meta) => self.meta = *meta,
            Save::Log { keep, snapshot, entries, .. } => {
                let end: OpNumber =
                    entries.last().map(|entry| entry.last).max(snapshot.map(|(op, _)| op)).unwrap_or(keep);
                (self.durable, self.ack_limit) = (end, self.ack_limit.map(|_| end));
            }
        }
    }
}

impl WatchedStorage {
    fn write(&mut self, save: Save, blocks: bool) -> Result<(), StorageError> {
        let label = match save {
            Save::Views { .. } => "saving the state",
            Save::Member(..) => "saving a peer's storage ID",
            Save::Meta(_) => "saving the identity",
            Save::Log { .. } => "installing a log",
        };
        if let Save::Member(_, 0) = save {
            // This save forgets a peer, which a crash before its end may already have done.
            lock(&self.shared).nodes[self.node].volume.confirmed.add(save.clone());
        }
        write_files(&self.shared, self.node, (label, blocks), || self.inner.save(save.clone()))?;
        lock(&self.shared).nodes[self.node].volume.confirmed.add(save);
        effect(&self.shared, self.node, "the end of a write");
        Ok(())
    }
}

impl Storage for WatchedStorage {
    fn submit(&mut self, request: Request) -> Result<(), StorageError> {
        let (shared, node) = (&self.shared, self.node);
        match request {
            Request::Save(Save::Log { .. }) if lock(shared).memory_only() => {}
            Request::Save(save) => {
                let mut world = lock(shared);
                let now = world.now;
                let end = world.draw_sync_end(node, now, SYNCS_PER_SAVE, 0);
                (self.save, world.nodes[node].save_ends_at) = (Some((save, end)), Some(end));
                return Ok(());
            }
            Request::Append(_) => effect(shared, node, "appending"),
            Request::SyncPolicy(_) => effect(shared, node, "changing the sync policy"),
            Request::Snapshot(ref snapshot) => {
                effect(shared, node, "storing a snapshot");
                // Record the commit now, because the process may die after writing the snapshot but before announcing the commit.
                lock(shared).check_commit(node, snapshot.op());
            }
            Request::History(..) | Request::SpaceLow(_) => {}
        }
        access_files(shared, node, || self.inner.submit(request))
    }

    fn start_writing(&mut self) {
        self.inner.start_writing();
        lock(&self.shared).schedule_background(self.node);
    }

    fn poll(&mut self) -> Result<Status, StorageError> {
        let status = access_files(&self.shared, self.node, || self.inner.poll())?;
        let machine = &mut lock(&self.shared).nodes[self.node];
        machine.volume.confirmed.durable = status.durable;
        machine.volume.confirmed.ack_limit =
            status.sync.filter(|sync| sync.is_power_safe).map(|sync| sync.synced);
        Ok(status)
    }

    fn next_completion(&mut self) -> Option<Completion> {
        let mut world = lock(&self.shared);
        let due = self.save.take_if(|(_, end)| world.now >= *end);
        world.nodes[self.node].save_ends_at = self.save.as_ref().map(|(_, end)| *end);
        drop(world);
        match due {
            Some((save, _)) => Some(Completion::Saved(self.write(save, false))),
            None => self.inner.next_completion(),
        }
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn save(&mut self, save: Save) -> Result<(), StorageError> {
        self.write(save, true)
    }

    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        self.inner.open_snapshot()
    }

    fn stored_batches(&self) -> StoredBatches {
        self.inner.stored_batches()
    }

    fn log_space(&self) -> Option<LogSpace> {
        self.inner.log_space()
    }

    fn snapshot_staging(&self) -> Staging {
        self.inner.snapshot_staging()
    }

    fn end(&mut self) {
        effect(&self.shared, self.node, "closing the log");
        self.inner.end();
    }
}
