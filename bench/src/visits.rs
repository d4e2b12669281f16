//! `scripts/bench --visits`: compares the writes of Electrode and openraft, with all members in this process.
//!
//! | system | what it is |
//! |---|---|
//! | `ebpf` `udp` | [`electrode_replica::Node`], a thread each, with kernel programs and without (`visits/nodes.rs`) |
//! | `openraft` | openraft over TCP (`visits/raft.rs`, feature `openraft`) |
//! | `openraft-memory` | the same members, which call each other's functions: there is no network |
//!
//! The service is the tutorial's [`Visits`]. Each member has its own virtual host, except in
//! `openraft-memory`. The closed-loop writers are tasks on a multi-threaded tokio runtime, as under
//! `#[tokio::main]`. openraft's members share that runtime.
//!
//! Every response is checked ([`history`]), as is every member's final state.

pub mod history;
mod load;
mod nodes;
#[cfg(feature = "openraft")]
mod raft;
pub mod report;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use clap::ValueEnum;
use electrode::fabric::FabricError;
use electrode_replica::{App, At, Durability, OpenError};
use paxos_demo::lab::stop::Stop;
use serde::{Deserialize, Serialize};

use self::history::History;
use self::report::Run;

/// Visit counts by page. A write increments a count and returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visits(BTreeMap<String, u64>);

impl Visits {
    fn visit(&mut self, page: String) -> u64 {
        let count = self.0.entry(page).or_default();
        *count += 1;
        *count
    }

    fn count(&self, page: &str) -> u64 {
        self.0.get(page).copied().unwrap_or(0)
    }
}

impl App for Visits {
    type Command = String;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, page: String, _: At) -> u64 {
        self.visit(page)
    }

    fn read(&self, page: String) -> u64 {
        self.count(&page)
    }
}

/// A running group, with one member that receives the writes.
trait Service: Send + Sync + 'static {
    /// Counts a visit.
    fn write(&self, page: String) -> impl Future<Output = Result<u64, String>> + Send;

    /// Reads a page's count from one member's local state.
    fn count(&self, member: usize, page: &str) -> impl Future<Output = Result<u64, String>> + Send;
}

/// A system under comparison.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Electrode's nodes with the eBPF offloads.
    Ebpf,
    /// Electrode's nodes over kernel UDP.
    Udp,
    /// openraft over TCP.
    Openraft,
    /// openraft without a network.
    OpenraftMemory,
}

impl System {
    /// Returns the name used on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ebpf => "ebpf",
            Self::Udp => "udp",
            Self::Openraft => "openraft",
            Self::OpenraftMemory => "openraft-memory",
        }
    }

    /// Returns the reason if the system cannot be measured with writes to this node.
    pub fn unavailable_reason(self, target: WriteTarget) -> Option<&'static str> {
        match self {
            Self::Ebpf | Self::Udp => None,
            _ if !cfg!(feature = "openraft") => Some("this was built without the feature `openraft`"),
            _ if target == WriteTarget::Follower => {
                Some("its followers do not forward writes; the application has to")
            }
            _ => None,
        }
    }

    /// Returns the caveats to print with the system's results.
    pub fn note(self) -> Option<&'static str> {
        match self {
            Self::Ebpf | Self::Udp => None,
            Self::Openraft => Some(
                "openraft: the log is synced with durability `disk`, and otherwise only in memory; pipelined replication over TCP; each member on \
                 its own virtual host, as with ebpf and udp.",
            ),
            Self::OpenraftMemory => Some(
                "openraft-memory: no network. Members call each other's functions, so nothing is encoded and nothing \
                 crosses the kernel.",
            ),
        }
    }
}

/// The node to which the writers submit commands.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WriteTarget {
    /// The leader.
    #[default]
    Leader,
    /// A follower, which forwards every write.
    Follower,
}

/// The parameters of one run.
#[derive(Copy, Clone, Debug)]
pub struct Spec {
    /// The system to measure.
    pub system: System,
    /// Number of members in the group.
    pub members: usize,
    /// Writer tasks.
    pub writers: usize,
    /// The node that receives the writes.
    pub at: WriteTarget,
    /// Length of the measured window.
    pub seconds: f64,
    /// Index of the repetition, from 0.
    pub repeat: usize,
}

/// The results and responses of one run.
#[derive(Debug)]
pub struct Measured {
    /// The measurements.
    pub run: Run,
    /// All responses.
    pub history: History,
}

/// An error that aborts a run.
#[derive(Debug, thiserror::Error)]
pub enum VisitsError {
    /// The virtual hosts could not be set up.
    #[error(transparent)]
    Fabric(#[from] FabricError),
    /// An Electrode node failed to start.
    #[error("member {id}: {source}")]
    Open {
        /// The member's ID.
        id: usize,
        /// The underlying error.
        source: OpenError,
    },
    /// The group did not become ready to serve requests.
    #[error("{} is unavailable: {reason}", system.as_str())]
    NotReady {
        /// The affected system.
        system: System,
        /// Its error message.
        reason: String,
    },
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The failed action.
        action: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// A signal interrupted the run.
    #[error("interrupted; all temporary resources were removed")]
    Interrupted,
}

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a group, runs the writers, and checks every response and every member.
pub fn measure(spec: &Spec, stop: &Stop) -> Result<Measured, VisitsError> {
    measure_with(spec, Durability::Memory, stop)
}

/// Like [`measure`], with the logs in `$TMPDIR`. openraft syncs its log with `disk`, and otherwise keeps it only in memory.
pub fn measure_with(spec: &Spec, durability: Durability, stop: &Stop) -> Result<Measured, VisitsError> {
    let dir = tempfile::TempDir::with_prefix("bench-visits-")
        .map_err(|source| VisitsError::System { action: "create a temporary directory", source })?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| VisitsError::System { action: "start the writers' threads", source })?;
    let measured = match spec.system {
        System::Ebpf | System::Udp => nodes::start(spec, durability, dir.path(), &runtime)
            .and_then(|group| load::run(&runtime, group, spec, stop)),
        #[cfg(feature = "openraft")]
        System::Openraft | System::OpenraftMemory => {
            let logs = (durability == Durability::Disk).then(|| dir.path());
            raft::start(spec, logs, &runtime).and_then(|group| load::run(&runtime, group, spec, stop))
        }
        #[cfg(not(feature = "openraft"))]
        System::Openraft | System::OpenraftMemory => unreachable!("unavailable systems are skipped"),
    };
    // This cancels the remaining tasks and closes their sockets.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    measured
}
