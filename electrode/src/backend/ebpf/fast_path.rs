//! The eBPF implementation of [`FastPath`], in terms of accesses to the shared maps.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::watcher::Watcher;
use super::{Ebpf, LEASE_EXPIRY_NS, LEASE_NS, sum_counters};
use crate::abi::{HOP_STACK_ONLY, MAC_VALID, MEMBER_DIVERTED, Verdict};
use crate::auth::Keys;
use crate::backend::client_path::ClientPrograms;
use crate::backend::{
    Attachment, CacheTable, FastPath, LeaderProgress, Logged, Opening, RoundSlot, Wake, shared,
};
use crate::error::Result;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{self, GateState};

impl FastPath for Ebpf {
    fn appends(&self) -> bool {
        self.fast_ack
    }

    fn pin_log(&mut self, dir: &Path) -> Result<()> {
        self.pin(dir)
    }

    fn freeze(&mut self) -> Result<()> {
        shared::freeze(self);
        Ok(())
    }

    fn drain(&mut self, from: OpNumber, sink: &mut dyn FnMut(Logged<'_>)) -> OpNumber {
        shared::drain(self, from, sink)
    }

    fn open(&mut self, opening: &Opening) -> Result<()> {
        let frozen = self.gate();
        assert_eq!(frozen.state, GateState::Frozen, "the gate is opened only after a freeze (U6)");
        self.wait_for_writers()?;
        if opening.epoch < frozen.epoch {
            // The epoch wrapped. No running program or old slot may hold an epoch that is about to be reused.
            self.grace.wait()?;
            self.slots.reset_epochs();
        }
        self.renew_lease();
        shared::open(self, frozen, opening);
        Ok(())
    }

    fn tail(&self) -> OpNumber {
        self.gate().op
    }

    fn release(&mut self, op: OpNumber) {
        shared::release(self, op);
    }

    fn durable(&mut self, epoch: Epoch, op: OpNumber) {
        self.control.durable().store(words::tagged(epoch, op), Ordering::Release);
    }

    fn set_log_only(&mut self, log_only: bool) {
        self.control.log_only().store(log_only.into(), Ordering::Release);
    }

    fn renew_lease(&mut self) {
        if self.leased {
            // A renewal never shortens the lease, so that a test can extend it through the map.
            self.control.lease_ns().fetch_max(crate::clock::monotonic_ns() + LEASE_NS, Ordering::Release);
        }
    }

    fn begin_round(&mut self, round: &RoundSlot) {
        shared::begin_round(self, round);
    }

    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber {
        shared::acked(self, epoch, peer)
    }

    fn votes(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet {
        shared::round_acks(self, epoch, op)
    }

    fn add_own_ack(&mut self, op: OpNumber, me: ReplicaId) {
        shared::add_own_ack(self, op, me);
    }

    fn take_missed(&mut self, op: OpNumber) -> ReplicaSet {
        let missed = self.rounds.missed(op.0);
        if missed.load(Ordering::Relaxed) == 0 {
            return ReplicaSet::EMPTY;
        }
        ReplicaSet::from_mask(missed.swap(0, Ordering::AcqRel))
    }

    fn commit_seen(&self, epoch: Epoch) -> OpNumber {
        words::op_in_epoch(self.control.commit().load(Ordering::Acquire), epoch)
    }

    fn last_leader_ns(&self) -> u64 {
        self.control.last_leader_ns().load(Ordering::Relaxed)
    }

    /// Returns the highest op and Commit sequence number received from the leader.
    fn heard(&self, epoch: Epoch) -> LeaderProgress {
        let of_epoch = |word: &AtomicU64| words::op_in_epoch(word.load(Ordering::Acquire), epoch);
        LeaderProgress {
            op: of_epoch(self.control.leader_op()),
            count: of_epoch(self.control.leader_seq()).0,
        }
    }

    /// Resets the highest Commit sequence number received from the leader.
    fn restart_count(&mut self, epoch: Epoch, count: u64) {
        self.control.leader_seq().store(words::tagged(epoch, OpNumber(count)), Ordering::Release);
    }

    /// Returns the time after which a previous process's programs can no longer send acks.
    fn previous_incarnation_ends_ns(&self) -> u64 {
        // A BPF link detaches when its process exits, but a clsact filter acknowledges until its lease expires.
        if self.leased { self.opened_ns + LEASE_EXPIRY_NS } else { self.opened_ns }
    }

    fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        self.control.incarnation(peer.index()).store(incarnation.into(), Ordering::Release);
    }

    fn divert(&mut self, peer: ReplicaId) {
        self.control.incarnation(peer.index()).fetch_or(MEMBER_DIVERTED, Ordering::Release);
    }

    fn move_member(&mut self, member: ReplicaId, to: SocketAddr) {
        self.members.resize(self.members.len().max(member.index() + 1), to);
        self.members[member.index()] = to;
        self.config.write_member(&self.config_of(View(0), ReplicaId(0)), member.index());
        // The cached next hop belongs to the old address.
        self.control.next_hop(member.index()).store(0, Ordering::Release);
        if let Some(watcher) = &self.watcher {
            watcher.set_peer_address(member.index(), to);
        }
    }

    fn set_keys(&mut self, keys: &Keys) -> Result<()> {
        let changed: Vec<_> = (0..2).filter(|slot| self.key(*slot) != keys.in_slot(*slot)).collect();
        changed.iter().for_each(|slot| self.key_slots.invalidate(*slot));
        // A running program may still read the old key, and must not see a mix of two keys.
        let waited = if changed.is_empty() { Ok(()) } else { self.grace.wait() };
        if waited.is_ok() {
            self.keys = Some(keys.clone());
        }
        // If the wait failed, this restores the old keys.
        changed.iter().for_each(|slot| self.key_slots.write(*slot, self.key(*slot)));
        waited
    }

    /// Returns the destination address of broadcast templates.
    fn carrier(&self) -> Option<SocketAddr> {
        self.broadcast.then_some(self.template_addr)
    }

    /// Returns the targets whose next-hop MAC address is resolved.
    fn reached(&self, targets: ReplicaSet) -> ReplicaSet {
        // A template that meets no egress program would leave the host.
        if !self.broadcast || self.watcher.as_ref().is_some_and(|watcher| watcher.egress_ifindex().is_none())
        {
            return ReplicaSet::EMPTY;
        }
        targets
            .iter()
            .filter(|p| self.control.next_hop(p.index()).load(Ordering::Relaxed) & MAC_VALID != 0)
            .collect()
    }

    fn needs_stack(&self, peer: ReplicaId) -> bool {
        self.control.next_hop(peer.index()).load(Ordering::Relaxed) == HOP_STACK_ONLY
    }

    /// Returns how many broadcast templates the egress program has processed.
    fn templates_seen(&self) -> Option<u64> {
        self.broadcast.then(|| self.control.templates().load(Ordering::Relaxed))
    }

    fn egress_ifindex(&self) -> Option<u32> {
        self.watcher.as_ref()?.egress_ifindex()
    }

    fn set_pace(&mut self, kib_ns: u64) {
        self.control.pace_kib_ns().store(kib_ns, Ordering::Release);
    }

    fn arm(&mut self, wake: Wake) {
        // Discard old wake-ups, which would keep the descriptor readable. The caller polls again anyway, and
        // this needs no system call.
        let _ = self.doorbell.consume_raw();
        shared::arm(self, wake);
        self.armed = wake != Wake::default();
    }

    fn disarm(&mut self) {
        if std::mem::take(&mut self.armed) {
            shared::arm(self, Wake::default());
        }
        // A program may have claimed the doorbell before it was disarmed, and rung it since.
        let _ = self.doorbell.consume_raw();
    }

    /// Returns the descriptor that becomes readable when a program wakes user space.
    fn bell(&self) -> Option<BorrowedFd<'_>> {
        // SAFETY: the ring buffer's epoll descriptor lives as long as self.
        Some(unsafe { BorrowedFd::borrow_raw(self.doorbell.epoll_fd()) })
    }

    /// Returns the programs' run count and run time in nanoseconds. The kernel counts while `kernel.bpf_stats_enabled` is 1.
    fn time_of_programs(&self) -> (u64, u64) {
        let mut total = (0, 0);
        for program in &self.programs {
            let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", program.fd.as_raw_fd()));
            let info = info.unwrap_or_default();
            let number = |name: &str| {
                let value = info.lines().find_map(|line| line.strip_prefix(name));
                value.and_then(|value| value.trim().parse::<u64>().ok()).unwrap_or(0)
            };
            total = (total.0 + number("run_cnt:"), total.1 + number("run_time_ns:"));
        }
        total
    }

    fn map_bytes(&self) -> u64 {
        self.map_bytes
    }

    fn take_attachment(&mut self) -> Option<Attachment> {
        self.watcher.as_mut()?.take_attachment()
    }

    fn publish_bypass(&self, cause: u64) {
        self.control.bypass_cause().store(cause, Ordering::Relaxed);
    }

    /// Returns whether XDP may mistake a VLAN's frames for untagged ones.
    fn mistakes_vlans(&self) -> bool {
        self.watcher.as_ref().is_some_and(Watcher::mistakes_vlans)
    }

    /// Returns the kernel read cache, if it is enabled.
    fn answering(&mut self) -> Option<&mut dyn CacheTable> {
        self.read_cache.as_mut().map(|cache| cache as &mut dyn CacheTable)
    }

    fn open_client_path(&self, own: SocketAddr) -> Result<Option<Box<dyn ClientPrograms>>> {
        // A clsact filter could outlive this process, and swallow the requests for the next one.
        let Some(watcher) = self.watcher.as_ref().filter(|_| !self.leased) else { return Ok(None) };
        let mut programs = super::client_path::Programs::load(own, self.control.clone())?;
        let mut hooks = watcher.hooks();
        hooks.add(programs.to_attach.clone())?;
        // After a failure, the endpoint's checks repeat this.
        let _ = programs.connect(Some(&hooks.interface));
        Ok(Some(Box::new(programs)))
    }

    fn verdicts(&self) -> Result<Vec<(Verdict, u64)>> {
        sum_counters(&self.counters)
    }
}
