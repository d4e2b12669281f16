//! What a power loss or a faulty disk does to a volume, and the recovery that the latter may need.

use electrode::types::ReplicaId;

use super::machine::Process;
use super::volume::Volume;
use super::world::World;
use crate::config::Durability;
use crate::core::identity::Coordinator;
use crate::storage::files::{Fault, Files};
use crate::storage::layout;
use crate::storage::{self, IfEmpty};
use crate::wire::recovery::{Datagram, RecoveryRequest};

impl World {
    pub(super) fn storage_settings(&self, node: usize) -> storage::Settings {
        storage::Settings {
            mode: self.config.durability,
            id: self.nodes[node].member,
            config_hash: self.config.config_hash(),
            if_empty: IfEmpty::Wrong,
            loss_window: storage::LOSS_WINDOW_DEFAULT,
            acks_after_sync: self.config.adaptive_sync,
        }
    }

    /// Cuts a host's power, which stops its process and its kernel programs at once, often in the middle of a write.
    pub(super) fn cut_power(&mut self, node: usize) {
        trace!(self, "r{node} loses power");
        // Together with a lost or restored directory, a torn record in `disk` mode would need an operator.
        let may_tear = self.profile.durability != Durability::Disk
            || self.profile.gone_every_ns == 0 && self.profile.restore_every_ns == 0;
        let machine = &mut self.nodes[node];
        if let Some(stepper) = machine.stepper.as_ref().filter(|_| may_tear) {
            let files = &machine.volume.files;
            files.fault_at(files.operations() + self.rng.u64(..6), Fault::Stops);
            stepper.write();
            stepper.sync_if_due();
            stepper.run_housekeeping();
        }
        machine.stop_programs();
        machine.lost_power = self.profile.durability == Durability::Process;
        self.kill(node);
        let volume = &mut self.nodes[node].volume;
        if may_tear || !volume.has_failed_write {
            volume.files.lose_power(&mut self.rng);
        }
        if node == 1 && self.has_bad_disk() && self.rng.bool() && self.tear_last_batch(node) {
            trace!(self, "the disk of r{node} loses a synced batch");
        }
    }

    /// Returns whether replica 1 may lose synced data. That requires a run without membership changes, lost hosts or restores.
    pub(super) fn has_bad_disk(&self) -> bool {
        let profile = &self.profile;
        profile.durability == Durability::Disk
            && !profile.has_operator
            && profile.voters() >= 3
            && [profile.vote_every_ns, profile.gone_every_ns, profile.restore_every_ns] == [0; 3]
    }

    /// Corrupts the last batch. The watermark shows that it was synced, so the storage can tell this from a torn
    /// write. Returns false, and changes nothing, unless the log ends with a batch that follows another.
    pub(super) fn corrupt_last_batch(&mut self, node: usize) -> bool {
        let (settings, files) = (self.storage_settings(node), &self.nodes[node].volume.files);
        let read_log = |files| Volume::open(&files, settings).map(|opened| opened.log).unwrap_or_default();
        let log = read_log(files.fork());
        let [earlier @ .., last] = &log[..] else { return false };
        let mut segments = files.list().unwrap_or_default();
        segments.retain(|name| name.starts_with(layout::SEGMENT_PREFIX) && !name.contains('.'));
        let corrupted = segments.iter().rev().find_map(|name| {
            let mut bytes = files.read(name).ok()?;
            let at = bytes.windows(last.payload.len()).rposition(|window| window == last.payload)?;
            bytes[at] ^= 1;
            Some((name, bytes))
        });
        let Some((name, bytes)) = corrupted else { return false };
        let damaged = files.fork();
        damaged.put(name, bytes);
        let loses_one_batch = !earlier.is_empty() && read_log(damaged.fork()) == earlier;
        if loses_one_batch {
            self.nodes[node].volume.files = damaged;
        }
        loses_one_batch
    }

    /// Like [`Self::corrupt_last_batch`], but the watermark is lost too, so the storage cannot tell whether the
    /// batch was acknowledged.
    pub(super) fn tear_last_batch(&mut self, node: usize) -> bool {
        let is_torn = self.corrupt_last_batch(node);
        if is_torn {
            self.nodes[node].volume.files.take(layout::WATERMARK_FILE);
            self.nodes[node].volume.has_lost_synced_data = true;
        }
        is_torn
    }

    /// Runs `recover` if the group awaits the operator after the faults, but only if a disk really lost synced data.
    /// The checkers still require every committed op to survive.
    pub(super) fn recover_if_asked(&mut self) {
        if !self.faults_ended
            || !self
                .nodes
                .iter()
                .any(|machine| machine.awaits_operator && machine.volume.has_lost_synced_data)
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
}
