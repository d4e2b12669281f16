//! An open-loop load at half of a group's closed-loop throughput, used by `rejoin` and `regroup`.
//!
//! Requests arrive in bursts of one per client, as in the closed loop. If they were sent one by one, half the
//! load would cost more CPU time than the full load did.

use std::time::Duration;

use electrode_replica::internal::client::NodeStatus;

use super::bench::progress::Progress;
use super::bench::table::format_thousands;
use super::bench::under_load::{LoadMonitor, under_load};
use super::cluster::Cluster;
use super::workload::{Load, Outcome};
use crate::lab::error::BenchError;
use crate::lab::stop::Stop;

/// The maximum number of requests in flight.
const SESSIONS: usize = 512;
/// Maximum bytes of values in flight. This reduces the number of sessions for large values, because each
/// session adds its own keys to the store.
const IN_FLIGHT_BYTES: usize = 1 << 20;
/// The interval between status polls, and their timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum duration of the closed-loop measurement.
const CALIBRATION_MAX: Duration = Duration::from_secs(10);

pub(super) struct HalfLoad<'a> {
    load: Load,
    stop: &'a Stop,
    progress: &'a mut Progress,
}

/// A measurement window.
pub(super) struct Window<'a, 'b> {
    monitor: &'a mut LoadMonitor<'b>,
}

impl<'a> HalfLoad<'a> {
    /// Measures the group's closed-loop throughput for at most `duration`, and returns a load at half that
    /// rate. The load's burst size (`together`) is the number of clients.
    pub(crate) fn calibrate(
        cluster: &mut Cluster,
        closed_loop: Load,
        duration: Duration,
        stop: &'a Stop,
        progress: &'a mut Progress,
    ) -> Result<Self, BenchError> {
        let load = Load { together: closed_loop.clients, ..closed_loop };
        let mut half = Self { load, stop, progress };
        let full = half.measure_baseline(cluster, duration.min(CALIBRATION_MAX))?;
        let rate = Some(full.rate().max(1.0) / 2.0);
        let clients = SESSIONS.min(IN_FLIGHT_BYTES / load.payload_bytes.max(1)).max(load.clients);
        Ok(Self { load: Load { clients, rate, ..load }, ..half })
    }

    /// Returns the rate in requests per second.
    pub(crate) fn rate(&self) -> f64 {
        self.load.rate.unwrap_or_default()
    }

    pub(crate) fn measure_baseline(
        &mut self,
        cluster: &mut Cluster,
        duration: Duration,
    ) -> Result<Outcome, BenchError> {
        Ok(self.measure_during(cluster, |window| window.until(duration))?.1)
    }

    /// Loads a group until `work` returns.
    pub(crate) fn measure_during<T>(
        &mut self,
        cluster: &mut Cluster,
        work: impl FnOnce(&mut Window<'_, '_>) -> Result<T, BenchError>,
    ) -> Result<(T, Outcome), BenchError> {
        let Self { load, stop, .. } = *self;
        self.progress.begin(if load.rate.is_some() { "half the rate" } else { "full rate" });
        let (result, mut outcomes) =
            under_load(std::slice::from_mut(cluster), load, stop, self.progress, |monitor| {
                monitor.warm_up()?;
                monitor.begin(Duration::from_secs(5));
                work(&mut Window { monitor })
            })?;
        let outcome = outcomes.remove(0);
        self.progress.end(&format!("{} requests", format_thousands(outcome.requests as f64)));
        Ok((result, outcome))
    }
}

impl Window<'_, '_> {
    /// Waits one interval and returns the replicas' statuses. Baseline windows poll too, so that all windows
    /// have the same overhead.
    pub(crate) fn poll(&mut self) -> Result<Vec<Option<NodeStatus>>, BenchError> {
        self.monitor.until(self.monitor.elapsed() + POLL_INTERVAL)?;
        Ok(self.monitor.clusters()[0].statuses(POLL_INTERVAL)?)
    }

    pub(crate) fn monitor(&self) -> &LoadMonitor<'_> {
        self.monitor
    }

    /// Polls until the window has lasted for `target`.
    pub(crate) fn until(&mut self, target: Duration) -> Result<(), BenchError> {
        while self.monitor.elapsed() < target {
            self.poll()?;
        }
        Ok(())
    }
}
