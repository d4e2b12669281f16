//! The fast path over the kernel model. It accesses shared memory in the same order as
//! `electrode/src/backend/ebpf`. In stepped mode, the programs may run between any two accesses ([`effect`]).
//!
//! The gate is the shared word that enables or freezes the programs and holds the log's tail. A round is one
//! broadcast and its acks.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::BorrowedFd;

use electrode::auth::Keys;
use electrode::internal::abi::BUSY_SHIFT;
use electrode::internal::model::{Kernel, Slot};
use electrode::internal::read_cache::{CacheEntry, ClientHash};
use electrode::internal::simulation::{
    CacheTable, FastPath, LeaderProgress, Logged, Opening, RoundSlot, Wake,
};
use electrode::internal::words;
use electrode::internal::words::GateWord;
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{GateState, Result, Verdict};

use super::check::Violation;
use super::effect::{Killed, effect};
use super::fault_profile::US;
use super::machine::FailedClones;
use super::world::{Shared, lock};
use crate::core::log::LogEntry;
use crate::core::plant::PlantedBug;

/// The destination of broadcast templates, which the egress program clones for each peer. No host has this address.
pub(super) const TEMPLATE_ADDRESS: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(239, 192, 69, 67), 7000));

/// Reads the pinned log of a dead process: the ops of `view` after `from`. Returns `None` if there is a gap,
/// or an entry that the pinned keys do not decrypt. This mirrors the library's reader.
pub(super) fn read_pinned_log(kernel: &Kernel, from: OpNumber, view: View) -> Option<Vec<LogEntry>> {
    let gate = kernel.gate();
    let (mut entries, mut at) = (Vec::new(), from);
    while at < gate.op {
        let slot @ Slot { epoch, view: slot_view, first, last, .. } = kernel.slot(at.next());
        if at == from && View(*slot_view) != view {
            break;
        }
        if *epoch != u64::from(gate.epoch.0) || *first != at.0 + 1 {
            return None;
        }
        let (first, last) = (OpNumber(*first), OpNumber(*last));
        let payload = kernel.plaintext(slot, kernel.keys.iter().flatten().cloned())?.into();
        entries.push(LogEntry { view, first, last, payload });
        at = last;
    }
    Some(entries)
}

pub(super) struct SimKernel {
    pub shared: Shared,
    pub node: usize,
    pub members: Vec<SocketAddr>,
    /// Whether each access is a preemption point. Otherwise calls are atomic.
    pub stepped: bool,
    pub has_log: bool,
}

impl SimKernel {
    /// Accesses kernel memory after a preemption point.
    fn step<T>(&self, label: &'static str, access: impl FnOnce(&mut Kernel) -> T) -> T {
        if self.stepped {
            effect(&self.shared, self.node, label);
        }
        self.atomic(access)
    }

    /// Accesses kernel memory without a preemption point.
    fn atomic<T>(&self, access: impl FnOnce(&mut Kernel) -> T) -> T {
        access(&mut lock(&self.shared).nodes[self.node].kernel)
    }

    fn has_bug(&self, bug: PlantedBug) -> bool {
        lock(&self.shared).bugs.has(bug)
    }

    /// Reports a violation and ends the run.
    fn abort(&self, checker: &'static str, detail: String) -> ! {
        let mut world = lock(&self.shared);
        world.report(Err(Violation::new(checker, self.node, detail)));
        drop(world);
        std::panic::resume_unwind(Box::new(Killed))
    }

    /// U1: waits until no program is appending. The real backend spins for a millisecond and then waits for a
    /// grace period, after which only an abandoned busy bit can remain.
    fn wait_for_writers(&self) {
        if !self.atomic(|kernel| kernel.gate().busy) {
            return;
        }
        effect(&self.shared, self.node, "a busy log");
        self.wait_for_grace_period();
        self.atomic(|kernel| kernel.control.gate &= !(1 << BUSY_SHIFT));
    }

    /// Lets the running programs finish.
    fn wait_for_grace_period(&self) {
        let mut world = lock(&self.shared);
        let later = world.now + 20 * US;
        world.set_now(later);
        for cpu in 0..world.nodes[self.node].cpus.len() {
            world.finish_cpu(self.node, cpu);
        }
    }

    fn write_config(&self, view: View, leader: ReplicaId) {
        self.step("writing the view", |kernel| kernel.config.view = view.0);
        self.step("writing the leader", |kernel| kernel.config.leader = leader.0.into());
        self.step("writing the members", |kernel| kernel.config.members = self.members.clone());
    }
}

impl FastPath for SimKernel {
    fn appends(&self) -> bool {
        self.has_log
    }

    fn freeze(&mut self) -> Result<()> {
        if self.stepped {
            lock(&self.shared).start_gate_race(self.node);
        }
        let was_frozen = self.step("freezing", |kernel| {
            let gate = kernel.gate();
            kernel.control.gate = GateWord { state: GateState::Frozen, ..gate }.pack();
            gate.state == GateState::Frozen
        });
        if self.stepped && !was_frozen {
            lock(&self.shared).prolong_stalls(self.node);
        }
        Ok(())
    }

    fn drain(&mut self, from: OpNumber, sink: &mut dyn FnMut(Logged<'_>)) -> OpNumber {
        let gate = self.step("draining", |kernel| kernel.gate());
        // The planted bug omits the last slot from the drain.
        let skips_last_slot = self.has_bug(PlantedBug::DrainOmitsLastBatch);
        let mut at = from;
        while at < gate.op {
            let slot = self.atomic(|kernel| kernel.slot(at.next()).clone());
            let Slot { epoch, view, first, last, round_tag, leader_epoch, payload } = slot;
            if epoch != u64::from(gate.epoch.0) || first != at.0 + 1 || last < first {
                self.abort(
                    "C6",
                    format!("op {} is below the tail ({gate:?}), its slot holds {first}..={last} of epoch {epoch}", at.0 + 1),
                );
            }
            if skips_last_slot && OpNumber(last) >= gate.op {
                break;
            }
            sink(Logged {
                view: View(view),
                first: OpNumber(first),
                last: OpNumber(last),
                round_tag,
                leader_epoch: Epoch(leader_epoch),
                payload: &payload,
            });
            at = OpNumber(last);
        }
        at
    }

    fn open(&mut self, opening: &Opening) -> Result<()> {
        let frozen = self.step("opening", |kernel| kernel.gate());
        if frozen.state != GateState::Frozen {
            self.abort("C6", format!("the gate is opened over {frozen:?}"));
        }
        // The planted bug reopens the gate while a program is still appending.
        if !self.has_bug(PlantedBug::GateOpensWhileBusy) {
            self.wait_for_writers();
        }
        let frozen = self.atomic(|kernel| kernel.gate());
        if frozen.busy {
            let mut world = lock(&self.shared);
            trace!(world, "r{} opens over a busy log", self.node);
        }
        // The planted bug keeps the match indexes of the previous epoch.
        let ignores_epoch = self.has_bug(PlantedBug::UntaggedMaxima);
        self.step("releasing all", |kernel| {
            kernel.control.released = opening.tail.0;
            kernel.control.commit = 0;
            kernel.control.durable = 0;
            // The highest op and Commit sequence number received from the leader.
            kernel.control.heard_op = words::tagged(opening.epoch, opening.heard.op);
            kernel.control.heard_count = words::tagged(opening.epoch, OpNumber(opening.heard.count));
        });
        if opening.fresh {
            self.write_config(opening.view, opening.leader);
            self.atomic(|kernel| {
                if !ignores_epoch {
                    kernel.control.acked.fill(0);
                }
                if opening.state == GateState::Lead {
                    kernel.rounds.iter_mut().for_each(|round| round.vote = 0);
                }
            });
        }
        let open = GateWord { state: opening.state, busy: false, epoch: opening.epoch, op: opening.tail };
        // U6: the CAS expects exactly the frozen word. A writer can still be running only with planted bug P12.
        let opened = self.step("opening the gate", |kernel| {
            let expected = if frozen.busy { kernel.gate() } else { frozen };
            kernel.swap_gate(expected, open)
        });
        if !opened {
            self.abort("C6", format!("the frozen gate moved: {:?}", self.atomic(|kernel| kernel.gate())));
        }
        lock(&self.shared).on_gate_change(self.node);
        Ok(())
    }

    fn tail(&self) -> OpNumber {
        self.atomic(|kernel| kernel.gate().op)
    }

    fn release(&mut self, op: OpNumber) {
        self.step("releasing", |kernel| kernel.control.released = op.0);
    }

    fn durable(&mut self, epoch: Epoch, op: OpNumber) {
        self.step("publishing the durable op", |kernel| kernel.control.durable = words::tagged(epoch, op));
    }

    fn set_log_only(&mut self, log_only: bool) {
        self.step("switching the acks", |kernel| kernel.params.log_only = log_only);
    }

    fn renew_lease(&mut self) {}

    fn begin_round(&mut self, round: &RoundSlot) {
        *lock(&self.shared).nodes[self.node].missed_at(round.op) =
            FailedClones { op: round.op, view: round.view, peers: 0 };
        // The planted bug skips the invalidation, so a reader can see fields of different rounds.
        if !self.has_bug(PlantedBug::AckBitsIgnoreRound) {
            self.step("invalidating a round", |kernel| kernel.round_mut(round.op).vote = 0);
        }
        self.step("filling a round", |kernel| {
            let slot = kernel.round_mut(round.op);
            slot.op = round.op.0;
            slot.view = round.view.0;
            slot.round_tag = round.tag;
            slot.voters = round.voters.mask();
            slot.threshold = round.threshold;
        });
        self.step("publishing a round", |kernel| {
            kernel.round_mut(round.op).vote = words::ack_word(round.epoch, round.op);
        });
    }

    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber {
        let (word, ignores_epoch) =
            self.atomic(|kernel| (kernel.control.acked[peer.index()], kernel.plants.untagged_maxima));
        words::op_in_epoch(word, if ignores_epoch { Epoch(0) } else { epoch })
    }

    fn add_own_ack(&mut self, op: OpNumber, me: ReplicaId) {
        self.step("adding the own ack", |kernel| kernel.round_mut(op).vote |= 1 << me.0);
    }

    fn votes(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet {
        let ack_word = self.atomic(|kernel| kernel.round_mut(op).vote);
        if words::ack_word_is_for(ack_word, epoch, op) {
            words::ack_senders(ack_word)
        } else {
            ReplicaSet::EMPTY
        }
    }

    fn take_missed(&mut self, op: OpNumber) -> ReplicaSet {
        let mut world = lock(&self.shared);
        let missed = world.nodes[self.node].missed_at(op);
        ReplicaSet::from_mask(std::mem::take(&mut missed.peers))
    }

    fn commit_seen(&self, epoch: Epoch) -> OpNumber {
        words::op_in_epoch(self.atomic(|kernel| kernel.control.commit), epoch)
    }

    fn last_leader_ns(&self) -> u64 {
        self.atomic(|kernel| kernel.control.last_leader_ns)
    }

    /// Returns the highest op and Commit sequence number received from the leader.
    fn heard(&self, epoch: Epoch) -> LeaderProgress {
        let (op, count) = self.atomic(|kernel| (kernel.control.heard_op, kernel.control.heard_count));
        LeaderProgress { op: words::op_in_epoch(op, epoch), count: words::op_in_epoch(count, epoch).0 }
    }

    fn restart_count(&mut self, epoch: Epoch, count: u64) {
        self.step("resetting the Commit sequence", |kernel| {
            kernel.control.heard_count = words::tagged(epoch, OpNumber(count));
        });
    }

    fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        self.step("setting a peer's incarnation", |kernel| {
            kernel.control.incarnation[peer.index()] = incarnation.into();
        });
    }

    fn divert(&mut self, peer: ReplicaId) {
        self.step("diverting a peer", |kernel| {
            kernel.control.incarnation[peer.index()] |= electrode::internal::abi::MEMBER_DIVERTED
        });
    }

    fn move_member(&mut self, member: ReplicaId, to: SocketAddr) {
        self.members[member.index()] = to;
        self.step("moving a member", |kernel| kernel.config.members[member.index()] = to);
    }

    fn set_keys(&mut self, keys: &Keys) -> Result<()> {
        let slots = keys.slots();
        let is_changed = self.atomic(|kernel| kernel.keys != slots);
        self.step("invalidating keys", |kernel| {
            for (slot, new) in kernel.keys.iter_mut().zip(&slots) {
                if slot != new {
                    *slot = None;
                }
            }
        });
        if self.stepped && is_changed {
            // A running program may still log a Prepare that it has verified with an old key (E2).
            self.wait_for_grace_period();
        }
        self.step("publishing keys", |kernel| kernel.keys = slots);
        Ok(())
    }

    /// Returns the destination address of broadcast templates.
    fn carrier(&self) -> Option<SocketAddr> {
        Some(TEMPLATE_ADDRESS)
    }

    /// Returns the targets for which the egress program can clone a broadcast.
    fn reached(&self, targets: ReplicaSet) -> ReplicaSet {
        targets
    }

    /// Returns how many broadcast templates the egress program has seen.
    fn templates_seen(&self) -> Option<u64> {
        Some(lock(&self.shared).nodes[self.node].templates)
    }

    fn arm(&mut self, wake: Wake) {
        self.step("arming", |kernel| {
            kernel.control.ring_at_op = wake.at_op.map_or(0, |op| op.0.max(1));
            kernel.control.ring_at_commit = wake.at_commit.map_or(0, |op| op.0.max(1));
            kernel.control.ring_on_quorum = wake.on_quorum.into();
        });
    }

    fn disarm(&mut self) {
        self.arm(Wake::default());
    }

    /// Returns the descriptor through which the programs wake the process. The simulator needs none.
    fn bell(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Returns the kernel read cache.
    fn answering(&mut self) -> Option<&mut dyn CacheTable> {
        (self.atomic(|kernel| kernel.params.answers) > 0).then_some(self)
    }

    fn verdicts(&self) -> Result<Vec<(Verdict, u64)>> {
        Ok(self.atomic(|kernel| Verdict::ALL.iter().copied().zip(kernel.counters).collect()))
    }
}

impl CacheTable for SimKernel {
    /// Returns the number of cache slots. In the kernel model, `answers` is the read cache.
    fn places(&self) -> u32 {
        self.atomic(|kernel| kernel.params.answers)
    }

    fn seed(&self) -> u64 {
        self.atomic(|kernel| kernel.params.answer_seed)
    }

    /// Modelled as atomic, because a program that sees a partial entry passes the query to user space.
    fn write(&mut self, index: u32, entry: &CacheEntry) {
        self.step("writing a cache entry", |kernel| kernel.answers[index as usize] = Some(entry.clone()));
    }

    fn clear(&mut self, index: u32) {
        self.step("clearing a cache entry", |kernel| kernel.answers[index as usize] = None);
    }

    fn take_used(&mut self, index: u32) -> bool {
        self.atomic(|kernel| std::mem::take(&mut kernel.answers_used[index as usize]))
    }

    fn allow_until(&mut self, ns: u64) {
        self.step("setting the cache's deadline", |kernel| kernel.control.answer_until_ns = ns);
    }

    /// Returns whether the cache has served a read since the last call.
    fn take_answered(&mut self) -> bool {
        self.atomic(|kernel| std::mem::take(&mut kernel.control.answered) != 0)
    }

    /// Adds a client to `callers`, the table of clients that the cache may serve.
    fn admit(&mut self, client: ClientHash) {
        self.step("admitting a client", |kernel| {
            kernel.callers[client.index(kernel.params.answers)] = client.word(kernel.control.virtual_now_ns);
        });
    }

    fn revoke(&mut self, index: usize) {
        self.step("revoking a client", |kernel| kernel.callers[index] = 0);
    }

    fn sample(&self, index: usize) -> u64 {
        self.atomic(|kernel| kernel.samples[index])
    }

    fn set_sample(&mut self, index: usize, word: u64) {
        self.atomic(|kernel| kernel.samples[index] = word);
    }
}
