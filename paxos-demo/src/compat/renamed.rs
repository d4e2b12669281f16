//! Names from earlier releases. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

pub(crate) mod cli {
    pub use crate::cli::NamespaceError as ReachError;
    pub use crate::cli::WaitCondition as Moment;
    pub use crate::lab::stop;
    pub use crate::server::{privileges, serve};
}

pub(crate) mod groups_run {
    pub use crate::lab::groups::run::misdelivered_packets as heard_of_others;
}

pub(crate) mod lab_soak {
    pub use crate::lab::soak::{
        Sample as Held, accounting as ledger, counter_snapshot as cut, leaks as judge,
    };
}

pub(crate) mod soak_leaks {
    pub use crate::lab::soak::leaks::can_check_memory as memory_is_judged;
    pub use crate::lab::soak::leaks::find_leaks as judge;
}

pub(crate) mod soak_leftovers {
    pub use crate::lab::soak::leftovers::Resources as Traces;
}

pub(crate) mod soak_sample {
    pub use crate::lab::soak::sample::Usage as Holding;
}

pub(crate) mod cli_commands {
    pub use crate::cli::commands::run_and_report as run_and_say;
}

pub(crate) mod bench_table {
    pub use crate::lab::bench::table::{format_rounded as short, format_thousands as grouped};
}

pub(crate) mod bench_under_load {
    pub use crate::lab::bench::under_load::LoadMonitor as Watch;
}

pub(crate) mod lab_cluster {
    pub use crate::lab::cluster::Placement as Site;
}

pub(crate) mod lab_failover {
    pub use crate::lab::failover::Downtime as Waits;
}

pub(crate) mod lab_report {
    pub use crate::lab::report::non_default_mtu as jumbo;
}

pub(crate) mod soak_counter_snapshot {
    pub use crate::lab::soak::counter_snapshot::CounterSnapshot as Cut;
}

#[doc(hidden)]
pub mod simulate_story {
    pub use crate::simulate::scenario::{
        Failure as Spoiled, ParseError as StoryError, Scenario as Story, ScenarioResult as Told,
    };
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::bench::progress::Progress {
    pub fn moved(&mut self, fraction: f64, requests_per_second: f64) { self.update(fraction, requests_per_second) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::bench::under_load::LoadMonitor<'_> {
    pub fn passed(&self) -> std::time::Duration { self.elapsed() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::process::ReplicaProcess {
    pub fn dismiss(&self) { self.request_graceful_stop() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulate::scenario::Scenario {
    pub fn tell(&self, seed: u64, bugs: electrode_replica::core::plant::PlantedBugs) -> electrode_replica::simulate::scenario::ScenarioResult { self.run(seed, bugs) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::process::ReplicaProcess {
    pub fn leave(&mut self, timeout: std::time::Duration) { self.stop_gracefully(timeout) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulate::scenario::Scenario {
    pub fn plant(&self) -> electrode_replica::core::plant::PlantedBug { self.planted_bug() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::Cluster {
    pub fn leave(&mut self, id: usize) { self.stop_gracefully(id) }
}
