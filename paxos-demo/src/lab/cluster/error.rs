//! The error type of local clusters.

use std::io;
use std::path::PathBuf;

use electrode::fabric::FabricError;

use crate::server::choices::BackendChoice;
use crate::server::privileges::PrivilegeError;
use electrode_replica::ConfigError;
use electrode_replica::internal::config::KeyFileError;

/// An error while starting or running a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The backend needs virtual hosts, which cannot be created.
    #[error("the {backend} backend needs a network namespace for each replica: {source}")]
    Fabric { backend: BackendChoice, source: FabricError },
    #[error(transparent)]
    Netns(#[from] FabricError),
    /// A port is in use.
    #[error("port {port} on 127.0.0.1 is in use: {source}; choose another with --resp-port")]
    PortTaken { port: u16, source: io::Error },
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Privileges(#[from] PrivilegeError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Native XDP is unavailable on the virtual hosts.
    #[error("--hook xdp: {0}")]
    XdpPorts(String),
    /// A replica exited.
    #[error("replica {id} exited with {status}; its log:\n{log}")]
    Died { id: usize, status: std::process::ExitStatus, log: String },
    /// The group did not become ready.
    #[error("the group is not ready after {waited_s} s: {state}. Log of replica {silent}:\n{log}")]
    NotReady {
        waited_s: u64,
        state: String,
        /// The first replica that is not ready.
        silent: usize,
        log: String,
    },
    /// Another cluster uses the directory.
    #[error(
        "{} is in use by another `paxos-demo cluster`: stop that one first, or choose another --data-dir",
        dir.display()
    )]
    InUse { dir: PathBuf },
    /// No `cluster` is running in the directory.
    #[error(
        "no `paxos-demo cluster` is running in {}: {source}. Start one with `paxos-demo cluster --data-dir \
         DIR`; restart independently started replicas one at a time with `paxos-demo stop`", dir.display()
    )]
    NoCluster { dir: PathBuf, source: io::Error },
    /// A rolling restart was aborted.
    #[error("not all replicas were restarted: {0}. The group keeps running; fix the cause and retry")]
    NotRestarted(String),
    /// It is not safe to stop any replica.
    #[error("it is not safe to stop a replica, because {0}")]
    Needed(String),
    /// A replica exits after every restart.
    #[error("replica {id} exits repeatedly; its log:\n{log}\n")]
    KeepsEnding { id: usize, log: String },
    /// The user requested a stop.
    #[error("interrupted")]
    Interrupted,
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System { action: String, source: io::Error },
}

impl ClusterError {
    pub(crate) fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let action = action.into();
        move |source| Self::System { action, source }
    }
}
