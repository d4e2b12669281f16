//! A host in the simulation of operator procedures: one member's process, volume and cluster.toml.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use electrode::Endpoint;
use electrode::simulation::{Clock, udp_path};
use electrode::types::ReplicaId;

use super::network::Socket;
use super::oracle::{Write, Writes};
use crate::config::{ClusterConfig, Durability};
use crate::core::identity::{BootstrapProbe, Entropy};
use crate::core::{LogReport, LogState, ReplicaConfig, Voters};
use crate::machine::Factory;
use crate::node::driver::Remedy;
use crate::node::startup::open::{OpenError, endpoint_config};
use crate::simulate::encoder::SimEncoder;
use crate::simulate::machine::{Driver, Replica};
use crate::simulate::{Checked, Violation};
use crate::storage::disk::Stepper;
use crate::storage::files::{Files, SimFiles};
use crate::storage::{self, IfEmpty, STATE_FILE};
use crate::util::lock;
use crate::wire::batch;
use crate::wire::history::Position;

/// Hints that appear in log messages and tell the simulated operator which command to run.
pub const UPDATE_CONFIG: &str = "member save";
pub const RECOVER: &str = "run recover";

/// A data directory, with the facts that the invariant checks record about it.
#[derive(Clone, Default)]
pub struct Volume {
    pub files: SimFiles,
    /// The writes that its replica had applied some time before the last background sync.
    pub known_committed: Vec<Write>,
    /// Its replica has voted or acknowledged.
    pub has_promised: bool,
    /// The view and op of its last ack, unless its log is known to be incomplete.
    pub acked: Position,
}

impl Volume {
    /// C11: a log holds the ops that its replica acknowledged, unless the replica knows that it is incomplete.
    pub fn check_acked(&mut self, member: usize, log: LogReport) -> Checked {
        if log.state == LogState::Incomplete {
            self.acked = Position::default();
        }
        if log.view == self.acked.view && log.last_op < self.acked.op {
            return Err(Violation::new(
                "C11",
                member,
                format!("acknowledged op {}, but has {log:?}", self.acked.op),
            ));
        }
        Ok(())
    }

    pub fn has_state(&self) -> bool {
        self.files.read(STATE_FILE).is_ok()
    }
}

#[derive(Default)]
pub enum Process {
    #[default]
    Down,
    Joining(BootstrapProbe),
    Running(Box<Driver>, Stepper),
}

#[derive(Default)]
pub struct Host {
    /// The addresses in its cluster.toml.
    pub configured: Vec<SocketAddr>,
    pub volume: Volume,
    /// The real volume while it is not mounted. The replica then runs on the empty mount point.
    pub unmounted: Option<Volume>,
    /// A copy of the volume and of cluster.toml.
    pub backup: Option<(Volume, Vec<SocketAddr>)>,
    /// The host's wall clock at the start of the simulation, in Unix milliseconds.
    pub epoch_ms: u64,
    /// The operator has switched it off for good.
    pub is_retired: bool,
    /// The voters according to the replica's log, as of its last run with an intact log.
    pub voters: Option<Voters>,
    pub process: Process,
    pub socket: Socket,
    pub started_at: u64,
    pub paused_until: u64,
    pub wake_at: u64,
    /// A sync that the replica waits for takes this many further milliseconds on average.
    pub sync_ms: u8,
    pub auto_recovers: bool,
    /// The writes that the process had applied at its last step, and at the last background sync.
    pub applied: Vec<Write>,
    pub applied_at_sync: Vec<Write>,
    /// Log messages that the simulator has not collected yet.
    pub output: Arc<Mutex<Vec<String>>>,
    /// The log messages since the process started, except those that a later view has made obsolete.
    pub messages: Vec<String>,
}

impl Host {
    pub fn is_down(&self) -> bool {
        matches!(self.process, Process::Down)
    }

    pub fn driver(&mut self) -> Option<&mut Driver> {
        let Process::Running(driver, _) = &mut self.process else { return None };
        Some(driver)
    }

    pub fn replica(&self) -> Option<&Replica> {
        let Process::Running(driver, _) = &self.process else { return None };
        Some(driver.replica())
    }

    /// Returns the member addresses that its process uses.
    pub fn members(&self) -> Vec<SocketAddr> {
        self.replica()
            .map_or_else(|| self.configured.clone(), |replica| replica.addresses().resolve(&self.configured))
    }

    pub fn has_logged(&self, text: &str) -> bool {
        self.messages.iter().any(|message| message.contains(text))
    }

    /// Returns the writes in its state and its log.
    pub fn stored_writes(&self) -> Vec<Write> {
        let Some(replica) = self.replica() else { return Vec::new() };
        let batches = replica.log().entries_from(replica.applied().next());
        let ops =
            batches.flat_map(|batch| batch::open(&batch.payload).expect("a leader wrote it").1.flatten());
        ops.map(|op| op.client).chain(Writes::applied_by(replica).iter().copied()).collect()
    }

    pub fn kill(&mut self) {
        // Fork the files first, so that dropping the storage cannot write to them.
        self.volume.files = self.volume.files.fork();
        self.volume.files.kill();
        (self.process, self.socket, self.paused_until, self.wake_at) = Default::default();
        (self.applied, self.applied_at_sync) = Default::default();
    }

    /// Opens the directory and starts the replica, as a node does.
    pub fn launch(
        &mut self,
        group: &ClusterConfig,
        mut config: ReplicaConfig,
        empty: IfEmpty,
        entropy: Entropy,
        clock: Clock,
    ) -> Result<(), OpenError> {
        let (mut stored, stepper) =
            storage::open_simulated(self.volume.files.clone(), group.durability, &config, empty, entropy)?;
        config.incarnation = stored.persisted.incarnation;
        let mut endpoint = endpoint_config(group, config.me, config.incarnation);
        endpoint.members.clone_from(&self.configured);
        let socket = Box::new(self.socket.clone());
        let mut endpoint = Endpoint::open_simulated(endpoint, socket, udp_path(), clock, Default::default())?;
        if group.durability == Durability::Process {
            endpoint.pin_log(Path::new(""))?;
        }
        let stored_state = stored.load_into(&mut config);
        let mut replica =
            Replica::start_with(endpoint.now_ns(), config, stored_state, Factory::boxed(Writes::default))?;
        if group.durability == Durability::Process {
            replica.configure_syncs(true, self.auto_recovers);
        }
        replica.seed_address_validation(entropy.random);
        let mut driver = Driver::new(endpoint, replica, stored.storage, group.log_slots)?;
        driver.encode_with(Box::<SimEncoder>::default());
        driver.set_hints(Some(|remedy| match remedy {
            Remedy::UpdateConfig | Remedy::MoveMember => Some(UPDATE_CONFIG),
            Remedy::Recover | Remedy::RecoverWithoutMissing => Some(RECOVER),
            _ => None,
        }));
        let output = Arc::clone(&self.output);
        driver.set_notice_callback(move |notice| lock(&output).push(notice.to_string()));
        self.process = Process::Running(Box::new(driver), stepper);
        Ok(())
    }
}

pub fn id(member: usize) -> ReplicaId {
    ReplicaId(member as u8)
}
