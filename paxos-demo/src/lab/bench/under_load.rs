//! Runs load generators against groups while a callback monitors them. All local benchmarks generate their load this way.

use std::time::{Duration, Instant};

use super::progress::Progress;
use crate::lab::cluster::{Cluster, ClusterError};
use crate::lab::error::BenchError;
use crate::lab::stop::Stop;
use crate::lab::workload::{self, Control, Load, Outcome, Phase};

/// Duration of the load before the measurement, in which caches, neighbour entries and the CPU frequency settle.
pub const WARM_UP: Duration = Duration::from_millis(500);
/// How often the progress display is updated and the replicas are checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Loads all `clusters`, each with its own generator, until the callback returns. Returns its result and each
/// generator's outcome.
///
/// The generators finish by reading every key once more, unless the callback fails or calls [`LoadMonitor::abort`].
pub fn under_load<T>(
    clusters: &mut [Cluster],
    load: Load,
    stop: &Stop,
    progress: &mut Progress,
    monitor: impl FnOnce(&mut LoadMonitor<'_>) -> Result<T, BenchError>,
) -> Result<(T, Vec<Outcome>), BenchError> {
    under_loads(clusters, &[load], stop, progress, monitor).map(|(result, outcomes, _)| (result, outcomes))
}

/// Like [`under_load`], with a generator for each of the `loads` on each group. Also returns the bytes of all written values.
pub(crate) fn under_loads<T>(
    clusters: &mut [Cluster],
    loads: &[Load],
    stop: &Stop,
    progress: &mut Progress,
    monitor: impl FnOnce(&mut LoadMonitor<'_>) -> Result<T, BenchError>,
) -> Result<(T, Vec<Outcome>, u64), BenchError> {
    let target = |(cluster, load): (&Cluster, &Load)| Ok((cluster.client_socket()?, cluster.group(), *load));
    let pairs = clusters.iter().flat_map(|cluster| loads.iter().map(move |load| (cluster, load)));
    let targets = pairs.map(target).collect::<Result<Vec<_>, ClusterError>>()?;
    let controls: Vec<Control> = targets.iter().map(|_| Control::default()).collect();
    std::thread::scope(|scope| {
        let generators: Vec<_> = targets
            .into_iter()
            .zip(&controls)
            .map(|((socket, group, load), control)| {
                scope.spawn(move || workload::run(socket, &group, load, control))
            })
            .collect();
        let window = Window { started: Instant::now(), duration: None, completed: 0 };
        let mut handle = LoadMonitor { clusters, controls: &controls, stop, progress, window };
        let result = monitor(&mut handle);
        handle.enter(if result.is_ok() { Phase::Drain } else { Phase::Abort });
        let outcomes = generators
            .into_iter()
            .map(|generator| generator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect::<Result<Vec<_>, _>>();
        Ok((result?, outcomes?, controls.iter().map(Control::written_bytes).sum()))
    })
}

/// A handle for monitoring and controlling a running load.
#[derive(Debug)]
pub struct LoadMonitor<'a> {
    clusters: &'a mut [Cluster],
    controls: &'a [Control],
    stop: &'a Stop,
    progress: &'a mut Progress,
    window: Window,
}

/// The measurement window that the progress display shows.
#[derive(Debug)]
struct Window {
    started: Instant,
    /// `None` during the warm-up.
    duration: Option<Duration>,
    /// Requests completed before the window started.
    completed: u64,
}

impl LoadMonitor<'_> {
    /// Returns the groups.
    pub fn clusters(&self) -> &[Cluster] {
        self.clusters
    }

    /// Borrows the groups and the display, for a scenario that injects faults and reports its own steps.
    pub(crate) fn clusters_and_progress(&mut self) -> (&mut [Cluster], &mut Progress) {
        (self.clusters, self.progress)
    }

    /// Returns the number of requests that all groups have completed.
    pub fn answered(&self) -> u64 {
        self.controls.iter().map(Control::answered).sum()
    }

    /// Returns the bytes of the values written to all groups.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.controls.iter().map(Control::written_bytes).sum()
    }

    /// Waits for [`WARM_UP`].
    pub fn warm_up(&mut self) -> Result<(), BenchError> {
        self.until(self.elapsed() + WARM_UP)
    }

    /// Waits until `requests` have completed, or until progress stops.
    pub fn until_answered(&mut self, requests: u64) -> Result<(), BenchError> {
        let mut before = None;
        while self.answered() < requests && before.replace(self.answered()) != Some(self.answered()) {
            self.until(self.elapsed() + WARM_UP)?;
        }
        Ok(())
    }

    /// Starts the measurement window. The progress display expects it to last `duration`.
    pub fn begin(&mut self, duration: Duration) {
        self.enter(Phase::Measure);
        self.window =
            Window { started: Instant::now(), duration: Some(duration), completed: self.answered() };
    }

    /// Returns the time since [`Self::begin`] or, before that call, since the load started.
    pub fn elapsed(&self) -> Duration {
        self.window.started.elapsed()
    }

    /// Waits until [`Self::elapsed`] reaches `target`. Fails as soon as a replica exits or a stop is requested.
    pub fn until(&mut self, target: Duration) -> Result<(), BenchError> {
        loop {
            let now = self.elapsed();
            self.show_progress(now);
            // Check for a stop request first. A signal to the whole process group also terminates the
            // replicas, which must not be reported as a crash.
            if self.stop.requested() {
                return Err(ClusterError::Interrupted.into());
            }
            self.check_alive()?;
            if now >= target {
                return Ok(());
            }
            self.stop.sleep(POLL_INTERVAL.min(target - now));
        }
    }

    /// Stops the load without waiting for requests in flight.
    pub fn abort(&self) {
        self.enter(Phase::Abort);
    }

    fn enter(&self, phase: Phase) {
        self.controls.iter().for_each(|control| control.enter(phase));
    }

    fn show_progress(&mut self, elapsed: Duration) {
        let Window { duration, completed, .. } = self.window;
        if let Some(duration) = duration {
            let rate = (self.answered() - completed) as f64 / elapsed.as_secs_f64().max(0.001);
            self.progress.update(elapsed.as_secs_f64() / duration.as_secs_f64(), rate);
        }
    }

    fn check_alive(&mut self) -> Result<(), BenchError> {
        let groups = self.clusters.len();
        for (index, cluster) in self.clusters.iter_mut().enumerate() {
            let alive = cluster.check_alive();
            alive.map_err(|source| match groups {
                1 => source.into(),
                _ => BenchError::InGroup { group: index + 1, source },
            })?;
        }
        Ok(())
    }
}
