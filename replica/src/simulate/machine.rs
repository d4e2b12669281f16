//! One machine: the memory that kernel and process share, two CPUs, a socket, a process, a disk.

use std::collections::VecDeque;
use std::net::SocketAddr;

use electrode::auth;
use electrode::model::params::{BUSY_TRIES, SWAP_TRIES};
use electrode::model::{Kernel, Params, Plants as KernelPlants, Run};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::words::mac_word;

use super::bytecode::Object;
use super::disk::Disk;
use super::frame::Frame;
use super::frame::MAC;
use super::weather::Weather;
use crate::config::{ClusterConfig, Durability};
use crate::core::plant::{Plant, Plants};
use crate::machine::StateMachine;

pub(super) type Driver = crate::node::driver::Driver<Box<dyn StateMachine>>;
pub(super) type Replica = crate::core::Replica<Box<dyn StateMachine>>;

/// Answers that a leader's kernel can give by itself: fewer than there are questions.
pub(super) const ANSWERS: u32 = 4;

/// One CPU that handles ingress.
#[derive(Debug, Default)]
pub(super) struct Cpu {
    /// Frames that wait for it.
    pub queue: VecDeque<Frame>,
    /// The program at work, and whether it has logged what it will acknowledge.
    pub run: Option<Run>,
    pub planned: bool,
    /// It stands until then, whenever it was to go on.
    pub held_until: u64,
}

/// The process of a machine.
pub(super) enum Process {
    /// There is none.
    Dead,
    /// It sleeps, or waits for its turn.
    Asleep(Box<Driver>),
    /// It is in the middle of a step, maybe interrupted there.
    Running,
}

/// What becomes of a replica once it has died.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It comes back with what is on its disk.
    Returns,
    /// It never does: so it is, too, where the data directory is lost and nobody asks for a first life (D6).
    Gone,
    /// Its data directory is lost, and its operator asks for a first life whenever it is started.
    BeginsAnew { wiped: bool },
    /// It comes back with the data directory of another founding (D8).
    IsOfThePast { replaced: bool },
}

impl Fate {
    pub(super) fn is_of_the_past(self) -> bool {
        matches!(self, Self::IsOfThePast { .. })
    }
}

/// L7: what a broadcast round missed; the word beside a round that only egress writes.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Missed {
    pub op: OpNumber,
    pub view: View,
    pub peers: u32,
}

/// An older copy of a disk.
#[derive(Clone, Debug)]
pub(super) struct Copied {
    pub disk: Disk,
    /// It is put back when the replica starts next.
    pub is_due: bool,
}

/// The cluster.toml of a member.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum File {
    /// It names those who were there when the member came.
    AsAtFirst,
    /// The member has asked its operator for a newer one, in this life.
    Doubted,
    /// It names all.
    Whole,
}

/// One machine.
pub(super) struct Machine {
    pub addr: SocketAddr,
    /// Memory of the programs; where these are bytecode, a copy of it for those who check.
    pub kernel: Kernel,
    /// The programs of this life, where they are bytecode.
    pub object: Option<Object>,
    /// How often its memory went into the trace.
    pub memory_traced: u32,
    pub cpus: [Cpu; 2],
    /// Whether the programs are on their hooks.
    pub attached: bool,
    /// Programs of earlier lives that never left (only planted).
    pub ghosts: Vec<Kernel>,
    pub missed: Vec<Missed>,
    pub carriers: u64,
    /// What waits in the socket.
    pub inbox: VecDeque<(Vec<u8>, SocketAddr)>,
    pub disk: Disk,
    /// It takes nothing until then.
    pub full_until: u64,
    /// What a story adds to each sync of its log, or where it keeps none to each save of its view; and whether one is under way.
    pub slower_ns: u64,
    pub is_saving: bool,
    /// A copy that somebody made of it.
    pub copy: Option<Copied>,
    /// The step of the key file that its process has read.
    pub key_step: u32,
    /// What its cluster.toml knows of those who came by the log.
    pub file: File,
    pub process: Process,
    pub fate: Fate,
    /// It lost its power since its process last ran: what was in files may be gone, and the kernel's log is.
    pub lost_power: bool,
    /// The replica has reported that the group waits for the operator (D13).
    pub awaits_operator: bool,
    /// Number of this life, 0 before the first.
    pub life: u32,
    /// The process shall die at this many more effects.
    pub dies_in: Option<u32>,
    /// It was asked to stop, and ends once another one leads, or then by its clock.
    pub leaves_by: Option<u64>,
    /// It was killed while it was interrupted.
    pub doomed: bool,
    /// It was stopped until then.
    pub stopped_until: u64,
    /// Doorbells are armed.
    pub armed: bool,
    /// One rang.
    pub rang: bool,
    pub ticket: u64,
    pub wake_at: u64,
}

impl Machine {
    pub(super) fn new(id: usize, config: &ClusterConfig, weather: &Weather) -> Self {
        Self {
            addr: config.replicas[id],
            kernel: memory(id, config, weather, 0, Plants::NONE),
            object: None,
            memory_traced: 0,
            cpus: Default::default(),
            attached: false,
            ghosts: Vec::new(),
            missed: vec![Missed::default(); config.quorum_window as usize],
            carriers: 0,
            inbox: VecDeque::new(),
            disk: Disk::default(),
            copy: None,
            key_step: 0,
            file: File::AsAtFirst,
            process: Process::Dead,
            fate: Fate::Returns,
            lost_power: false,
            awaits_operator: false,
            full_until: 0,
            slower_ns: 0,
            is_saving: false,
            life: 0,
            dies_in: None,
            leaves_by: None,
            doomed: false,
            stopped_until: 0,
            armed: false,
            rang: false,
            ticket: 0,
            wake_at: u64::MAX,
        }
    }

    /// Whether no program of this machine is at work or about to be.
    pub(super) fn quiet(&self) -> bool {
        !self.attached && self.cpus.iter().all(|cpu| cpu.run.is_none() && cpu.queue.is_empty())
    }

    /// L7: a carrier meets the program that makes copies of it.
    pub(super) fn meet_carrier(&mut self) {
        match &self.object {
            Some(object) => object.meet_carrier(),
            None => self.carriers += 1,
        }
    }

    /// L7: the copy for `peer` does not leave.
    pub(super) fn miss(&mut self, op: OpNumber, view: View, peer: usize) {
        if let Some(object) = &self.object {
            return object.miss(op, view, peer);
        }
        let missed = self.missed_at(op);
        if (missed.op, missed.view) == (op, view) {
            missed.peers |= 1 << peer;
        }
    }

    pub(super) fn missed_at(&mut self, op: OpNumber) -> &mut Missed {
        let index = op.0 as usize & (self.missed.len() - 1);
        &mut self.missed[index]
    }
}

/// Fresh kernel memory for a life (D1).
pub(super) fn memory(
    id: usize,
    config: &ClusterConfig,
    weather: &Weather,
    incarnation: u32,
    plants: Plants,
) -> Kernel {
    let mut kernel = Kernel::new(Params {
        config_hash: auth::config_hash(config.config_hash(), weather.authenticated),
        group: config.group,
        slots: config.log_slots,
        slot_payload_bytes: weather.slot_bytes(id, incarnation) as u32,
        window: config.quorum_window,
        incarnation,
        own: config.replicas[id],
        me: ReplicaId(id as u8),
        offload_fast_ack: true,
        offload_quorum: true,
        log_only: weather.durability == Durability::Disk,
        lease_required: false,
        authenticated: weather.authenticated,
        answers: ANSWERS,
        answer_seed: 0,
        partial_checksums: false,
        busy_tries: BUSY_TRIES.min(4),
        swap_tries: SWAP_TRIES,
    });
    kernel.config.members = config.replicas.clone();
    kernel.control.own_mac = mac_word(Some(MAC));
    kernel.plants = KernelPlants {
        tag_unchecked: plants.has(Plant::K1),
        publish_before_fill: plants.has(Plant::A1),
        stale_scratch: plants.has(Plant::A2),
        shared_scratch: plants.has(Plant::A3),
        source_unchecked: plants.has(Plant::A7),
        vote_by_or: plants.has(Plant::A8) || plants.has(Plant::P13),
        untagged_maxima: plants.has(Plant::P13),
        reuse_unreleased: plants.has(Plant::A11),
        duplicate_unchecked: plants.has(Plant::P8),
        torn_gate: plants.has(Plant::P8),
        clock_unchecked: plants.has(Plant::P22),
        durable_ignored: plants.has(Plant::P10),
    };
    kernel
}
