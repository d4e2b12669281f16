//! Probes the data directory's volume, and reports what keeps it from holding the member's promises (D27).

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Driver;
use super::events::Events;
use super::persistence::Persistence;
use crate::ambient;
use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::storage::VolumeReport;
use crate::storage::files::Files;
use crate::wire::progress::ProgressQuery;

/// The number of probes per second while a safe-to-stop check runs, or room is running out. Otherwise there is one.
const URGENT_PROBES: u64 = 20;
/// A volume counts as unwritable while a probe has run for this many seconds.
const HUNG_SECONDS: u64 = 10;
/// A volume counts as slow once this many probes in a row have taken [`SLOW_SYNC`].
const SLOW_PROBES: u32 = 3;
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// The space that a log needs beside the next snapshot, and that the metadata of `memory` mode needs.
const LOG_BYTES: u64 = 128 << 20;
const METADATA_BYTES: u64 = 1 << 20;
/// The space that stays free beside the next snapshot, for deletions and metadata. It is two log segments.
pub(crate) const RESERVE_BYTES: u64 = 32 << 20;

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

    pub fn summary(&self) -> Option<String> {
        self.describe().into_iter().flatten().next().map(|fault| format!("the data directory {fault}"))
    }
}

pub(super) struct VolumeWatch {
    files: Arc<dyn Files>,
    running: Option<(Receiver<VolumeReport>, Option<JoinHandle<()>>)>,
    started_at: Option<u64>,
    slow_probes: u32,
    /// The room for commands that the last probe found.
    room: u64,
    /// How much more space the last probe would have needed for any room.
    shortfall: u64,
    /// Whether this member refused new data at the last probe.
    is_refusing: bool,
    probes_without_room: u64,
    /// The free space below which the volume counts as low.
    needed_bytes: u64,
    pub report: VolumeReport,
    pub faults: VolumeFaults,
}

impl VolumeWatch {
    fn start_probe(&mut self, now: u64) {
        let ((sender, result), files) = (channel(), Arc::clone(&self.files));
        let thread = thread::Builder::new().name("volume-probe".into());
        // A process that is out of threads tries again a second later.
        let thread = ambient::spawn(thread, || (), move || _ = sender.send(files.probe()));
        (self.running, self.started_at) = (thread.ok().map(|thread| (result, thread)), Some(now));
    }

    fn join_probe(&mut self) {
        // The panic hook has already reported any panic of the thread.
        self.running.take().and_then(|(_, thread)| thread).into_iter().for_each(|thread| _ = thread.join());
    }

    /// Computes this member's room (D28), and frees space if there is little.
    fn manage_space(
        &mut self,
        report: &VolumeReport,
        next_snapshot: u64,
        replica: &mut Replica<impl StateMachine>,
        persistence: &mut Persistence,
    ) {
        let (free, reserve) = (report.free_bytes.unwrap_or(u64::MAX), next_snapshot + RESERVE_BYTES);
        let available = free.saturating_add(report.transient_bytes);
        // New data needs space twice: in the log, and in the next snapshot.
        self.room = available.saturating_sub(reserve) / 2;
        self.shortfall = reserve.saturating_sub(available);
        replica.set_room(self.room);
        persistence.storage.set_space_low(free < reserve + RESERVE_BYTES);
        // A snapshot that does not fit would stop the replica.
        persistence.needs_space =
            self.room < RESERVE_BYTES / 2 && available >= next_snapshot + RESERVE_BYTES / 4;
        // Without room the log hardly grows, but a short command may have deleted much. The intervals double.
        self.probes_without_room = if self.room == 0 { self.probes_without_room + 1 } else { 0 };
        let is_due =
            self.probes_without_room.is_power_of_two() || self.probes_without_room.is_multiple_of(256);
        if self.room == 0 && is_due && persistence.needs_space && !persistence.is_replaying(replica) {
            replica.store_snapshot();
        }
    }

    fn on_report(&mut self, report: VolumeReport, needed_bytes: u64, keeps_log: bool, events: &mut Events) {
        if !report.restored.is_empty() {
            events.warn(&format!(
                "files in {} were deleted while in use. This replica has stored these again: {}",
                self.files.path("").display(),
                report.restored.join(", ")
            ));
        }
        self.slow_probes = if report.sync_time >= SLOW_SYNC { self.slow_probes.saturating_add(1) } else { 0 };
        let faults = VolumeFaults {
            failure: report.failure.clone(),
            is_low: report.free_bytes.is_some_and(|free| free < needed_bytes),
            is_slow: self.slow_probes >= SLOW_PROBES,
            volatile: report.volatile.filter(|_| keeps_log),
        };
        (self.report, self.needed_bytes) = (report, needed_bytes);
        self.set_faults(faults, events);
    }

    fn set_faults(&mut self, faults: VolumeFaults, events: &mut Events) {
        let dir = self.files.path("");
        let (free_mib, needed_mib) =
            (self.report.free_bytes.unwrap_or(0) >> 20, self.needed_bytes.div_ceil(1 << 20));
        let consequences = [
            "This replica is not ready, because it cannot vote or store writes".into(),
            format!(
                "Only {free_mib} MiB are free, and {needed_mib} MiB should be: delete data, or enlarge the volume"
            ),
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

impl<M: StateMachine> Driver<M> {
    pub(in crate::node) fn watch_volume(&mut self, files: Arc<dyn Files>) {
        let (running, started_at, slow_probes, room, probes_without_room, report, faults) =
            Default::default();
        self.volume = Some(Box::new(VolumeWatch {
            files,
            running,
            started_at,
            slow_probes,
            room,
            probes_without_room,
            needed_bytes: 0,
            shortfall: 0,
            is_refusing: false,
            report,
            faults,
        }));
    }

    pub(super) fn poll_volume(&mut self) {
        let Self { volume: Some(watch), replica, inbox, timer, bugs, persistence, .. } = self else { return };
        let (now, config) = (timer.start_ns, replica.config());
        let is_urgent = replica.room().is_some_and(|room| room < watch.room / 2)
            || inbox.status_requests.iter().any(|request| ProgressQuery::from_nonce(request.nonce).is_some());
        let interval = config.second_ns() / if is_urgent { URGENT_PROBES } else { 1 };
        let waited = watch.started_at.map_or(u64::MAX, |at| now.saturating_sub(at));
        // Planted bug O19: deleted files are not stored again.
        if watch.running.is_none() && waited >= interval && !bugs.has(PlantedBug::O19) {
            watch.start_probe(now);
        }
        let Some((result, _)) = &watch.running else { return };
        if let Ok(report) = result.try_recv() {
            watch.join_probe();
            // A snapshot may be as large as the state, and the log grows to that size before it.
            let (keeps_log, state_bytes) = (config.durable, replica.state_bytes());
            let next_snapshot = if state_bytes == 0 || persistence.has_state_on_disk() {
                report.snapshot_bytes
            } else {
                state_bytes
            };
            if keeps_log {
                watch.manage_space(&report, next_snapshot, replica, persistence);
                let was_refusing = std::mem::replace(&mut watch.is_refusing, replica.refuses_new_data());
                if was_refusing && !watch.is_refusing && replica.is_leading() {
                    inbox.events.info("a quorum of voters has room again, so new data is accepted");
                }
            }
            let needed = if keeps_log { 2 * next_snapshot + LOG_BYTES } else { METADATA_BYTES };
            if !report.restored.is_empty() || watch.faults.failure.is_some() && report.failure.is_none() {
                // An acknowledgement may have been withheld meanwhile.
                replica.repeat_ack();
            }
            watch.on_report(report, needed, keeps_log, &mut inbox.events);
        } else if watch.faults.failure.is_none() {
            let has_hung = watch.started_at.is_some_and(|at| now >= at + HUNG_SECONDS * config.second_ns());
            let failure = match watch.files.has_unlinked_files() {
                true => "files in use were deleted, and are being stored again".into(),
                false if has_hung => format!("a sync has hung for {HUNG_SECONDS} s"),
                false => return,
            };
            watch.set_faults(
                VolumeFaults { failure: Some(failure), ..watch.faults.clone() },
                &mut inbox.events,
            );
        }
    }

    /// Describes the most serious fault of the volume, and any lack of room, for the status.
    pub(super) fn volume_fault(&self) -> Option<String> {
        let watch = self.volume.as_ref()?;
        let mut faults = Vec::from_iter(watch.faults.summary());
        if watch.shortfall > 0 {
            faults.push(format!("it lacks {} MiB for its reserve", watch.shortfall.div_ceil(1 << 20)));
        }
        if self.replica.refuses_new_data() {
            faults.push("new data is refused until a quorum of voters has room".into());
        }
        (!faults.is_empty()).then(|| faults.join(", "))
    }

    /// Returns whether the member must withhold its acknowledgements, also that of a log which it has just installed (D27).
    pub(super) fn has_unlinked_files(&self) -> bool {
        self.volume.as_ref().is_some_and(|watch| watch.files.has_unlinked_files())
    }

    /// Returns why this member can neither vote nor store writes.
    pub(super) fn volume_failure(&self) -> Option<String> {
        let faults = &self.volume.as_ref()?.faults;
        // Planted bug O18: a voter that cannot write counts for safe-to-stop.
        faults.failure.as_ref().filter(|_| !self.bugs.has(PlantedBug::O18)).and(faults.summary())
    }
}
