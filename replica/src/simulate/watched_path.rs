//! Wraps a fast path, modelled or real, and reports its calls to the checker and the trace.
//!
//! When programs run atomically, so do these calls. The process can then be preempted or killed only before a
//! call, and kernel memory is traced after it.

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;

use electrode::auth::Keys;
use electrode::internal::simulation::{
    CacheTable, FastPath, LeaderProgress, Logged, Opening, RoundSlot, Wake,
};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet};
use electrode::{Result, Verdict};

use super::effect::effect;
use super::world::{Shared, lock};

pub(super) struct WatchedPath {
    pub shared: Shared,
    pub node: usize,
    pub inner: Box<dyn FastPath>,
    /// Whether calls are atomic.
    pub is_atomic: bool,
}

impl WatchedPath {
    /// Makes a call that may change kernel memory.
    fn call<T>(&mut self, label: &'static str, call: impl FnOnce(&mut dyn FastPath) -> T) -> T {
        if self.is_atomic {
            effect(&self.shared, self.node, label);
        }
        let result = call(&mut *self.inner);
        if self.is_atomic {
            lock(&self.shared).trace_memory(self.node);
        }
        result
    }
}

impl FastPath for WatchedPath {
    fn appends(&self) -> bool {
        self.inner.appends()
    }

    fn freeze(&mut self) -> Result<()> {
        self.call("freezing", |path| path.freeze())
    }

    fn drain(&mut self, from: OpNumber, sink: &mut dyn FnMut(Logged<'_>)) -> OpNumber {
        let (shared, node) = (self.shared.clone(), self.node);
        self.call("draining", |path| {
            path.drain(from, &mut |logged| {
                let mut world = lock(&shared);
                if !world.profile.has_operator {
                    world.checker.on_drained(node, logged.last);
                }
                drop(world);
                sink(logged);
            })
        })
    }

    fn open(&mut self, opening: &Opening) -> Result<()> {
        let (shared, node) = (self.shared.clone(), self.node);
        self.call("opening", |path| {
            let mut world = lock(&shared);
            if !world.profile.has_operator {
                let checked = world.checker.on_open_epoch(node, opening);
                world.report(checked);
            }
            drop(world);
            path.open(opening)?;
            let mut world = lock(&shared);
            trace!(world, "r{node} opens {opening:?}");
            Ok(())
        })
    }

    fn set_keys(&mut self, keys: &Keys) -> Result<()> {
        self.call("changing keys", |path| path.set_keys(keys))
    }

    fn tail(&self) -> OpNumber {
        self.inner.tail()
    }

    fn release(&mut self, op: OpNumber) {
        self.call("releasing", |path| path.release(op));
    }

    fn durable(&mut self, epoch: Epoch, op: OpNumber) {
        self.call("publishing the durable op", |path| path.durable(epoch, op));
    }

    fn set_log_only(&mut self, log_only: bool) {
        self.call("switching the acks", |path| path.set_log_only(log_only));
    }

    fn renew_lease(&mut self) {
        self.inner.renew_lease();
    }

    fn begin_round(&mut self, round: &RoundSlot) {
        self.call("beginning a round", |path| path.begin_round(round));
    }

    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber {
        self.inner.acked(epoch, peer)
    }

    fn add_own_ack(&mut self, op: OpNumber, me: ReplicaId) {
        self.call("adding the own ack", |path| path.add_own_ack(op, me));
    }

    fn votes(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet {
        self.inner.votes(epoch, op)
    }

    fn take_missed(&mut self, op: OpNumber) -> ReplicaSet {
        self.inner.take_missed(op)
    }

    fn commit_seen(&self, epoch: Epoch) -> OpNumber {
        self.inner.commit_seen(epoch)
    }

    /// Returns the highest op and Commit sequence number received from the leader.
    fn heard(&self, epoch: Epoch) -> LeaderProgress {
        self.inner.heard(epoch)
    }

    /// Resets the Commit sequence number received from the leader.
    fn restart_count(&mut self, epoch: Epoch, count: u64) {
        self.call("restarting the leader's count", |path| path.restart_count(epoch, count));
    }

    fn last_leader_ns(&self) -> u64 {
        self.inner.last_leader_ns()
    }

    /// Returns until when the previous incarnation's programs may still send acks.
    fn previous_incarnation_ends_ns(&self) -> u64 {
        self.inner.previous_incarnation_ends_ns()
    }

    fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        self.call("setting a peer's incarnation", |path| path.expect_incarnation(peer, incarnation));
    }

    fn divert(&mut self, peer: ReplicaId) {
        self.call("diverting a peer", |path| path.divert(peer));
    }

    fn move_member(&mut self, member: ReplicaId, to: SocketAddr) {
        self.call("moving a member", |path| path.move_member(member, to));
        let machine = &mut lock(&self.shared).nodes[self.node];
        machine.peer_addresses[member.index()] = to;
        if let Some(object) = &machine.object {
            object.resolve_all();
        }
    }

    /// Returns the destination address of broadcast templates, which the egress program clones for each peer.
    fn carrier(&self) -> Option<SocketAddr> {
        self.inner.carrier()
    }

    /// Returns the targets for which the egress program can clone a broadcast.
    fn reached(&self, targets: ReplicaSet) -> ReplicaSet {
        self.inner.reached(targets)
    }

    /// Returns how many broadcast templates the egress program has seen.
    fn templates_seen(&self) -> Option<u64> {
        self.inner.templates_seen()
    }

    fn arm(&mut self, wake: Wake) {
        self.call("arming", |path| path.arm(wake));
        let mut world = lock(&self.shared);
        let machine = &mut world.nodes[self.node];
        machine.doorbell_armed = wake != Wake::default();
        machine.doorbell_rung = false;
    }

    fn disarm(&mut self) {
        self.call("disarming", |path| path.disarm());
        let mut world = lock(&self.shared);
        let machine = &mut world.nodes[self.node];
        machine.doorbell_armed = false;
        machine.doorbell_rung = false;
    }

    /// Returns the descriptor through which the programs wake the process.
    fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.inner.bell()
    }

    /// Returns the kernel read cache.
    fn answering(&mut self) -> Option<&mut dyn CacheTable> {
        if self.is_atomic {
            effect(&self.shared, self.node, "updating the read cache");
        }
        self.inner.answering()
    }

    fn verdicts(&self) -> Result<Vec<(Verdict, u64)>> {
        self.inner.verdicts()
    }
}
