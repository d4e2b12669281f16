//! The [`FastPath`] trait and its implementations: [`ebpf`] offloads to the kernel, and [`udp`] offloads nothing.
//!
//! The endpoint implements the whole protocol in user space. A fast path only handles some of the packets before they reach it.

pub(crate) mod client_path;
#[cfg(ebpf)]
pub(crate) mod ebpf;
#[cfg(any(ebpf, test))]
mod shared;
pub(crate) mod udp;
#[cfg(test)]
mod weak_memory;

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::path::Path;

use crate::abi::Verdict;
use crate::auth::Keys;
use crate::auth::cipher::Position;
use crate::error::Result;
use crate::net::Interface;
use crate::read_cache::{CacheEntry, ClientHash};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::GateState;

/// Parameters for opening the gate, the shared word that enables the kernel programs (U6).
#[derive(Copy, Clone, Debug)]
#[cfg_attr(
    not(any(ebpf, feature = "simulation", test)),
    expect(dead_code, reason = "unused by the UDP backend")
)]
pub struct Opening {
    /// The new state.
    pub state: GateState,
    /// The new epoch.
    pub epoch: Epoch,
    /// The current view.
    pub view: View,
    /// The view's leader.
    pub leader: ReplicaId,
    /// The last op that user space holds, which becomes the tail of the kernel log.
    pub tail: OpNumber,
    /// Whether more than the tail has changed, so that the configuration and rounds must be reset.
    pub fresh: bool,
    /// The highest op and Commit sequence number received from the leader so far.
    pub heard: LeaderProgress,
}

/// The highest numbers received from a view's leader. Only a packet that exceeds them counts as a heartbeat (U9).
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderProgress {
    /// The highest op in a Prepare.
    pub op: OpNumber,
    /// The highest sequence number in a Commit.
    pub count: u64,
}

/// A batch that the kernel logged.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Logged<'a> {
    /// View in which the leader ordered it.
    pub view: View,
    /// First op.
    pub first: OpNumber,
    /// Last op.
    pub last: OpNumber,
    /// The Prepare's round tag, which the application echoes if it sends the ack itself.
    pub round_tag: u64,
    /// The Prepare's leader epoch, which the application echoes if it sends the ack itself.
    pub leader_epoch: Epoch,
    /// The batch's payload.
    pub payload: &'a [u8],
}

impl Logged<'_> {
    pub(crate) fn position(&self) -> Position {
        Position::new(self.view, self.first, self.last)
    }
}

/// The parameters with which the kernel counts the acks of one broadcast (L1).
#[derive(Copy, Clone, Debug)]
#[cfg_attr(
    not(any(ebpf, feature = "simulation", test)),
    expect(dead_code, reason = "unused by the UDP backend")
)]
pub struct RoundSlot {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader's view.
    pub view: View,
    /// Last op of the round.
    pub op: OpNumber,
    /// The caller's tag.
    pub tag: u64,
    /// The peers whose acks count.
    pub voters: ReplicaSet,
    /// The number of acks that completes the round.
    pub threshold: u32,
}

/// The conditions that wake user space. The default is none.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Wake {
    /// Wake when this op, or a later one, is logged.
    pub at_op: Option<OpNumber>,
    /// Wake when the commit number reaches this op.
    pub at_commit: Option<OpNumber>,
    /// Wake when a round completes.
    pub on_quorum: bool,
}

/// Where the programs are after a change of the host's network.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Attachment {
    /// A description of the cause and the outcome.
    pub(crate) report: String,
    /// The interface of the ingress program, if that is attached.
    pub(crate) interface: Option<Interface>,
    /// Whether all programs are where they should be.
    pub(crate) is_complete: bool,
}

/// The slots of the kernel read cache (L14).
pub trait CacheTable {
    /// Returns the number of slots, a power of two.
    fn places(&self) -> u32;

    /// Returns the seed for hashing queries and client addresses.
    fn seed(&self) -> u64;

    /// Overwrites a slot. Programs never see a torn entry.
    fn write(&mut self, slot: u32, entry: &CacheEntry);

    /// Empties a slot.
    fn clear(&mut self, slot: u32);

    /// Returns whether the slot had a hit since the last call.
    fn take_used(&mut self, slot: u32) -> bool;

    /// Enables the cache until `ns` on `CLOCK_BOOTTIME`.
    fn allow_until(&mut self, ns: u64);

    /// Returns whether any slot had a hit since the last call.
    fn take_answered(&mut self) -> bool;

    /// Adds a client to the allowlist, or refreshes its entry.
    fn admit(&mut self, client: ClientHash);

    /// Empties an entry of the allowlist.
    fn revoke(&mut self, _index: usize) {}

    /// Returns the sampled request of the client at this index of the allowlist (F13).
    fn sample(&self, _index: usize) -> u64 {
        0
    }

    /// Overwrites that sample.
    fn set_sample(&mut self, _index: usize, _word: u64) {}
}

/// The interface between an endpoint and its kernel offloads.
pub trait FastPath: Send {
    /// Returns whether the kernel appends while the gate is in `Follow`. If not, freezing costs nothing.
    fn appends(&self) -> bool;

    /// Pins the kernel log, if there is one, so that it outlives this process.
    fn pin_log(&mut self, _dir: &Path) -> Result<()> {
        Ok(())
    }

    /// Stops appends (U1). Idempotent.
    fn freeze(&mut self) -> Result<()>;

    /// Passes this epoch's batches after `from` to `sink`, in order, and returns the last op (U2).
    fn drain(&mut self, from: OpNumber, sink: &mut dyn FnMut(Logged<'_>)) -> OpNumber;

    /// Opens a frozen gate (U6).
    fn open(&mut self, opening: &Opening) -> Result<()>;

    /// Returns the tail of the kernel log, or 0 if there is no such log.
    fn tail(&self) -> OpNumber;

    /// Allows the slots up to `op` to be reused (F6).
    fn release(&mut self, op: OpNumber);

    /// Marks the ops up to `op` as durable (F8).
    fn durable(&mut self, epoch: Epoch, op: OpNumber);

    /// Sets whether new ops are logged without an ack. The gate must not be open to follow (D19).
    fn set_log_only(&mut self, _log_only: bool) {}

    /// Renews the gate lease, if there is one (F2).
    fn renew_lease(&mut self);

    /// Publishes a round. Call this before sending its Prepare (L1).
    fn begin_round(&mut self, round: &RoundSlot);

    /// Returns the highest op that the kernel saw a peer acknowledge in `epoch`.
    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber;

    /// Returns the peers whose acks the kernel counted in a round.
    fn votes(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet;

    /// Adds the leader's own ack to a round in flight, so that the kernel wakes it for the ack that completes the quorum (L3).
    fn add_own_ack(&mut self, op: OpNumber, me: ReplicaId);

    /// Returns and clears the peers whose copy of this round's Prepare could not be sent (L7).
    fn take_missed(&mut self, op: OpNumber) -> ReplicaSet;

    /// Returns the highest commit number that the kernel saw in `epoch` (F10).
    fn commit_seen(&self, epoch: Epoch) -> OpNumber;

    /// Returns the `CLOCK_MONOTONIC` time of the leader's last packet that was not a duplicate, or 0 (U9).
    fn last_leader_ns(&self) -> u64;

    /// Returns the leader's progress as seen by the kernel in `epoch` (U9).
    fn heard(&self, epoch: Epoch) -> LeaderProgress;

    /// Resets the Commit sequence number to `count`, because the leader has restarted (U9).
    fn restart_count(&mut self, epoch: Epoch, count: u64);

    /// Returns the `CLOCK_MONOTONIC` time after which a previous incarnation's programs cannot acknowledge,
    /// if they were attached in the same way (D4).
    fn previous_incarnation_ends_ns(&self) -> u64 {
        0
    }

    /// Sets the incarnation of `peer` whose acks count (L2), and ends its diversion.
    fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32);

    /// Makes the programs pass the valid packets of `peer` to the stack, instead of handling them (F15).
    fn divert(&mut self, _peer: ReplicaId) {}

    /// Replaces the accepted keys (F4). Called only if the endpoint was opened with keys.
    fn set_keys(&mut self, keys: &Keys) -> Result<()>;

    /// Changes a peer's address.
    fn move_member(&mut self, _member: ReplicaId, _to: SocketAddr) {}

    /// Returns the destination of broadcast templates, or `None` if only unicast is available.
    fn carrier(&self) -> Option<SocketAddr>;

    /// Returns the subset of `targets` that a broadcast template currently reaches.
    fn reached(&self, targets: ReplicaSet) -> ReplicaSet;

    /// Returns whether only the stack can reach `peer`, so that the programs do not reply to it (F13).
    fn needs_stack(&self, _peer: ReplicaId) -> bool {
        false
    }

    /// Returns how many broadcast templates reached the egress program, or `None` if there is no such program.
    fn templates_seen(&self) -> Option<u64>;

    /// Returns the interface of the egress program, if there is one.
    fn egress_ifindex(&self) -> Option<u32> {
        None
    }

    /// Sets the egress program's pacing interval, in nanoseconds per KiB of long messages.
    fn set_pace(&mut self, _kib_ns: u64) {}

    /// Arms the doorbells, so that the programs wake user space. The caller must poll once more before it sleeps.
    fn arm(&mut self, wake: Wake);

    /// Disarms the doorbells and discards pending notifications.
    fn disarm(&mut self);

    /// Returns a descriptor that becomes readable when a doorbell rings.
    fn bell(&self) -> Option<BorrowedFd<'_>>;

    /// Returns the programs' run count and run time in nanoseconds, or zeros if the kernel does not count them.
    fn time_of_programs(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Returns the memory that the kernel holds for the programs' maps.
    fn map_bytes(&self) -> u64 {
        0
    }

    /// Returns where the programs are, if that has changed since the last call. It does not wait for the kernel.
    fn take_attachment(&mut self) -> Option<Attachment> {
        None
    }

    /// Shows the inspection tools why packets miss the fast path. 0 means that they do not.
    fn publish_bypass(&self, _cause: u64) {}

    /// Returns whether frames of other VLANs could be accepted, because the NIC strips their tags before XDP runs.
    fn mistakes_vlans(&self) -> bool {
        false
    }

    /// Returns the kernel read cache, if it is enabled (L14).
    fn answering(&mut self) -> Option<&mut dyn CacheTable> {
        None
    }

    /// Loads and attaches the client path of the endpoint at this address. Returns `None` if the backend has none.
    fn open_client_path(&self, _own: SocketAddr) -> Result<Option<Box<dyn client_path::ClientPrograms>>> {
        Ok(None)
    }

    /// Returns the verdict counters, summed over all CPUs.
    fn verdicts(&self) -> Result<Vec<(Verdict, u64)>>;
}
