//! The library behind `paxos-demo`: a replicated key-value store for Redis clients, built on [`electrode_replica`].
//! It also contains a local cluster launcher, benchmarks and a deterministic simulator.
//!
//! | module | contents |
//! |---|---|
//! | [`store`] | the state machine (keys, values and expiry) and its UDP client |
//! | [`redis`] | the Redis (RESP) front-end |
//! | [`metrics`] | Prometheus metrics and health probes |
//! | [`cli`] | the command line and the replica process |
//! | [`lab`] | local clusters, load generators and reports |
//! | [`simulate`] | fault injection in virtual time, and a linearizability checker |
//!
//! To replicate your own state machine, depend on [`electrode_replica`] directly. This crate re-exports its modules,
//! specialised for the store, so that programs written against version 0.1.0 still compile.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

// The standard ones panic once nobody reads the output any more: that must end no replica, and no cluster.
#[cfg(not(test))]
macro_rules! println {
    ($($text:tt)*) => {{
        $crate::note_output(std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*))));
    }};
}
#[cfg(not(test))]
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

static OUTPUT_LOST: AtomicBool = AtomicBool::new(false);

/// Whoever stops reading has read enough; a disk that is full has lost something.
#[cfg_attr(test, expect(dead_code))]
fn note_output(written: io::Result<()>) {
    if written.is_err_and(|error| error.kind() != ErrorKind::BrokenPipe) {
        OUTPUT_LOST.store(true, Ordering::Relaxed);
    }
}

fn is_output_lost() -> bool {
    OUTPUT_LOST.load(Ordering::Relaxed)
}

pub mod cli;
pub mod lab;
pub mod metrics;
pub mod redis;
pub mod simulate;

pub use cli::{commands, privileges, serve, stop};
pub use electrode_store as store;
pub use lab::{bench, cluster, demo, failover, groups, load, measure, report, soak, workload};
pub use redis as resp;
pub use simulate::linearize;
pub use store as state_machine;
pub use store::{client, session};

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
