//! Paths of earlier releases. The crate root re-exports them, hidden from the documentation.

pub(crate) mod renamed;

pub use crate::cli::commands;
pub use crate::lab::{bench, cluster, demo, failover, groups, load, measure, report, soak, stop, workload};
pub use crate::redis as resp;
pub use crate::server::{privileges, serve};
pub use crate::simulate::linearize;
pub use crate::store as state_machine;
pub use crate::store::{client, session};

pub use electrode_replica::core::{
    arena, batcher, client_table, in_flight, large, log, plant, snapshot, status,
};
pub use electrode_replica::digest;
pub use electrode_replica::node::{config, key_file, process as node};
pub use electrode_replica::storage::{self, encoder};
pub use electrode_replica::wire::{batch, codec, message, peer};

/// The protocol state of one replica. It performs no I/O.
pub mod replica {
    pub use electrode_replica::core::{
        Action, BatchFlaw, CLIENT_SESSIONS_MAX, Electorate, Fatal, GateRole, Memory, ReplicaConfig,
        ReplicaConfigError, StartError, WINDOW_OPS, Warning, leader_of,
    };

    /// A member that replicates the store.
    pub type Replica = electrode_replica::core::Replica<crate::store::KvStore>;
}

/// The store and its client table.
pub mod service {
    /// The replicated state.
    pub type Service = electrode_replica::core::service::Service<crate::store::KvStore>;
}

/// A replica with its endpoint and its storage.
pub mod driver {
    pub use electrode_replica::node::driver::{DriverError, Observer};

    /// A replica of the store with its endpoint.
    pub type Driver = electrode_replica::node::driver::Driver<crate::store::KvStore>;
}
