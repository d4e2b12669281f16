//! The size of the state space, and the faults that are enabled in it.

use crate::planted_bugs::Bug;

/// The durability mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The kernel acks what it logged. A crash loses the log; the replica comes back through recovery.
    Memory,
    /// The kernel only logs; the process acks what it has synced. A crash loses what was not synced.
    Disk,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub replicas: u8,
    /// Ops are 1..=ops.
    pub ops: u8,
    /// Views are 0..views.
    pub views: u8,
    pub durability: Durability,
    /// The total number of crashes and restarts allowed.
    pub restarts: u8,
    /// Whether a replica may restart from a copy of its disk that was taken just after bootstrap.
    pub rollbacks: bool,
    /// The number of slots in a kernel log. With one slot per op the log never fills up, so the model needs
    /// no separate step for draining it, and drains only when it freezes the fast path.
    pub slots: usize,
    /// The number of CPUs whose eBPF programs can be preempted between any two steps. With 0, programs run atomically.
    pub cpus: usize,
    /// Whether user space appends the Prepares that the kernel passes up (U8).
    pub slow_path: bool,
    /// Whether leaders send their log by state transfer (NewState).
    pub state_transfer: bool,
    /// The planted bug, if any.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// Three replicas, two ops and two views, with network faults only.
    pub const SMALL: Self = Self {
        replicas: 3,
        ops: 2,
        views: 2,
        durability: Durability::Memory,
        restarts: 0,
        rollbacks: false,
        slots: 2,
        cpus: 0,
        slow_path: false,
        state_transfer: false,
        bug: None,
    };

    /// Three views, and every way in which a replica can receive ops: fast path, slow path, StartView and state transfer.
    pub const ALL_LOG_PATHS: Self = Self { views: 3, slow_path: true, state_transfer: true, ..Self::SMALL };

    /// A kernel log with only one slot, so that it fills up.
    pub const ONE_SLOT: Self = Self { slots: 1, slow_path: true, ..Self::SMALL };

    /// Preemptible programs on two CPUs of each replica.
    pub const PREEMPTION: Self = Self { cpus: 2, ..Self::SMALL };

    /// One crash, which loses the replica's in-memory log.
    pub const CRASHES: Self = Self { restarts: 1, ..Self::SMALL };

    /// Disk mode with two crashes, of the same or different replicas. Each crash loses unsynced writes.
    pub const DISK: Self = Self { durability: Durability::Disk, restarts: 2, ..Self::SMALL };

    /// A disk is rolled back to an older copy.
    pub const ROLLBACK: Self = Self { views: 3, restarts: 1, rollbacks: true, ..Self::DISK };

    /// Five replicas.
    pub const FIVE: Self = Self { replicas: 5, ..Self::SMALL };

    pub const fn is_disk(&self) -> bool {
        matches!(self.durability, Durability::Disk)
    }
}
