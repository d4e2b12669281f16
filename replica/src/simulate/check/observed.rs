//! The checker's model of each replica, built from its observed events and actions.

use electrode::auth::Key;
use electrode::internal::model::Kernel;
use electrode::types::{OpNumber, View};

use super::Committed;
use crate::simulate::keys;
use crate::wire::batch::{self, BatchEntry};

/// One replica as seen from outside.
#[derive(Debug, Default)]
pub(super) struct ObservedReplica {
    pub incarnation: u32,
    /// The replica has never lost its state, or has recovered it.
    pub is_intact: bool,
    /// The replica started from an older copy of its disk and has not detected that.
    pub is_rolled_back: bool,
    /// The hash of each op in the user-space log, starting at op 1.
    pub log: Vec<u64>,
    /// The view in which the replica last enabled its kernel programs (opened the gate). Each opening starts an epoch.
    pub view: View,
    pub leads: bool,
    /// Like `view`, but including earlier incarnations (U4).
    pub last_normal_view: View,
    /// View and op of the last ack.
    pub acked: (View, OpNumber),
    /// The highest op that the kernel acknowledged in this epoch.
    pub acked_by_kernel: OpNumber,
    /// The last op that was drained in this epoch.
    pub drained: OpNumber,
    /// The log has been compared with that of this view's leader up to this op.
    pub verified: (View, OpNumber),
    /// The highest view change that the replica joined, and its last op at that time.
    pub voted: Option<(View, OpNumber)>,
    /// The ops up to this one were appended by the kernel, not by user space.
    pub from_kernel: OpNumber,
    pub commit: OpNumber,
}

impl ObservedReplica {
    /// Returns the hash of `op` in the user-space log or the kernel log.
    pub(crate) fn value(&self, op: OpNumber, kernel: &Kernel) -> Option<u64> {
        if let Some(value) = self.log.get(op.0 as usize - 1) {
            return Some(*value);
        }
        let gate = kernel.gate();
        let mut at = OpNumber(self.log.len() as u64);
        while at < op && at < gate.op {
            let slot = kernel.slot(at.next());
            let is_next_slot =
                slot.epoch == u64::from(gate.epoch.0) && slot.first == at.0 + 1 && slot.last >= slot.first;
            if !is_next_slot {
                return None;
            }
            if OpNumber(slot.last) >= op {
                let index = (op.0 - slot.first) as usize;
                // The slot may be older than the kernel's keys (E2).
                let newest = kernel.keys.iter().flatten().map(Key::id).max().unwrap_or(0);
                let batch = kernel.plaintext(slot, keys::encrypting_up_to(newest))?;
                return batch_ops(&batch).nth(index).map(|entry| entry.value);
            }
            at = OpNumber(slot.last);
        }
        None
    }
}

/// Returns the ops of a batch. Their hashes include the cluster time, because applying an op depends on it.
pub(super) fn batch_ops(payload: &[u8]) -> impl Iterator<Item = Committed> + '_ {
    let follows_outage = batch::follows_outage(payload);
    batch::open(payload).into_iter().flat_map(move |(time_ms, entries)| {
        entries.map_while(Result::ok).map(move |entry| Committed {
            value: hash(time_ms, &entry) ^ u64::from(follows_outage),
            time_ms,
            follows_outage,
            client: entry.client,
            request: entry.request,
            command: entry.command.to_vec(),
            part: entry.part,
            parts: entry.parts,
        })
    })
}

fn hash(time_ms: u64, entry: &BatchEntry<'_>) -> u64 {
    let part = u64::from(entry.part) << 16 | u64::from(entry.parts);
    let words = [time_ms, entry.client, entry.request, part].into_iter().flat_map(u64::to_le_bytes);
    words.chain(entry.command.iter().copied()).fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
