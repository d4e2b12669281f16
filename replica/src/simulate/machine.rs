//! A simulated host: shared kernel memory, two CPUs, a socket, a process and a volume.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex};

use electrode::auth;
use electrode::config::{Acks, EndpointConfig};
use electrode::internal::model::params::{BUSY_TRIES, SWAP_TRIES};
use electrode::internal::model::{Kernel, Params, PlantedBugs as KernelPlants, Run};
use electrode::internal::words::mac_word;
use electrode::types::{OpNumber, ReplicaId, View};

use super::bytecode::Object;
use super::dns::DnsView;
use super::frame::Frame;
use super::frame::MAC;
use super::host_clock::HostClock;
use super::volume::Volume;
use crate::config::group::Group;
use crate::core::Action;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::machine::StateMachine;
use crate::node::runtime::Control;
use crate::node::runtime::watchdog::Watchdog;
use crate::node::{Admin, StartMode, Startup};
use crate::storage::IfEmpty;
use crate::storage::disk::Stepper;

pub(super) use crate::node::driver::Driver;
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
    /// If not zero, the program resumes after this many openings of the gate and appends.
    pub gate_changes_left: u32,
}

/// The process of a machine.
pub(super) enum Process {
    Dead,
    /// It waits for DNS or for its peers, and has not opened its directory.
    Starting(Box<Startup>),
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

/// An older copy of a volume, or an empty one for a replacement.
#[derive(Debug)]
pub(super) struct VolumeBackup {
    pub volume: Volume,
    pub if_empty: IfEmpty,
    /// It is restored at the replica's next start.
    pub is_due: bool,
}

/// The work of the storage's threads.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Background {
    Write,
    Sync,
    Housekeeping,
}

/// How much longer than usual the syncs of a host take.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SlowDisk {
    /// Each sync draws its delay from this range.
    pub delay_ns: (u64, u64),
    /// No sync ends before this time.
    pub stalled_until: u64,
}

/// What a process has done since the operator's checks last looked.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub start_mode: Option<StartMode>,
    pub messages: Vec<String>,
    /// The actions that the operator's checks need.
    pub actions: Vec<Action>,
    pub error: Option<String>,
}

/// How a host, or the operator's state machine on it, misbehaves.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    DifferentResponses,
    DifferentDigests,
    /// A write changes the state, and gets a response, that it would not otherwise.
    ChangedRules,
    FailingReads,
    NoFreeMemory,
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

/// A simulated host. Its index equals its member's, except with an operator, who may run a member on several hosts.
pub(super) struct Machine {
    pub member: ReplicaId,
    pub addr: SocketAddr,
    pub dns: DnsView,
    pub is_unplugged: bool,
    pub clock: HostClock,
    /// The wall clock at the start of the simulation, in Unix milliseconds. Only incarnations depend on it.
    pub epoch_ms: u64,
    /// The member addresses in the programs' memory.
    pub peer_addresses: Vec<SocketAddr>,
    /// Whether the programs' log outlives the process, and the log that an earlier process has left.
    pub pins_log: bool,
    pub pinned_log: Option<Kernel>,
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
    pub volume: Volume,
    /// The volume is an older copy, and no process has opened it yet.
    pub is_restored: bool,
    pub stepper: Option<Stepper>,
    /// When each kind of [`Background`] work that is under way was due.
    pub background_due: [Option<u64>; 3],
    /// The disk rejects writes until this time.
    pub full_until: u64,
    pub disk: SlowDisk,
    /// When the save that the process has started ends.
    pub save_ends_at: Option<u64>,
    /// The number of commands that were queued when the running sync of the log began.
    pub syncing_commands: u64,
    pub backup: Option<VolumeBackup>,
    /// The key rotation step that the process uses, and the one that it has last read.
    pub key_step: u32,
    pub key_step_read: u32,
    /// When the sleep of the driver's thread times out.
    pub parked_until: u64,
    pub config_file: ConfigFile,
    /// The cluster.toml that an operator has put on this host.
    pub config: Option<Group>,
    /// The flags `--bootstrap`, `--replace` and `--join`.
    pub if_empty: IfEmpty,
    pub joins: bool,
    /// The operator marks the directory as new before the next start.
    pub gets_mark: bool,
    pub process: Process,
    pub control: Option<Control>,
    pub admin: Option<Admin>,
    pub watchdog: Option<Watchdog>,
    /// The latest sample of the free memory, in bytes.
    pub free_memory: Arc<AtomicI64>,
    pub defect: Arc<Mutex<Option<Defect>>>,
    /// The feature level of the application that its next process runs.
    pub feature_level: u32,
    pub output: Output,
    pub restart: RestartMode,
    /// The host lost power since the process last ran, which loses the kernel log and possibly unsynced files.
    pub lost_power: bool,
    /// The replica has reported that the group waits for the operator (D13).
    pub awaits_operator: bool,
    /// The number of processes that have started on this host, and the incarnation of the last one.
    pub starts: u32,
    pub incarnation: u32,
    /// The number of side effects after which the process is killed.
    pub kill_countdown: Option<u32>,
    /// When the process was asked to shut down.
    pub stopping_since: Option<u64>,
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
    pub(super) fn new(member: usize, addr: SocketAddr, quorum_window: u32) -> Self {
        let mut no_programs = EndpointConfig::new(vec![addr], ReplicaId(0));
        (no_programs.log_slots, no_programs.quorum_window, no_programs.slot_payload_bytes) = (4, 8, Some(64));
        Self {
            member: ReplicaId(member as u8),
            addr,
            dns: DnsView::default(),
            is_unplugged: false,
            clock: HostClock::default(),
            epoch_ms: 0,
            peer_addresses: Vec::new(),
            pins_log: false,
            pinned_log: None,
            kernel: new_kernel(&no_programs, PlantedBugs::NONE),
            object: None,
            memory_trace_count: 0,
            cpus: Default::default(),
            attached: false,
            leaked_programs: Vec::new(),
            missed: vec![FailedClones::default(); quorum_window as usize],
            templates: 0,
            inbox: VecDeque::new(),
            volume: Volume::default(),
            is_restored: false,
            stepper: None,
            background_due: [None; 3],
            key_step_read: 0,
            parked_until: 0,
            config: None,
            if_empty: IfEmpty::New,
            joins: false,
            gets_mark: false,
            control: None,
            admin: None,
            watchdog: None,
            free_memory: Arc::default(),
            defect: Arc::default(),
            feature_level: 0,
            output: Output::default(),
            starts: 0,
            backup: None,
            key_step: 0,
            config_file: ConfigFile::Initial,
            process: Process::Dead,
            restart: RestartMode::Normal,
            lost_power: false,
            awaits_operator: false,
            full_until: 0,
            disk: SlowDisk::default(),
            save_ends_at: None,
            syncing_commands: 0,
            incarnation: 0,
            kill_countdown: None,
            stopping_since: None,
            kill_pending: false,
            paused_until: 0,
            doorbell_armed: false,
            doorbell_rung: false,
            wake_generation: 0,
            wake_at: u64::MAX,
        }
    }

    /// Returns the replica of a running process, unless its state is ahead of a save.
    pub(super) fn replica(&self) -> Option<&Replica> {
        let Process::Asleep(driver) = &self.process else { return None };
        (!driver.is_saving()).then(|| driver.replica())
    }

    pub(super) fn is_dead(&self) -> bool {
        matches!(self.process, Process::Dead)
    }

    /// Takes the files away from the current process, as its death does.
    pub(super) fn close_files(&mut self) {
        self.volume.files = self.volume.files.after_crash();
        (self.stepper, self.background_due, self.save_ends_at) = Default::default();
    }

    /// Stops the kernel programs at once, and discards their pinned log.
    pub(super) fn stop_programs(&mut self) {
        (self.attached, self.pins_log, self.pinned_log) = (false, false, None);
        for cpu in &mut self.cpus {
            cpu.queue.clear();
            cpu.run = None;
        }
    }

    /// Swaps the volume while no process has it open. A pinned log belongs to one directory, so the new one has none.
    pub(super) fn mount(&mut self, volume: Volume) -> Volume {
        self.stop_programs();
        std::mem::replace(&mut self.volume, volume)
    }

    /// Returns whether the programs are detached and have finished running.
    pub(super) fn is_quiescent(&self) -> bool {
        !self.attached && self.cpus.iter().all(|cpu| cpu.run.is_none() && cpu.queue.is_empty())
    }

    /// Returns whether the process is dead or about to die.
    pub(super) fn is_down_or_dying(&self) -> bool {
        let is_dying = self.kill_pending || self.kill_countdown.is_some() || self.stopping_since.is_some();
        is_dying || self.admin.is_none()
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
pub(super) fn new_kernel(config: &EndpointConfig, bugs: PlantedBugs) -> Kernel {
    let mut kernel = Kernel::new(Params {
        config_hash: auth::config_hash(config.config_hash, config.keys.is_some()),
        group: config.group,
        slots: if config.offloads.fast_ack { config.log_slots } else { 1 },
        slot_payload_bytes: config.slot_payload_bytes.expect("a node sets it") as u32,
        window: config.quorum_window,
        incarnation: config.incarnation,
        own: config.addr(),
        me: config.me,
        offload_fast_ack: config.offloads.fast_ack,
        offload_quorum: true,
        log_only: config.acks == Acks::ByCaller,
        lease_required: false,
        authenticated: config.keys.is_some(),
        // The size and hash seed of the kernel read cache.
        answers: config.answers,
        answer_seed: 0,
        partial_checksums: false,
        busy_tries: BUSY_TRIES.min(4),
        swap_tries: SWAP_TRIES,
    });
    kernel.config.members.clone_from(&config.members);
    // The programs' member table has zeros for members that have not joined.
    kernel.config.members.resize(electrode::MEMBERS_MAX, ([0u8; 16], 0).into());
    config.keys.iter().for_each(|keys| kernel.keys = keys.slots());
    kernel.control.own_mac = mac_word(Some(MAC));
    kernel.ignores_socket_requests = bugs.has(PlantedBug::ProgramRepliesInsteadOfSocket);
    // Enable the planted bugs of the kernel model. Each field names the defect that the bug's ID stands for.
    kernel.plants = KernelPlants {
        tag_unchecked: bugs.has(PlantedBug::AnyTagAccepted),
        publish_before_fill: bugs.has(PlantedBug::TailBeforeSlot),
        stale_scratch: bugs.has(PlantedBug::AckFromStaleScratch),
        shared_scratch: bugs.has(PlantedBug::ScratchSharedByCpus),
        source_unchecked: bugs.has(PlantedBug::SourceUnchecked),
        vote_by_or: bugs.has(PlantedBug::AckBitsIgnoreRound) || bugs.has(PlantedBug::UntaggedMaxima),
        untagged_maxima: bugs.has(PlantedBug::UntaggedMaxima),
        reuse_unreleased: bugs.has(PlantedBug::SlotReusedBeforeRelease),
        duplicate_unchecked: bugs.has(PlantedBug::DuplicateAckSkipsGate),
        torn_gate: bugs.has(PlantedBug::DuplicateAckSkipsGate),
        clock_unchecked: bugs.has(PlantedBug::ReadCacheIgnoresExpiry),
        durable_ignored: bugs.has(PlantedBug::DuplicateAckedBeforeDurable),
        stale_tail: bugs.has(PlantedBug::KernelWithoutLogReportsTail),
    };
    kernel
}
