//! Internal: a Rust model of the ingress programs, which is the oracle for tests and the kernel in simulations.
//!
//! A [`Kernel`] is the memory that kernel and user space share; a [`Run`] is one program working on one
//! frame. A run is a step machine: [`Run::step`] makes at most one access to the shared memory, so a test
//! can put another run, or user space, between any two of them. [`Kernel::process`] runs to the end.
//!
//! `ingress` drives a run, and `admission` validates the packet. `append` then handles a Prepare, and `ack`
//! a PrepareOk. The model defines only the order of the memory accesses; the decisions are in
//! [`crate::rules`]. [`frame`] parses and builds Ethernet frames, and [`params`] defines the shared memory.

mod ack;
mod admission;
mod append;
#[cfg(test)]
mod explorer;
pub mod frame;
mod ingress;
pub mod params;
mod read_cache;
#[cfg(test)]
mod tests;

pub use ingress::{Run, Step};
pub use params::{Config, Control, Params, Round, Slot};

use crate::abi::{MEMBER_DIVERTED, Verdict};
use crate::auth::Key;
use crate::read_cache::CacheEntry;
use crate::types::{Epoch, OpNumber, ReplicaId};
use crate::words::GateWord;

/// What the hook does with a frame.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Passes it to the stack unmodified (C7).
    Pass,
    /// Drops it.
    Drop,
    /// Sends this reply in its place.
    Reply(Vec<u8>),
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Outcome {
    /// The counter that the run incremented (F11).
    pub verdict: Verdict,
    /// What the hook does with the frame.
    pub action: Action,
    /// Whether the run woke user space through the ring buffer.
    pub rang: bool,
}

/// Planted bugs, which the checkers must detect (see `paper-notes/rules.md`). All are off by default.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PlantedBugs {
    /// A1, F7: the tail is raised before the slot is filled.
    pub publish_before_fill: bool,
    /// A2: a duplicate's ack takes its op from a variable that only new ops set.
    pub stale_scratch: bool,
    /// A2, A3: every ack takes its op from a variable that all CPUs share.
    pub shared_scratch: bool,
    /// A7: neither the leader nor an ack's sender is checked against its address.
    pub source_unchecked: bool,
    /// F4: a wrong tag is accepted.
    pub tag_unchecked: bool,
    /// A8, P13: ack bits are set by a plain OR.
    pub vote_by_or: bool,
    /// A11: a slot is reused before it is released.
    pub reuse_unreleased: bool,
    /// P13: match indexes are not tagged with their epoch.
    pub untagged_maxima: bool,
    /// P8, F0: a duplicate is acknowledged without rechecking the gate.
    pub duplicate_unchecked: bool,
    /// P8, F0: the gate is reloaded after the configuration, so that the two may belong to different epochs.
    pub torn_gate: bool,
    /// P22, L14: the read cache ignores the lease's expiry.
    pub clock_unchecked: bool,
    /// P10, F8: in `disk` mode duplicates above `durable` are acknowledged.
    pub durable_ignored: bool,
    /// P37, L16: a kernel without a log reports its stale tail to a follower.
    pub stale_tail: bool,
}

/// The shared memory of one endpoint. Tests act as user space by changing its fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Kernel {
    /// Load-time constants.
    pub params: Params,
    /// View, leader and members.
    pub config: Config,
    /// The accepted keys, by slot (`elec_keys`, F4).
    pub keys: [Option<Key>; 2],
    /// The gate that enables the program, wake-up requests and per-peer state.
    pub control: Control,
    /// The ack state of each broadcast (round) in flight.
    pub rounds: Vec<Round>,
    /// The log.
    pub slots: Vec<Slot>,
    /// The read cache's entries (L14).
    pub answers: Vec<Option<CacheEntry>>,
    /// Whether each entry had a hit since user space last checked.
    pub answers_used: Vec<bool>,
    /// The read cache's client allowlist (L14).
    pub callers: Vec<u64>,
    /// The sampled request of each client in the allowlist (F13).
    pub samples: Vec<u64>,
    /// The next hop of each member. Those beyond the end are unresolved. The model treats them as constant during a run.
    pub next_hops: Vec<u64>,
    /// One counter per verdict (F11).
    pub counters: [u64; Verdict::ALL.len()],
    /// The planted bugs.
    pub plants: PlantedBugs,
    /// Injects a fault: rewriting a packet into an ack fails (`DropAckFailed`).
    pub ack_fails: bool,
    /// Planted bug P29, F13: the program replies although the request asks for the socket.
    pub ignores_socket_requests: bool,
    /// The op to acknowledge, used only by the planted bugs [`PlantedBugs::shared_scratch`] and [`PlantedBugs::stale_scratch`].
    scratch: u64,
}

impl Kernel {
    /// Creates zeroed memory, which accepts no packet (D1).
    ///
    /// # Panics
    /// If `slots` or `window` is not a power of two.
    pub fn new(params: Params) -> Self {
        assert!(params.slots.is_power_of_two() && params.window.is_power_of_two());
        Self {
            config: Config::default(),
            keys: [None, None],
            control: Control::default(),
            rounds: vec![Round::default(); params.window as usize],
            slots: vec![Slot::default(); params.slots as usize],
            answers: vec![None; params.answers as usize],
            answers_used: vec![false; params.answers as usize],
            callers: vec![0; params.answers as usize],
            samples: vec![0; params.answers as usize],
            next_hops: Vec::new(),
            counters: [0; Verdict::ALL.len()],
            plants: PlantedBugs::default(),
            ack_fails: false,
            ignores_socket_requests: false,
            scratch: 0,
            params,
        }
    }

    /// Runs one frame to its end without interruption.
    pub fn process(&mut self, frame: &[u8]) -> Outcome {
        let mut run = Run::new(frame, 0);
        loop {
            if let Step::Done(outcome) = run.step(self) {
                return outcome;
            }
        }
    }

    /// Returns the gate word.
    pub fn gate(&self) -> GateWord {
        GateWord::unpack(self.control.gate)
    }

    /// Compares and swaps the gate word.
    pub fn swap_gate(&mut self, expected: GateWord, new: GateWord) -> bool {
        cas(&mut self.control.gate, expected.pack(), new.pack()).is_ok()
    }

    /// Returns the counter of a verdict.
    pub fn counter(&self, verdict: Verdict) -> u64 {
        self.counters[verdict as usize]
    }

    /// Returns the plaintext of a slot, or `None` if it is encrypted with none of `keys`.
    #[cfg(feature = "simulation")]
    pub fn plaintext(
        &self,
        slot: &Slot,
        keys: impl IntoIterator<Item = crate::auth::Key>,
    ) -> Option<Vec<u8>> {
        use crate::auth::cipher::{Cipher, Position};
        use crate::types::{Epoch, View};

        if !self.params.authenticated || !Epoch(slot.leader_epoch).marks_encrypted() {
            return Some(slot.payload.clone());
        }
        let position = Position::new(View(slot.view), OpNumber(slot.first), OpNumber(slot.last));
        let mut plaintext = Vec::new();
        let decrypts = |key| Cipher::new(&key).decrypt_prepare(position, &slot.payload, &mut plaintext);
        keys.into_iter().any(decrypts).then_some(plaintext)
    }

    /// Returns the slot of the batch that begins with `first`.
    pub fn slot(&self, first: OpNumber) -> &Slot {
        &self.slots[self.slot_index(first)]
    }

    /// Returns the round of the batch that ends with `last`.
    pub fn round_mut(&mut self, last: OpNumber) -> &mut Round {
        let index = self.round_index(last);
        &mut self.rounds[index]
    }

    /// Returns the incarnation to expect of a packet that claims `claimed`. User space decides for a diverted member of
    /// which none is expected.
    fn incarnation(&self, member: ReplicaId, claimed: u32) -> u32 {
        match self.control.incarnation[member.index()] {
            MEMBER_DIVERTED => claimed,
            word => u32::try_from(word & !MEMBER_DIVERTED).unwrap_or_default(),
        }
    }

    fn is_diverted(&self, member: u8) -> bool {
        self.control.incarnation.get(usize::from(member)).is_some_and(|word| word & MEMBER_DIVERTED != 0)
    }

    fn slot_index(&self, first: OpNumber) -> usize {
        (first.0 & u64::from(self.params.slots - 1)) as usize
    }

    fn round_index(&self, last: OpNumber) -> usize {
        (last.0 & u64::from(self.params.window - 1)) as usize
    }

    fn count(&mut self, verdict: Verdict) {
        self.counters[verdict as usize] += 1;
    }
}

/// Compare-and-swap: `Err` is the word that was found instead.
fn cas(word: &mut u64, expected: u64, new: u64) -> Result<(), u64> {
    if *word == expected {
        *word = new;
        Ok(())
    } else {
        Err(*word)
    }
}

impl Slot {
    /// Returns whether the slot holds a batch of `epoch` and `view` that starts at `first` (U2).
    pub fn is_batch(&self, epoch: Epoch, view: u64, first: OpNumber) -> bool {
        self.epoch == u64::from(epoch.0) && self.view == view && self.first == first.0 && self.last >= first.0
    }
}
