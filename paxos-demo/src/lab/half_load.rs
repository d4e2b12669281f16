//! Half of what some clients can have answered, in an open loop: the load under which `rejoin` and `regroup` disturb a group.
//!
//! Requests arrive as many at a time as there are clients, as they do in the closed loop that found the full rate. One by one, half as
//! many would take more CPU than all of them did.

use std::time::Duration;

use electrode_replica::node::process::NodeStatus;

use super::bench::BenchError;
use super::bench::progress::Progress;
use super::bench::table::grouped;
use super::bench::under_load::{Watch, under_load};
use super::cluster::Cluster;
use super::workload::{Load, Outcome};
use crate::cli::stop::Stop;

/// Requests that can be under way.
const SESSIONS: usize = 512;
/// Limits the sessions for large values, because each session adds its keys to the state.
const IN_FLIGHT_BYTES: usize = 1 << 20;
/// Between two looks at the replicas, and how long each waits for them.
const LOOK: Duration = Duration::from_millis(100);

/// Enough to know the full rate.
const FULL_MAX: Duration = Duration::from_secs(10);

pub(super) struct HalfLoad<'a> {
    load: Load,
    stop: &'a Stop,
    progress: &'a mut Progress,
}

/// A time in which requests are recorded.
pub(super) struct Window<'a, 'b> {
    watch: &'a mut Watch<'b>,
}

impl<'a> HalfLoad<'a> {
    /// Measures the full rate of a group, for so long at most.
    pub fn find(
        cluster: &mut Cluster,
        closed: Load,
        length: Duration,
        stop: &'a Stop,
        progress: &'a mut Progress,
    ) -> Result<Self, BenchError> {
        let load = Load { together: closed.clients, ..closed };
        let mut half = Self { load, stop, progress };
        let full = half.undisturbed(cluster, length.min(FULL_MAX))?;
        let rate = Some(full.rate().max(1.0) / 2.0);
        let clients = SESSIONS.min(IN_FLIGHT_BYTES / load.payload_bytes.max(1)).max(load.clients);
        Ok(Self { load: Load { clients, rate, ..load }, ..half })
    }

    /// Requests a second.
    pub fn rate(&self) -> f64 {
        self.load.rate.unwrap_or_default()
    }

    pub fn undisturbed(&mut self, cluster: &mut Cluster, length: Duration) -> Result<Outcome, BenchError> {
        Ok(self.during(cluster, |window| window.until(length))?.1)
    }

    /// Loads a group while `work` goes on.
    pub fn during<T>(
        &mut self,
        cluster: &mut Cluster,
        work: impl FnOnce(&mut Window<'_, '_>) -> Result<T, BenchError>,
    ) -> Result<(T, Outcome), BenchError> {
        let Self { load, stop, .. } = *self;
        self.progress.begin(if load.rate.is_some() { "half the rate" } else { "full rate" });
        let (found, mut outcomes) =
            under_load(std::slice::from_mut(cluster), load, stop, self.progress, |watch| {
                watch.warm_up()?;
                watch.begin(Duration::from_secs(5));
                work(&mut Window { watch })
            })?;
        let outcome = outcomes.remove(0);
        self.progress.end(&format!("{} requests", grouped(outcome.requests as f64)));
        Ok((found, outcome))
    }
}

impl Window<'_, '_> {
    /// Waits a moment, and asks how the replicas are. Every window has these questions, so all pay the same for them.
    pub fn look(&mut self) -> Result<Vec<Option<NodeStatus>>, BenchError> {
        self.watch.until(self.watch.passed() + LOOK)?;
        Ok(self.watch.clusters()[0].statuses(LOOK)?)
    }

    pub fn watch(&self) -> &Watch<'_> {
        self.watch
    }

    /// Looks until so much of the window has passed.
    pub fn until(&mut self, passed: Duration) -> Result<(), BenchError> {
        while self.watch.passed() < passed {
            self.look()?;
        }
        Ok(())
    }
}
