//! A simulated host: shared kernel memory, two CPUs, a socket, a process and a disk.

use std::collections::VecDeque;
use std::net::SocketAddr;

use electrode::auth;
use electrode::model::params::{BUSY_TRIES, SWAP_TRIES};
use electrode::model::{Kernel, Params, PlantedBugs as KernelPlants, Run};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::words::mac_word;

use super::bytecode::Object;
use super::disk::Disk;
use super::fault_profile::FaultProfile;
use super::frame::Frame;
use super::frame::MAC;
use crate::config::{ClusterConfig, Durability};
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::machine::StateMachine;

pub(super) type Driver = crate::node::driver::Driver<Box<dyn StateMachine>>;
pub(super) type Replica = crate::core::Replica<Box<dyn StateMachine>>;

/// The size of the kernel read cache. It is small, to force evictions.
pub(super) const READ_CACHE_ENTRIES: u32 = 4;

/// One CPU that handles ingress.
#[derive(Debug, Default)]
pub(super) struct Cpu {
    pub queue: VecDeque<Frame>,
    /// The running program.
    pub run: Option<Run>,
    pub is_stalled: bool,
    /// The program stays stalled until this time, even if it was scheduled to resume earlier.
    pub stalled_until: u64,
}

/// The process of a machine.
pub(super) enum Process {
    Dead,
    /// Between steps.
    Asleep(Box<Driver>),
    /// Within a step, possibly preempted.
    Running,
}

/// How a replica restarts after it has died.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum RestartMode {
    /// With its disk intact.
    Normal,
    /// It stays down. This also models a lost data directory without `--bootstrap` (D6).
    Never,
    /// With an empty data directory, and `--bootstrap` at every start. `replaced` is set once the disk has been swapped.
    Wiped { replaced: bool },
    /// With the data directory of an earlier bootstrap (D8).
    OldCluster { replaced: bool },
}

impl RestartMode {
    pub(super) fn is_old_cluster(self) -> bool {
        matches!(self, Self::OldCluster { .. })
    }
}

/// L7: the peers for which the egress program failed to clone a round's broadcast.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct FailedClones {
    pub op: OpNumber,
    pub view: View,
    pub peers: u32,
}

/// An older copy of a disk.
#[derive(Clone, Debug)]
pub(super) struct DiskBackup {
    pub disk: Disk,
    /// It is restored at the replica's next start.
    pub is_due: bool,
}

/// The state of a member's cluster.toml.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum ConfigFile {
    /// Lists the members that existed when this one joined.
    Initial,
    /// Unchanged, but this incarnation has asked the operator for an update.
    UpdateRequested,
    /// Lists all members.
    Current,
}

/// A simulated host.
pub(super) struct Machine {
    pub addr: SocketAddr,
    /// The programs' memory. With real bytecode, this is a copy for the checker.
    pub kernel: Kernel,
    /// The loaded bytecode, if it is used.
    pub object: Option<Object>,
    /// How many times the kernel memory has been traced.
    pub memory_trace_count: u32,
    pub cpus: [Cpu; 2],
    /// Whether the programs are attached.
    pub attached: bool,
    /// Programs of earlier incarnations that a planted bug has left attached.
    pub leaked_programs: Vec<Kernel>,
    pub missed: Vec<FailedClones>,
    /// The number of broadcast templates (datagrams to be cloned for each peer) that the egress program has seen.
    pub templates: u64,
    /// The socket's receive queue.
    pub inbox: VecDeque<(Vec<u8>, SocketAddr)>,
    pub disk: Disk,
    /// The disk rejects writes until this time.
    pub full_until: u64,
    /// The delay that a scenario adds to each log sync or, in `memory` mode, to each save of the view.
    pub sync_delay_ns: u64,
    pub is_saving: bool,
    pub backup: Option<DiskBackup>,
    /// The key rotation step that the process has loaded.
    pub key_step: u32,
    pub config_file: ConfigFile,
    pub process: Process,
    pub restart: RestartMode,
    /// The host lost power since the process last ran, which loses the kernel log and possibly unsynced files.
    pub lost_power: bool,
    /// The replica has reported that the group waits for the operator (D13).
    pub awaits_operator: bool,
    /// The current incarnation, or 0 before the first start.
    pub incarnation: u32,
    /// The number of side effects after which the process is killed.
    pub kill_countdown: Option<u32>,
    /// The deadline of a graceful shutdown, by the host's clock. The process exits earlier once it is not the leader.
    pub shutdown_deadline: Option<u64>,
    /// The process was killed while preempted.
    pub kill_pending: bool,
    /// The process is paused until this time.
    pub paused_until: u64,
    /// The process has asked the programs to wake it.
    pub doorbell_armed: bool,
    /// A program has signalled a wake-up.
    pub doorbell_rung: bool,
    pub wake_generation: u64,
    pub wake_at: u64,
}

impl Machine {
    pub(super) fn new(id: usize, config: &ClusterConfig, profile: &FaultProfile) -> Self {
        Self {
            addr: config.replicas[id],
            kernel: new_kernel(id, config, profile, 0, PlantedBugs::NONE),
            object: None,
            memory_trace_count: 0,
            cpus: Default::default(),
            attached: false,
            leaked_programs: Vec::new(),
            missed: vec![FailedClones::default(); config.quorum_window as usize],
            templates: 0,
            inbox: VecDeque::new(),
            disk: Disk::default(),
            backup: None,
            key_step: 0,
            config_file: ConfigFile::Initial,
            process: Process::Dead,
            restart: RestartMode::Normal,
            lost_power: false,
            awaits_operator: false,
            full_until: 0,
            sync_delay_ns: 0,
            is_saving: false,
            incarnation: 0,
            kill_countdown: None,
            shutdown_deadline: None,
            kill_pending: false,
            paused_until: 0,
            doorbell_armed: false,
            doorbell_rung: false,
            wake_generation: 0,
            wake_at: u64::MAX,
        }
    }

    /// Returns whether the programs are detached and have finished running.
    pub(super) fn is_quiescent(&self) -> bool {
        !self.attached && self.cpus.iter().all(|cpu| cpu.run.is_none() && cpu.queue.is_empty())
    }

    /// Returns whether the process is dead or about to die.
    pub(super) fn is_down_or_dying(&self) -> bool {
        let is_dying = self.kill_pending || self.kill_countdown.is_some() || self.shutdown_deadline.is_some();
        is_dying || matches!(self.process, Process::Dead)
    }

    pub(super) fn is_restore_due(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.is_due)
    }

    /// L7: counts a broadcast template that reaches the egress program.
    pub(super) fn count_template(&mut self) {
        match &self.object {
            Some(object) => object.count_template(),
            None => self.templates += 1,
        }
    }

    /// L7: records that the clone for `peer` failed.
    pub(super) fn record_missed(&mut self, op: OpNumber, view: View, peer: usize) {
        if let Some(object) = &self.object {
            return object.record_missed(op, view, peer);
        }
        let missed = self.missed_at(op);
        if (missed.op, missed.view) == (op, view) {
            missed.peers |= 1 << peer;
        }
    }

    pub(super) fn missed_at(&mut self, op: OpNumber) -> &mut FailedClones {
        let index = op.0 as usize & (self.missed.len() - 1);
        &mut self.missed[index]
    }
}

/// Creates fresh kernel memory for an incarnation (D1).
pub(super) fn new_kernel(
    id: usize,
    config: &ClusterConfig,
    profile: &FaultProfile,
    incarnation: u32,
    bugs: PlantedBugs,
) -> Kernel {
    let mut kernel = Kernel::new(Params {
        config_hash: auth::config_hash(config.config_hash(), profile.authenticated),
        group: config.group,
        slots: config.log_slots,
        slot_payload_bytes: profile.slot_bytes(id, incarnation) as u32,
        window: config.quorum_window,
        incarnation,
        own: config.replicas[id],
        me: ReplicaId(id as u8),
        offload_fast_ack: true,
        offload_quorum: true,
        log_only: profile.durability == Durability::Disk,
        lease_required: false,
        authenticated: profile.authenticated,
        // The size and hash seed of the kernel read cache.
        answers: READ_CACHE_ENTRIES,
        answer_seed: 0,
        partial_checksums: false,
        busy_tries: BUSY_TRIES.min(4),
        swap_tries: SWAP_TRIES,
    });
    kernel.config.members = config.replicas.clone();
    kernel.control.own_mac = mac_word(Some(MAC));
    // Enable the planted bugs of the kernel model. Each field names the defect that the bug's ID stands for.
    kernel.plants = KernelPlants {
        tag_unchecked: bugs.has(PlantedBug::K1),
        publish_before_fill: bugs.has(PlantedBug::A1),
        stale_scratch: bugs.has(PlantedBug::A2),
        shared_scratch: bugs.has(PlantedBug::A3),
        source_unchecked: bugs.has(PlantedBug::A7),
        vote_by_or: bugs.has(PlantedBug::A8) || bugs.has(PlantedBug::P13),
        untagged_maxima: bugs.has(PlantedBug::P13),
        reuse_unreleased: bugs.has(PlantedBug::A11),
        duplicate_unchecked: bugs.has(PlantedBug::P8),
        torn_gate: bugs.has(PlantedBug::P8),
        clock_unchecked: bugs.has(PlantedBug::P22),
        durable_ignored: bugs.has(PlantedBug::P10),
    };
    kernel
}
