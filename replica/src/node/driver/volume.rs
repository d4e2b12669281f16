//! Probes the data directory's volume, and reports what keeps it from holding the member's promises (D27).

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Driver;
use super::events::Events;
use super::snapshots::SnapshotError;
use super::space::SpacePolicy;
use crate::ambient;
use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::storage::disk::LogSpace;
use crate::storage::files::Files;
use crate::storage::{RestoringFiles, StorageError, VolumeReport};
use crate::wire::progress::ProgressQuery;

/// The number of probes per second while a safe-to-stop check or a requested snapshot waits, or room is running out. Otherwise there is one.
const URGENT_PROBES: u64 = 20;
/// A volume counts as unwritable while a probe has run for this many seconds.
const HUNG_SECONDS: u64 = 10;
/// A volume counts as slow once this many probes in a row have taken [`SLOW_SYNC`].
const SLOW_PROBES: u32 = 3;
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The space that the metadata of `memory` mode needs.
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
    pub policy: Option<SpacePolicy>,
    running: Option<(Receiver<VolumeReport>, Option<JoinHandle<()>>)>,
    started_at: Option<u64>,
    slow_probes: u32,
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
        Self {
            files,
            policy: space.map(|space| SpacePolicy::new(space, kernel_log_bytes, replica)),
            running: None,
            started_at: None,
            slow_probes: 0,
            needed_bytes: METADATA_BYTES,
            report: VolumeReport::default(),
            faults: VolumeFaults::default(),
        }
    }

    fn start_probe(&mut self, now: u64, state_dirs: Option<Arc<Directories>>) {
        let ((sender, result), files) = (channel(), Arc::clone(&self.files));
        let space = self.policy.as_ref().map(|policy| policy.log.clone());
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
        self.faults.is_low || self.policy.as_ref().is_some_and(SpacePolicy::is_low)
    }

    fn join_probe(&mut self) {
        // The panic hook has already reported any panic of the thread.
        self.running.take().and_then(|(_, thread)| thread).into_iter().for_each(|thread| _ = thread.join());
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
            "That delays the writes and elections that need this replica".into(),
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
    pub(super) fn poll_volume(&mut self) -> Result<(), StorageError> {
        let Self { volume: Some(watch), replica, inbox, events, timer, bugs, persistence, .. } = self else {
            return Ok(());
        };
        if let Some(policy) = &mut watch.policy {
            policy.poll(timer.start_ns, &watch.files, replica, persistence, events);
        }
        let (now, config) = (timer.start_ns, replica.config());
        let is_urgent = watch.policy.as_ref().is_some_and(|policy| policy.needs_probe(replica, persistence))
            || inbox.status_requests.iter().any(|request| ProgressQuery::from_nonce(request.nonce).is_some());
        let interval = config.second_ns() / if is_urgent { URGENT_PROBES } else { 1 };
        let waited = watch.started_at.map_or(u64::MAX, |at| now.saturating_sub(at));
        if watch.running.is_none() && waited >= interval && !bugs.has(PlantedBug::DeletedFilesNotRestored) {
            watch.policy.iter_mut().for_each(|policy| policy.on_probe_started(replica, persistence));
            watch.start_probe(
                now,
                persistence.state_dirs.clone().filter(|_| !bugs.has(PlantedBug::AckDespiteMissingStateFiles)),
            );
        }
        let Some((result, _)) = &watch.running else { return Ok(()) };
        let has_hung = watch.started_at.is_some_and(|at| now >= at + HUNG_SECONDS * config.second_ns());
        if let Ok(mut report) = result.try_recv() {
            watch.join_probe();
            let keeps_log = config.durable;
            let has_other_cause = watch.files.has_unlinked_files() || report.lacks_ballast;
            if let Some(what) = replica.lacks_space_for().filter(|_| !has_other_cause) {
                report.failure = Some(format!("its volume has no space for {what}"));
            }
            if let Some(policy) = &mut watch.policy {
                watch.needed_bytes =
                    policy.on_probe(now, &report, &watch.files, replica, persistence, events)?;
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
                false => return Ok(()),
            };
            watch.set_faults(VolumeFaults { failure: Some(failure), ..watch.faults.clone() }, events);
        }
        Ok(())
    }

    /// Describes the most serious fault of the volume, and any lack of room, for the status.
    pub(super) fn volume_fault(&self) -> Option<String> {
        let watch = self.volume.as_ref()?;
        let mut faults = Vec::from_iter(watch.faults.summary());
        if self.diagnostics.is_disk_stalled(self.persistence.status.sync) {
            faults.push("its disk has stalled".into());
        }
        faults.extend(watch.policy.iter().flat_map(|policy| policy.faults(&self.replica)));
        if watch.report.lacks_inodes && watch.policy.is_none() {
            faults.push("its volume has run out of inodes".into());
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
