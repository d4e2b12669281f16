//! Names from earlier releases. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

use electrode_replica::node::local::LocalTransport;
use electrode_store::command::Command;

use crate::redis::command::Refusal;
use crate::redis::local::Client;
use crate::redis::pipeline::Pipeline;
use crate::redis::remote::Remote;

pub(crate) mod cli {
    pub use crate::cli::NamespaceError as ReachError;
    pub use crate::cli::WaitCondition as Moment;
    #[cfg(not(electrode_server))]
    pub use crate::lab::stop;
    pub use crate::server::{privileges, serve};
}

#[cfg(not(electrode_server))]
pub(crate) mod groups_run {
    pub use crate::lab::groups::run::misdelivered_packets as heard_of_others;
}

#[cfg(not(electrode_server))]
pub(crate) mod lab_soak {
    pub use crate::lab::soak::{
        Sample as Held, accounting as ledger, counter_snapshot as cut, leaks as judge,
    };
}

#[cfg(not(electrode_server))]
pub(crate) mod soak_leaks {
    pub use crate::lab::soak::leaks::can_check_memory as memory_is_judged;
    pub use crate::lab::soak::leaks::find_leaks as judge;
}

#[cfg(not(electrode_server))]
pub(crate) mod soak_leftovers {
    pub use crate::lab::soak::leftovers::Resources as Traces;
}

#[cfg(not(electrode_server))]
pub(crate) mod soak_sample {
    pub use crate::lab::soak::sample::Usage as Holding;
}

pub(crate) mod redis {
    pub use crate::redis::listeners as doors;
}

pub(crate) mod redis_connection {
    pub use crate::redis::connection::close_gracefully as part;
}

pub(crate) mod redis_listeners {
    pub use crate::redis::listeners::{Listeners as Doors, UnixSocket as UnixDoor};
}

pub(crate) mod redis_remote {
    pub use crate::redis::remote::ReplyBudget as Room;
}

pub(crate) mod cli_commands {
    pub use crate::cli::commands::run_and_report as run_and_say;
}

pub(crate) mod server_privileges {
    pub use crate::server::privileges::chown_to_user as give_to;
}

#[cfg(not(electrode_server))]
pub(crate) mod bench_table {
    pub use crate::lab::bench::table::{format_rounded as short, format_thousands as grouped};
}

#[cfg(not(electrode_server))]
pub(crate) mod bench_under_load {
    pub use crate::lab::bench::under_load::LoadMonitor as Watch;
}

#[cfg(not(electrode_server))]
pub(crate) mod lab_cluster {
    pub use crate::lab::cluster::Placement as Site;
}

#[cfg(not(electrode_server))]
pub(crate) mod lab_failover {
    pub use crate::lab::failover::Downtime as Waits;
}

#[cfg(not(electrode_server))]
pub(crate) mod lab_report {
    pub use crate::lab::report::non_default_mtu as jumbo;
}

#[cfg(not(electrode_server))]
pub(crate) mod soak_counter_snapshot {
    pub use crate::lab::soak::counter_snapshot::CounterSnapshot as Cut;
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
pub mod simulate_story {
    pub use crate::simulate::scenario::{
        Failure as Spoiled, ParseError as StoryError, Scenario as Story, ScenarioResult as Told,
    };
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::bench::progress::Progress {
    pub fn moved(&mut self, fraction: f64, requests_per_second: f64) { self.update(fraction, requests_per_second) }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::bench::under_load::LoadMonitor<'_> {
    pub fn passed(&self) -> std::time::Duration { self.elapsed() }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::process::ReplicaProcess {
    pub fn dismiss(&self) { self.request_graceful_stop() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Client {
    pub fn take_status(&mut self, status: Option<electrode_replica::client::node_status::NodeStatus>) { self.set_status(status) }
    pub fn is_let_in(&self) -> bool { self.is_authenticated() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Pipeline {
    pub fn answered(&mut self, reply: &crate::redis::wire::Reply, protocol: crate::redis::wire::Protocol) { self.push_reply(reply, protocol) }
    pub fn written(&mut self) { self.release_budget() }
    pub async fn ask(&mut self, command: &Command<'_>) -> Result<Vec<u8>, Refusal> { self.request(command).await }
    pub fn holds_room(&self) -> bool { self.holds_budget() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Remote {
    pub fn beside(self, member: usize, transport: &LocalTransport) -> Self { self.with_local_transport(member, transport) }
    pub fn holds_room(&self) -> bool { self.holds_budget() }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulate::scenario::Scenario {
    pub fn tell(&self, seed: u64, bugs: electrode_replica::core::plant::PlantedBugs) -> electrode_replica::simulate::scenario::ScenarioResult { self.run(seed, bugs) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::passwords::Passwords {
    pub fn has(&self, candidate: &[u8]) -> Result<bool, crate::redis::passwords::PasswordError> { self.verify(candidate) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::wire::Progress {
    pub fn of_arguments(bytes_max: usize) -> Self { Self::with_argument_limit(bytes_max) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::scripts::Scripts {
    pub fn forget(&self) { self.clear() }
    pub fn keep(&self, source: &[u8]) -> (String, std::sync::Arc<[u8]>) { self.add(source) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::wire::Excess {
    pub fn pass(&mut self, input: &[u8]) -> Result<(usize, bool), crate::redis::wire::ProtocolError> { self.skip(input) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> crate::redis::connection::Connection<S> {
    pub fn with_arguments_of(self, bytes_max: usize) -> Self { self.with_argument_limit(bytes_max) }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::process::ReplicaProcess {
    pub fn leave(&mut self, timeout: std::time::Duration) { self.stop_gracefully(timeout) }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulate::scenario::Scenario {
    pub fn plant(&self) -> electrode_replica::core::plant::PlantedBug { self.planted_bug() }
}

#[cfg(not(electrode_server))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::lab::cluster::Cluster {
    pub fn leave(&mut self, id: usize) { self.stop_gracefully(id) }
}
