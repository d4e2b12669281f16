//! Checks logs, acks and commits (C1 to C8, C11).
//!
//! The gate is the shared word through which user space enables (opens) and freezes the kernel programs. Each
//! opening starts an epoch.

use electrode::internal::model::Kernel;
use electrode::internal::simulation::Opening;
use electrode::types::{OpNumber, View};

use super::observed::batch_ops;
use super::{Ack, Checked, Checker, Committed, LeaderLog};
use crate::config::Durability;
use crate::core::log::LogEntry;
use crate::simulate::coverage::Case;
use crate::wire::batch;

impl Checker {
    /// Records the ops of a batch and returns their hashes.
    fn record_batch(&mut self, payload: &[u8]) -> Vec<u64> {
        let ops: Vec<_> = batch_ops(payload).collect();
        let hashes = ops.iter().map(|entry| entry.value).collect();
        for entry in ops {
            self.record_voter_change(&entry);
            self.contents.entry(entry.value).or_insert(entry);
        }
        hashes
    }

    /// A command would have fit an empty batch if its second half is no longer than the entries before its first.
    fn count_split_commands(&mut self, payload: &[u8]) {
        let mut offset = 0;
        let bytes_before = std::mem::take(&mut self.bytes_before_split);
        for entry in batch::open(payload).into_iter().flat_map(|(_, entries)| entries.flatten()) {
            match (entry.part, entry.parts) {
                (0, 2) => self.bytes_before_split = offset,
                (1, 2) if entry.command.len() <= bytes_before => self.coverage[Case::SplitCommand] += 1,
                _ => {}
            }
            offset += entry.encoded_bytes();
        }
    }

    /// Checks a batch that a follower appends to its log.
    pub(in super::super) fn on_logged(
        &mut self,
        node: usize,
        first: OpNumber,
        last: OpNumber,
        payload: &[u8],
        kernel_may_append: bool,
    ) -> Checked {
        let hashes = self.record_batch(payload);
        let replica = &mut self.replicas[node];
        if first.0 != replica.log.len() as u64 + 1 || hashes.len() as u64 != last.0 + 1 - first.0 {
            fail!(
                "C6",
                node,
                "ops {first}..={last} ({} values) are appended to a log that ends at op {}",
                hashes.len(),
                replica.log.len()
            );
        }
        // U8: user space appends only while the gate is frozen, or if the kernel has no log.
        if last > replica.from_kernel && kernel_may_append {
            fail!("C6", node, "user space appends ops {first}..={last} while the gate is open");
        }
        replica.log.extend(hashes);
        Ok(())
    }

    /// Records that the kernel log was drained up to `op`.
    pub(in super::super) fn on_drained(&mut self, node: usize, op: OpNumber) {
        let replica = &mut self.replicas[node];
        replica.drained = replica.drained.max(op);
        replica.from_kernel = op;
    }

    /// Checks a batch that a leader prepares.
    pub(in super::super) fn on_prepare(&mut self, node: usize, first: OpNumber, payload: &[u8]) -> Checked {
        self.count_split_commands(payload);
        let hashes = self.record_batch(payload);
        let replica = &mut self.replicas[node];
        let view = replica.view;
        if !replica.leads || first.0 != replica.log.len() as u64 + 1 {
            fail!("C6", node, "prepares op {first}, its log ends at op {}", replica.log.len());
        }
        replica.log.extend(&hashes);
        let leader_log = self.leader_logs.get_mut(&view).expect("created when the leader opened its gate");
        if (leader_log.leader, leader_log.incarnation) != (node, replica.incarnation) {
            let LeaderLog { leader, incarnation, .. } = leader_log;
            fail!(
                "C5",
                node,
                "orders op {first} in view {view}, which replica {leader} (incarnation {incarnation}) leads"
            );
        }
        leader_log.values.extend(hashes);
        Ok(())
    }

    /// Checks the replacement of the log after `keep`.
    pub(in super::super) fn on_install_log(
        &mut self,
        node: usize,
        keep: OpNumber,
        snapshot: Option<OpNumber>,
        entries: &[LogEntry],
    ) -> Checked {
        self.coverage[Case::LogInstall] += 1;
        self.coverage[Case::SnapshotInstall] += u64::from(snapshot.is_some());
        let mut log = self.replicas[node].log.clone();
        match snapshot {
            // A snapshot holds committed ops only.
            Some(op) => match self.committed.get(..op.0 as usize) {
                Some(committed) => log = committed.iter().map(|op| op.value).collect(),
                None => {
                    fail!(
                        "C1",
                        node,
                        "installs a snapshot of op {op}; {} are committed",
                        self.committed.len()
                    );
                }
            },
            None => log.truncate(keep.0 as usize),
        }
        let kept = snapshot.unwrap_or(keep);
        for entry in entries {
            if entry.first.0 != log.len() as u64 + 1 {
                fail!("C6", node, "installs op {} behind op {}", entry.first, log.len());
            }
            log.extend(self.record_batch(&entry.payload));
        }
        let replica = &mut self.replicas[node];
        let committed = &self.committed[..replica.commit.0 as usize];
        if log.len() < committed.len() || log.iter().zip(committed).any(|(new, old)| *new != old.value) {
            fail!("C1", node, "installs a log of {} ops without committed ops", log.len());
        }
        if snapshot.is_none() {
            replica.verified.1 = replica.verified.1.min(kept);
        } else {
            replica.verified.1 = OpNumber(0);
        }
        replica.log = log;
        Ok(())
    }

    /// C8: before a new epoch starts, the drain has returned every op that the kernel acknowledged.
    pub(in super::super) fn on_open_epoch(&mut self, node: usize, opening: &Opening) -> Checked {
        let replica = &mut self.replicas[node];
        let (acked, drained) = (replica.acked_by_kernel, replica.drained);
        (replica.acked_by_kernel, replica.drained) = (OpNumber(0), OpNumber(0));
        if acked > drained {
            fail!(
                "C8",
                node,
                "the drain before epoch {} returned ops up to {drained}, op {acked} was acknowledged",
                opening.epoch
            );
        }
        Ok(())
    }

    /// C2: a replica acknowledges only ops that match the leader's log.
    pub(in super::super) fn check_ack(&mut self, node: usize, ack: Ack, kernel: &Kernel) -> Checked {
        let Ack { view, op } = ack;
        let Some(leader_log) = self.leader_logs.get(&view) else {
            fail!("C2", node, "acknowledges op {op} in view {view}, which nobody leads");
        };
        let replica = &mut self.replicas[node];
        if let Some((voted, last)) = replica.voted
            && view < voted
            && op > last
        {
            fail!(
                "C3",
                node,
                "acknowledges op {op} in view {view} after a vote for view {voted} with ops up to {last}"
            );
        }
        let from = if replica.verified.0 == view { replica.verified.1.0 } else { 0 };
        for at in (from + 1..=op.0).map(OpNumber) {
            let leader_value = leader_log.values.get(at.0 as usize - 1).copied();
            let own_value = replica.value(at, kernel);
            if leader_value.is_none() || own_value != leader_value {
                fail!(
                    "C2",
                    node,
                    "acknowledges op {op} in view {view}, but for op {at} it holds {own_value:x?}, and the leader \
                     ordered {leader_value:x?}"
                );
            }
        }
        if op.0 > from {
            replica.verified = (view, op);
        }
        replica.acked = replica.acked.max((view, op));
        if op.0 > replica.log.len() as u64 {
            replica.acked_by_kernel = replica.acked_by_kernel.max(op);
        }
        Ok(())
    }

    /// Records a sent ack whose content has been checked. `durable` is the last synced op, if acks must wait for the disk.
    pub(in super::super) fn on_ack_sent(
        &mut self,
        node: usize,
        ack: Ack,
        durable: Option<OpNumber>,
    ) -> Checked {
        let members = self.members;
        if durable.is_some_and(|durable| ack.op > durable) {
            fail!("C11", node, "acknowledges op {}, its disk holds {durable:?}", ack.op);
        }
        let acks = self.acks.entry(ack.view).or_insert_with(|| vec![OpNumber(0); members]);
        acks[node] = acks[node].max(ack.op);
        Ok(())
    }

    /// Returns how many other voters acknowledged `op` in `view`, and the number of voters according to the log of `node`.
    fn count_peer_acks(&self, node: usize, view: View, op: OpNumber) -> (usize, usize) {
        let (acks, voters) = (self.acks.get(&view), self.voters_at(node, op));
        (
            self.count_other_voters(voters, node, |member| acks.is_some_and(|acks| acks[member] >= op)),
            voters.len(),
        )
    }

    /// C4: checks the endpoint's report that the ops up to `op` have a quorum.
    pub(in super::super) fn on_quorum(&mut self, node: usize, op: OpNumber) -> Checked {
        let view = self.replicas[node].view;
        let (others, voters) = self.count_peer_acks(node, view, op);
        if 2 * (others + 1) <= voters {
            let acks = self.acks.get(&view);
            fail!("C4", node, "op {op} has its quorum in view {view} with {others} peer acks: {acks:?}");
        }
        // Record the commit now, because a leader with a full disk may never announce it.
        if self.durability == Durability::Memory { self.record_commit(node, op) } else { Ok(()) }
    }

    /// Returns whether a replica last opened its gate as the leader. It may have stepped down since.
    pub(in super::super) fn has_led(&self, node: usize) -> bool {
        self.replicas[node].leads
    }

    /// C4, C1: checks a new commit number. `leader_durable` is the last synced op if the replica is the leader.
    pub(in super::super) fn on_commit(
        &mut self,
        node: usize,
        op: OpNumber,
        leader_durable: Option<OpNumber>,
    ) -> Checked {
        if op.0 as usize > self.committed.len() {
            let view = self.replicas[node].view;
            let Some(durable) = leader_durable else {
                fail!("C4", node, "commits op {op}, but the group only {}", self.committed.len());
            };
            let has_own_vote = |op| self.durability == Durability::Memory || durable >= op;
            let has_quorum = |op| {
                let (others, voters) = self.count_peer_acks(node, view, op);
                2 * (others + usize::from(has_own_vote(op))) > voters
            };
            // A leader announces only applied ops (L18). They may have committed with a later op, which has other voters (M1).
            if !(op.0..=op.0.max(self.replicas[node].log.len() as u64)).map(OpNumber).any(has_quorum) {
                let (others, own) = (self.count_peer_acks(node, view, op).0, has_own_vote(op));
                fail!("C4", node, "commits op {op} in view {view} with {others} peer acks, own vote: {own}");
            }
        }
        self.record_commit(node, op)
    }

    /// C1: all replicas commit the same value for each op.
    fn record_commit(&mut self, node: usize, op: OpNumber) -> Checked {
        let replica = &mut self.replicas[node];
        let from = replica.commit.0;
        if op.0 as usize > replica.log.len() {
            fail!("C1", node, "commits op {op}, its log ends at op {}", replica.log.len());
        }
        for (at, &value) in replica.log[..op.0 as usize].iter().enumerate().skip(from as usize) {
            match self.committed.get(at) {
                Some(known) if known.value == value => {}
                Some(known) => {
                    fail!(
                        "C1",
                        node,
                        "commits {value:x} as op {}, {:x} was committed there",
                        at + 1,
                        known.value
                    );
                }
                None => {
                    self.committed.push(self.contents[&value].clone());
                    self.coverage[Case::VoterChange] += u64::from(self.voter_changes.contains_key(&value));
                }
            }
        }
        replica.commit = replica.commit.max(op);
        Ok(())
    }

    /// Returns whether a replica holds a request of this session, in user space or in kernel memory.
    pub(in super::super) fn holds(&self, node: usize, client: u64, kernel: &Kernel) -> bool {
        let values = (1..).map_while(|op| self.replicas[node].value(OpNumber(op), kernel));
        values.filter_map(|value| self.contents.get(&value)).any(|op| op.client == client)
    }

    pub(in super::super) fn committed_ops(&self) -> &[Committed] {
        &self.committed
    }
}
