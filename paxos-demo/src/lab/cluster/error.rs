//! Why a group does not run.

use std::io;
use std::path::PathBuf;

use electrode::fabric::FabricError;

use crate::cli::BackendChoice;
use crate::cli::privileges::PrivilegeError;
use electrode_replica::node::config::ConfigError;
use electrode_replica::node::key_file::KeyFileError;

/// Why a group does not run.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The virtual hosts cannot be made, and the backend needs them.
    #[error("the {backend} backend needs a network namespace for each replica: {source}")]
    Fabric {
        /// The backend that was asked for.
        backend: BackendChoice,
        /// Why they cannot be made.
        source: FabricError,
    },
    /// A namespace cannot be used.
    #[error(transparent)]
    Netns(#[from] FabricError),
    /// A port is taken.
    #[error("port {port} on 127.0.0.1 is in use: {source}; choose another with --resp-port")]
    PortTaken {
        /// The port.
        port: u16,
        /// What the system said.
        source: io::Error,
    },
    /// No key file can be made.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The replicas cannot run as the user that they should.
    #[error(transparent)]
    Privileges(#[from] PrivilegeError),
    /// The configuration cannot be written, or is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Native XDP cannot be had on the virtual hosts.
    #[error("--hook xdp: {0}")]
    XdpPorts(String),
    /// A replica did not start or ended.
    #[error("replica {id} exited with {status}; its log:\n{log}")]
    Died {
        /// Its index.
        id: usize,
        /// How it ended.
        status: std::process::ExitStatus,
        /// The end of its log.
        log: String,
    },
    /// The group does not serve.
    #[error("the group is not ready after {waited_s} s: {state}. Log of replica {silent}:\n{log}")]
    NotReady {
        /// How long it was waited for.
        waited_s: u64,
        /// What each replica says.
        state: String,
        /// The first replica that is not ready.
        silent: usize,
        /// The end of its log.
        log: String,
    },
    /// Another group lives there.
    #[error(
        "{} is in use by another `paxos-demo cluster`: stop that one first, or choose another --data-dir",
        dir.display()
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// No `cluster` answers for the directory.
    #[error(
        "no `paxos-demo cluster` is running in {}: {source}. Start one with `paxos-demo cluster --data-dir \
         DIR`; restart independently started replicas one at a time with `paxos-demo stop`", dir.display()
    )]
    NoCluster {
        /// The directory.
        dir: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A rolling restart came to its end before its time.
    #[error("not all replicas were restarted: {0}. The group keeps running; fix the cause and retry")]
    NotRestarted(String),
    /// Nobody may leave.
    #[error("it is not safe to stop a replica, because {0}")]
    Needed(String),
    /// A replica does not come back.
    #[error("replica {id} exits repeatedly; its log:\n{log}\n")]
    KeepsEnding {
        /// Its index.
        id: usize,
        /// The end of its log.
        log: String,
    },
    /// The user does not want it any more.
    #[error("interrupted")]
    Interrupted,
    /// The system refused something.
    #[error("cannot {action}: {source}")]
    System {
        /// What was tried.
        action: String,
        /// What the system said.
        source: io::Error,
    },
}

impl ClusterError {
    pub(crate) fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let action = action.into();
        move |source| Self::System { action, source }
    }
}
