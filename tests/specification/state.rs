//! The model's state: the network and the replicas, each with a kernel half, a process half and a disk.

use crate::network::Network;

/// A replica: 0, 1, 2 ...
pub type Id = u8;
/// A view; replica `view mod n` leads it.
pub type View = u8;
/// An op number, from 1.
pub type Op = u8;
/// A replica's incarnation, from 1.
pub type Incarnation = u8;

/// The capacity of a [`Log`]: the two ops of the model, and one that only a planted bug writes.
const LOG_MAX: usize = 3;

/// The content of an op, identified by its original proposer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Value {
    pub op: Op,
    pub view: View,
    pub incarnation: Incarnation,
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "op {} of view {}", self.op, self.view)?;
        if self.incarnation == 1 { Ok(()) } else { write!(f, " by incarnation {}", self.incarnation) }
    }
}

/// A log without holes: ops 1..=len.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Log([Option<Value>; LOG_MAX]);

impl Log {
    pub fn last_op(&self) -> Op {
        self.iter().count() as Op
    }

    pub fn get(&self, op: Op) -> Option<Value> {
        self.0[op as usize - 1]
    }

    pub fn last(&self) -> Option<Value> {
        self.iter().last()
    }

    pub fn append(&mut self, value: Value) {
        let end = self.last_op() as usize;
        if let Some(free) = self.0.get_mut(end) {
            *free = Some(value);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Value> {
        self.0.iter().map_while(|value| *value)
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// The mode that user space sets for the kernel programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum GateState {
    /// The programs neither log nor ack. This is the initial state, as in zeroed shared memory (D1).
    #[default]
    Frozen,
    Follow,
    Lead,
}

/// The gate: the shared word through which user space enables and freezes the kernel programs. Both sides
/// change it only by compare-and-swap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Gate {
    pub state: GateState,
    /// Whether a program is appending to the kernel's log.
    pub busy: bool,
    /// The number of times that the gate was reopened. Only a preempted program can observe it, so the model
    /// keeps it constant without preemption.
    pub epoch: u8,
    /// Last contiguous op in the kernel's log.
    pub tail: Op,
}

/// One slot of the kernel's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Slot {
    pub epoch: u8,
    pub value: Value,
}

/// The kernel half of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Kernel {
    pub gate: Gate,
    /// The view and incarnation that the programs use. They change only while the gate is frozen.
    pub view: View,
    pub incarnation: Incarnation,
    /// The ops that the process has not yet drained into its own log. Draining an op empties its slot.
    pub slots: [Option<Slot>; LOG_MAX],
    /// The running program of each CPU.
    pub programs: [Option<crate::kernel::Program>; 2],
    /// An op number that planted bugs A2 and A3 wrongly share between packets. The correct program does not use it.
    pub scratch: Op,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    Normal,
    ViewChange,
    Recovering,
}

/// The process half of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub status: Status,
    pub view: View,
    /// The last view in which the status was `Normal`. It is stored, not derived from the log (U4).
    pub last_normal_view: View,
    pub incarnation: Incarnation,
    /// The incarnation of the leader that started the view, which acks echo (F9, L2).
    pub leader_epoch: Incarnation,
    /// The ops that the process has drained from the kernel, appended itself or installed from a leader's log.
    pub log: Log,
}

/// The state that survives a crash (D3). The log is used only in `disk` mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    pub view: View,
    pub last_normal_view: View,
    pub incarnation: Incarnation,
    pub log: Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub kernel: Kernel,
    pub process: Process,
    pub disk: Disk,
}

/// A record that an op was committed. It is kept outside the replicas, which can lose state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Commit {
    pub op: Op,
    pub value: Value,
    pub view: View,
    pub leader_epoch: Incarnation,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub replicas: Vec<Replica>,
    pub network: Network,
    /// All commits so far. They are sorted, so that the order in which they happened does not create distinct states.
    pub committed: Vec<Commit>,
    pub restarts_left: u8,
}

impl State {
    /// Returns the initial state: replica 0 leads view 0, and all logs are empty.
    pub fn initial(replicas: u8, restarts: u8) -> Self {
        let replica = |id| {
            let state = if id == 0 { GateState::Lead } else { GateState::Follow };
            Replica {
                kernel: Kernel {
                    gate: Gate { state, ..Gate::default() },
                    incarnation: 1,
                    ..Kernel::default()
                },
                process: Process {
                    status: Status::Normal,
                    view: 0,
                    last_normal_view: 0,
                    incarnation: 1,
                    leader_epoch: 1,
                    log: Log::default(),
                },
                disk: Disk { view: 0, last_normal_view: 0, incarnation: 1, log: Log::default() },
            }
        };
        Self {
            replicas: (0..replicas).map(replica).collect(),
            network: Network::with_forgeries(),
            committed: Vec::new(),
            restarts_left: restarts,
        }
    }

    pub fn leader(&self, view: View) -> Id {
        view % self.size()
    }

    pub fn size(&self) -> u8 {
        self.replicas.len() as u8
    }

    pub fn quorum(&self) -> usize {
        self.replicas.len() / 2 + 1
    }

    pub fn ids(&self) -> std::ops::Range<Id> {
        0..self.size()
    }

    pub fn at(&self, id: Id) -> &Replica {
        &self.replicas[id as usize]
    }

    pub fn at_mut(&mut self, id: Id) -> &mut Replica {
        &mut self.replicas[id as usize]
    }
}
