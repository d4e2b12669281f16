//! Probes the data directory's volume, and reports what keeps it from holding the member's promises (D27).

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use electrode::types::OpNumber;

use super::Driver;
use super::events::Events;
use super::persistence::Persistence;
use super::room::Room;
use super::snapshots::SnapshotError;
use crate::ambient;
use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::storage::disk::LogSpace;
use crate::storage::files::Files;
use crate::storage::{RestoringFiles, VolumeReport};
use crate::wire::progress::ProgressQuery;

/// The number of probes per second while a safe-to-stop check or a requested snapshot waits, or room is running out. Otherwise there is one.
const URGENT_PROBES: u64 = 20;
/// A volume counts as unwritable while a probe has run for this many seconds.
const HUNG_SECONDS: u64 = 10;
/// A volume counts as slow once this many probes in a row have taken [`SLOW_SYNC`].
const SLOW_PROBES: u32 = 3;
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// The space that a log needs beside the next snapshot, and that the metadata of `memory` mode needs.
const LOG_BYTES: u64 = 128 << 20;
const METADATA_BYTES: u64 = 1 << 20;

/// What is wrong with a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VolumeFaults {
    pub failure: Option<String>,
    pub is_low: bool,
    pub is_slow: bool,
    pub volatile: Option<&'static str>,
}

impl VolumeFaults {
    /// Describes each fault, the most serious first.
    fn describe(&self) -> [Option<String>; 4] {
        [
            self.failure.as_ref().map(|cause| format!("cannot be written: {cause}")),
            self.is_low.then(|| "has little space left".into()),
            self.is_slow.then(|| format!("takes over {} ms per sync", SLOW_SYNC.as_millis())),
            self.volatile.map(|name| format!("is on {name}, which does not keep files for good")),
        ]
    }

    pub(crate) fn summary(&self) -> Option<String> {
        self.describe().into_iter().flatten().next().map(|fault| format!("the data directory {fault}"))
    }
}

pub(super) struct VolumeWatch {
    pub files: Arc<RestoringFiles>,
    /// `None` in `memory` mode.
    space: Option<LogSpace>,
    running: Option<(Receiver<VolumeReport>, Option<JoinHandle<()>>)>,
    started_at: Option<u64>,
    slow_probes: u32,
    room: Room,
    /// The replica's count of logged bytes at the start of the last probe.
    logged_bytes: u64,
    /// The op of the stored snapshot.
    snapshot_op: OpNumber,
    /// Whether the last probe may have counted files that a snapshot has made obsolete.
    counts_obsolete_files: bool,
    /// Whether this member refused new data at the last probe.
    is_refusing: bool,
    /// The free space below which the volume counts as low.
    pub needed_bytes: u64,
    pub report: VolumeReport,
    pub faults: VolumeFaults,
}

impl VolumeWatch {
    /// `kernel_log_bytes` is how much the kernel can acknowledge before this process has written it.
    pub(crate) fn new(
        files: Arc<RestoringFiles>,
        space: Option<LogSpace>,
        kernel_log_bytes: u64,
        replica: &mut Replica<impl StateMachine>,
    ) -> Self {
        files.create_ballast();
        let room = space.as_ref().map_or_else(Room::default, |space| {
            space.hold(kernel_log_bytes);
            replica.set_log_claim(Arc::new(space.clone()));
            Room::new(space.unit_bytes(), replica.config().second_ns())
        });
        Self {
            files,
            space,
            running: None,
            started_at: None,
            slow_probes: 0,
            room,
            logged_bytes: 0,
            snapshot_op: OpNumber(0),
            counts_obsolete_files: false,
            needed_bytes: METADATA_BYTES,
            is_refusing: false,
            report: VolumeReport::default(),
            faults: VolumeFaults::default(),
        }
    }

    fn start_probe(&mut self, now: u64, state_dirs: Option<Arc<Directories>>) {
        let ((sender, result), files, space) = (channel(), Arc::clone(&self.files), self.space.clone());
        let thread = thread::Builder::new().name("volume-probe".into());
        let probe = move || {
            let missing = state_dirs.and_then(|dirs| dirs.missing_file());
            files.set_lacks_machine_files(missing.is_some());
            let failure = missing.map(|path| format!(
                "the state machine's {} was deleted or replaced, and cannot be stored again. Move it back, and \
                 restart this member if it was on another volume. If it is lost, replace this member",
                path.display()
            ));
            let log_surplus_bytes = space.inspect(LogSpace::check).map_or(0, |space| space.surplus_bytes());
            let report = files.probe();
            VolumeReport { failure: failure.or(report.failure), log_surplus_bytes, ..report }
        };
        // A process that is out of threads tries again a second later.
        let thread = ambient::spawn(thread, || (), move || _ = sender.send(probe()));
        (self.running, self.started_at) = (thread.ok().map(|thread| (result, thread)), Some(now));
    }

    /// Whether the volume reports little space, or has turned out to have little.
    pub(crate) fn is_low(&self) -> bool {
        self.faults.is_low || self.room.has_overflowed || self.is_log_low()
    }

    fn is_log_low(&self) -> bool {
        self.space.as_ref().is_some_and(LogSpace::is_low)
    }

    fn join_probe(&mut self) {
        // The panic hook has already reported any panic of the thread.
        self.running.take().and_then(|(_, thread)| thread).into_iter().for_each(|thread| _ = thread.join());
    }

    /// Tells the replica its room (D28), and frees space if there is little.
    fn manage_space(
        &mut self,
        now: u64,
        report: &VolumeReport,
        replica: &mut Replica<impl StateMachine>,
        persistence: &mut Persistence,
    ) {
        let state_bytes = match persistence.state_dirs {
            Some(_) => Some(report.snapshot_bytes),
            None => Some(replica.state_bytes()).filter(|bytes| *bytes > 0),
        };
        self.room.update(report, state_bytes, !self.is_log_low() && replica.lacks_space_for().is_none());
        // The log grows to the size of a snapshot before the next one.
        self.needed_bytes = 2 * state_bytes.unwrap_or(report.snapshot_bytes) + LOG_BYTES;
        replica.set_room(self.room.bytes);
        persistence.has_room = self.room.bytes > 0;
        persistence.storage.set_space_low(self.room.is_low);
        let may_start = replica.can_store_snapshot()
            && replica.applied() > self.snapshot_op
            && !self.counts_obsolete_files
            && !persistence.is_replaying(replica)
            && !self.files.lacks_machine_files();
        let may_have_shrunk = state_bytes.is_none() && replica.has_changed_after(self.snapshot_op);
        if may_start && self.room.starts_snapshot(now, replica.logged_bytes(), may_have_shrunk) {
            replica.store_snapshot_for_space();
        } else if let Some(cause) = &report.failure {
            let lacks_space = report.is_full || replica.lacks_space_for().is_some();
            let error =
                if lacks_space { SnapshotError::NoSpace } else { SnapshotError::Failed(cause.clone()) };
            persistence.snapshots.fail_requests(&error);
        } else if may_start && persistence.snapshots.is_requested(self.snapshot_op) {
            match persistence.has_room {
                true => replica.store_snapshot(),
                false => persistence.snapshots.fail_requests(&SnapshotError::NoSpace),
            }
        }
    }

    /// Handles the outcome of the last snapshot.
    fn poll_snapshot(
        &mut self,
        now: u64,
        replica: &mut Replica<impl StateMachine>,
        persistence: &mut Persistence,
        events: &mut Events,
    ) {
        if std::mem::replace(&mut self.snapshot_op, persistence.snapshot_op) != self.snapshot_op {
            self.counts_obsolete_files = true;
            if std::mem::take(&mut self.room.has_overflowed) {
                events.info("a snapshot fits on the volume again");
            }
        }
        if std::mem::take(&mut persistence.has_snapshot_overflow) {
            if !self.room.has_overflowed {
                events.warn(&format!(
                    "a snapshot does not fit into {}. This replica keeps its log and tries again, and has no room for \
                     new data until then: free some space, or enlarge the volume",
                    self.files.path("").display()
                ));
            }
            self.room.on_snapshot_overflow(now);
            replica.set_room(0);
        }
        // If the operator puts an older copy of the machine's files back, a restart needs the log since then.
        persistence.suspend_snapshots(replica, self.room.has_overflowed || self.files.lacks_machine_files());
    }

    fn on_report(&mut self, report: VolumeReport, keeps_log: bool, events: &mut Events) {
        if !report.restored.is_empty() {
            events.warn(&format!(
                "files in {} were deleted or replaced while in use. This replica has stored these again: {}",
                self.files.path("").display(),
                report.restored.join(", ")
            ));
        }
        if !report.displaced.is_empty() {
            events.warn(&format!(
                "other files had taken the names of files in use in {}. This replica does not need them, and has kept them as: {}",
                self.files.path("").display(),
                report.displaced.join(", ")
            ));
        }
        self.slow_probes = if report.sync_time >= SLOW_SYNC { self.slow_probes.saturating_add(1) } else { 0 };
        let faults = VolumeFaults {
            failure: report.failure.clone(),
            is_low: report.free_bytes.is_some_and(|free| free < self.needed_bytes),
            is_slow: self.slow_probes >= SLOW_PROBES,
            volatile: report.volatile.filter(|_| keeps_log),
        };
        self.report = report;
        self.set_faults(faults, events);
    }

    fn set_faults(&mut self, faults: VolumeFaults, events: &mut Events) {
        let dir = self.files.path("");
        let (free_mib, needed_mib) =
            (self.report.free_bytes.unwrap_or(0) >> 20, self.needed_bytes.div_ceil(1 << 20));
        let consequences = [
            "This replica is not ready, because it cannot vote or store writes".into(),
            match self.report.is_full {
                true if self.report.lacks_inodes => "The volume has run out of inodes: delete files".into(),
                true => "The volume or its quota is full: free some space, or enlarge the volume".into(),
                false => format!(
                    "Only {free_mib} of the recommended {needed_mib} MiB are free: delete data, or enlarge the volume"
                ),
            },
            "That delays writes and elections".into(),
            "Acknowledged writes can be lost with it: use a persistent volume".into(),
        ];
        for ((before, now), consequence) in
            self.faults.describe().into_iter().zip(faults.describe()).zip(consequences)
        {
            if let Some(fault) = now.filter(|now| Some(now) != before.as_ref()) {
                events.warn(&format!("the data directory {} {fault}. {consequence}", dir.display()));
            }
        }
        if self.faults.failure.is_some() && faults.failure.is_none() {
            events.info(&format!("the data directory {} can be written again", dir.display()));
        }
        if self.faults.is_low && !faults.is_low {
            events.info(&format!("the data directory {} has enough space again", dir.display()));
        }
        self.faults = faults;
    }
}

impl Drop for VolumeWatch {
    /// Waits for the probe, because that keeps the directory locked. A probe that hangs must not hold up a stop.
    fn drop(&mut self) {
        let has_hung = |(result, thread): &(Receiver<_>, Option<_>)| {
            thread.is_some()
                && result.recv_timeout(Duration::from_secs(HUNG_SECONDS)) == Err(RecvTimeoutError::Timeout)
        };
        if !self.running.as_ref().is_some_and(has_hung) {
            self.join_probe();
        }
    }
}

impl Driver {
    /// Reacts to a log that runs out of space, without waiting for the next probe (D28).
    pub(super) fn poll_log_space(&mut self) {
        let Some(VolumeWatch { space: Some(space), room, report, .. }) = self.volume.as_deref_mut() else {
            return;
        };
        // Without the ballast, the member could save no view, and perhaps name no further segment.
        let is_full = space.is_full() || report.lacks_ballast;
        if space.is_low() && std::mem::take(&mut room.bytes) > 0 {
            self.replica.set_room(0);
        }
        self.replica.set_log_low(space.is_low() || is_full);
        self.replica.set_log_full(is_full);
    }

    pub(super) fn poll_volume(&mut self) {
        self.poll_log_space();
        let Self { volume: Some(watch), replica, inbox, events, timer, bugs, persistence, .. } = self else {
            return;
        };
        watch.poll_snapshot(timer.start_ns, replica, persistence, events);
        let (now, config) = (timer.start_ns, replica.config());
        let is_urgent = watch.room.is_outdated_by(replica.logged_bytes() - watch.logged_bytes)
            || persistence.snapshots.is_requested(watch.snapshot_op) && replica.can_store_snapshot()
            || inbox.status_requests.iter().any(|request| ProgressQuery::from_nonce(request.nonce).is_some());
        let interval = config.second_ns() / if is_urgent { URGENT_PROBES } else { 1 };
        let waited = watch.started_at.map_or(u64::MAX, |at| now.saturating_sub(at));
        if watch.running.is_none() && waited >= interval && !bugs.has(PlantedBug::DeletedFilesNotRestored) {
            watch.logged_bytes = replica.logged_bytes();
            watch.counts_obsolete_files = persistence.storage.has_obsolete_files();
            watch.start_probe(
                now,
                persistence.state_dirs.clone().filter(|_| !bugs.has(PlantedBug::AckDespiteMissingStateFiles)),
            );
        }
        let Some((result, _)) = &watch.running else { return };
        let has_hung = watch.started_at.is_some_and(|at| now >= at + HUNG_SECONDS * config.second_ns());
        if let Ok(mut report) = result.try_recv() {
            watch.join_probe();
            let keeps_log = config.durable;
            let has_other_cause = watch.files.has_unlinked_files() || report.lacks_ballast;
            if let Some(what) = replica.lacks_space_for().filter(|_| !has_other_cause) {
                report.failure = Some(format!("its volume has no space for {what}"));
            }
            if keeps_log {
                watch.manage_space(now, &report, replica, persistence);
                let was_refusing = std::mem::replace(&mut watch.is_refusing, replica.refuses_new_data());
                if was_refusing && !watch.is_refusing && replica.is_leading() {
                    events.info("a quorum of voters has room again, so new data is accepted");
                }
            }
            if !report.restored.is_empty() || watch.faults.failure.is_some() && report.failure.is_none() {
                // An acknowledgement may have been withheld meanwhile.
                replica.repeat_ack();
            }
            watch.on_report(report, keeps_log, events);
        } else if let Some(cause) = &watch.faults.failure {
            if has_hung {
                persistence.snapshots.fail_requests(&SnapshotError::Failed(cause.clone()));
            }
        } else {
            let failure = match watch.files.has_unlinked_files() {
                true => "files in use were deleted or replaced".into(),
                false if has_hung => format!("a sync has hung for {HUNG_SECONDS} s"),
                false => return,
            };
            watch.set_faults(VolumeFaults { failure: Some(failure), ..watch.faults.clone() }, events);
        }
    }

    /// Describes the most serious fault of the volume, and any lack of room, for the status.
    pub(super) fn volume_fault(&self) -> Option<String> {
        let watch = self.volume.as_ref()?;
        let mut faults = Vec::from_iter(watch.faults.summary());
        if watch.room.has_overflowed {
            faults.push("its last snapshot did not fit".into());
        }
        if watch.is_log_low() && self.replica.lacks_space_for().is_none() {
            faults.push("its log is using up the space that it has allocated".into());
        }
        if watch.report.lacks_inodes {
            faults.push("its volume has run out of inodes".into());
        } else if watch.room.shortfall > 0 {
            faults.push(format!("it lacks {} MiB for new data", watch.room.shortfall.div_ceil(1 << 20)));
        }
        if self.replica.refuses_new_data() {
            faults.push("new data is refused until a quorum of voters has room".into());
        }
        (!faults.is_empty()).then(|| faults.join("; "))
    }

    /// Returns whether the member must withhold its acknowledgements, also that of a log which it has just installed (D27).
    pub(super) fn has_unlinked_files(&self) -> bool {
        self.volume.as_ref().is_some_and(|watch| watch.files.has_unlinked_files())
    }

    /// Returns why this member can neither vote nor store writes.
    pub(super) fn volume_failure(&self) -> Option<String> {
        let faults = &self.volume.as_ref()?.faults;
        faults
            .failure
            .as_ref()
            .filter(|_| !self.bugs.has(PlantedBug::UnwritableVoterCountsForStop))
            .and(faults.summary())
    }
}
