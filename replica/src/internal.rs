//! What the other crates of this workspace use beyond the documented API. It can change in any release.

pub mod client {
    pub use crate::client::local_listeners::with_listen_addresses;
    pub use crate::client::node_status::{AckMode, AckStatus, GroupStatus, Node, NodeStatus, Reloads};
    pub use crate::client::read_batch::ReadBatcher;
    pub use crate::client::session;
    pub use crate::client::snapshot_download::CopyError;
    pub use crate::client::socket::{
        SocketSet, Transmit, failed_sends, ignore_transient, is_transient, open_socket, udp,
    };
    pub use crate::client::status_client::{RESPONSE_TIMEOUT, StatusClient, backup_donor, leader, voters};
    pub use crate::client::sync::UnsyncedWrites;
}

pub mod config {
    pub use crate::config::key_file::{KeyFile, KeyFileError, KeyIds, edit};
    #[cfg(feature = "simulation")]
    pub use crate::config::{LOG_BYTES_MAX, PAYLOAD_BYTES_MAX_IPV6};
    pub use crate::config::{
        LOG_SLOTS_DEFAULT, MTU_DEFAULT, MTU_MAX, OffloadChoice, PAYLOAD_BYTES_MAX_DEFAULT, PAYLOAD_BYTES_MIN,
        QUORUM_WINDOW_DEFAULT, create_config, save_config, slot_bytes,
    };
}

pub mod core {
    pub use crate::core::client_table::Lookup;
    pub use crate::core::in_flight::{InFlight, InFlightLookup};
    pub use crate::core::large::{Added, COMMAND_BYTES_MAX, ReassemblyBuffers, Results};
    pub use crate::core::service::Service;
    pub use crate::core::snapshot::{Origin, Snapshot, SnapshotError, Verifier};
    pub use crate::core::status::{Counters, PendingRecovery, Status};
    pub use crate::core::{
        Action, CLIENT_SESSIONS_MAX, Fatal, Replica, ReplicaConfig, StartError, StoredState, Voters,
    };
    #[cfg(feature = "simulation")]
    pub use crate::core::{
        log::LogEntry,
        plant::{PlantedBug, PlantedBugs, UnknownPlantedBug},
    };
}

pub mod digest {
    pub use crate::digest::{Digest, HashBeside, HashChain};
}

pub mod node {
    pub use crate::node::local;
    pub use crate::node::local::{LocalClient, LocalTransport};
    pub use crate::node::memory::MemoryGauge;
    pub use crate::node::safe_to_stop::{StopCheck, has_quorum_without};
}

#[cfg(feature = "simulation")]
pub mod simulate {
    pub use crate::simulate::fault_profile::{FaultProfile, LinkModel, MS, Odds};
    pub use crate::simulate::panics::panic_message;
    pub use crate::simulate::{
        Case, Checked, Committed, Coverage, Outcome, PLANT_HINT, Programs, Setting, SteppedNode, Violation,
        operator, run_workload, scenario, workload,
    };
}

pub mod storage {
    pub use crate::storage::files::RealFiles;
    pub use crate::storage::layout::{BOOTSTRAP_BACKUP_FILE, BOOTSTRAP_FILE, RESTORE_MARK_FILE};
    pub use crate::storage::{KernelLog, STATE_FILE, VolumeReport};
    #[cfg(feature = "simulation")]
    pub use crate::storage::{
        Opened,
        disk::Stepper,
        files::{Files, SimFiles},
        whole::{open, open_stepped, snapshot},
    };
}

pub mod wire {
    pub use crate::wire::address::MemberAddresses;
    pub use crate::wire::peer::Refusal;
    pub use crate::wire::sync::{SyncRequest, SyncResponse, TimelineTag};
    pub use crate::wire::{batch, message};
    #[cfg(feature = "simulation")]
    pub use crate::wire::{
        codec,
        peer::{PeerMessage, ViewStart, Vote},
        recovery::Datagram,
    };
}
