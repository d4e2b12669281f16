//! The model's versions of the structs in `bpf/src/abi/shared.h`.
//!
//! That header documents who writes each field. Zeroed memory accepts no packet (D1).

use std::net::SocketAddr;

use crate::abi;
use crate::types::ReplicaId;

/// The load-time constants that the ingress program reads (`struct elec_params`).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Params {
    /// Hash of the settings on which all members must agree.
    pub config_hash: u64,
    /// Consensus group.
    pub group: u32,
    /// Log slots, a power of two.
    pub slots: u32,
    /// Payload capacity of one slot.
    pub slot_payload_bytes: u32,
    /// The number of [`Round`] slots, a power of two.
    pub window: u32,
    /// This member's incarnation, written into acks.
    pub incarnation: u32,
    /// Our own address and port (`addr`, `port_be`, `ipv6`).
    pub own: SocketAddr,
    /// Our own index (`self`).
    pub me: ReplicaId,
    /// Whether the program logs and acknowledges Prepares, and records Commits.
    pub offload_fast_ack: bool,
    /// Whether the program counts acks.
    pub offload_quorum: bool,
    /// Whether the program only logs, and user space acknowledges after an fsync (`disk` mode).
    pub log_only: bool,
    /// Whether packets are passed to user space once the gate lease has expired (F2).
    pub lease_required: bool,
    /// The group has keys (F4).
    pub authenticated: bool,
    /// Read cache slots: a power of two, or 0 to disable the cache (L14).
    pub answers: u32,
    /// Seed for hashing queries and client addresses.
    pub answer_seed: u64,
    /// Whether an ack inherits `CHECKSUM_PARTIAL` from its Prepare, as at TC. At XDP, every ack has a full checksum.
    pub partial_checksums: bool,
    /// The retry limit for a busy log (F7). The C program uses [`BUSY_TRIES`].
    pub busy_tries: u32,
    /// The retry limit for a CAS. The C program uses [`SWAP_TRIES`].
    pub swap_tries: u32,
}

impl Params {
    /// Returns the longest payload that the program processes (`elec_payload_max`).
    pub(super) fn payload_max(&self) -> usize {
        crate::abi::PAYLOAD_BYTES_MAX.max(self.slot_payload_bytes as usize)
    }
}

/// Retries on a busy log before the packet is passed to user space (`ELEC_BUSY_TRIES`).
pub const BUSY_TRIES: u32 = 32;
/// The number of failed compare-and-swaps after which a packet is passed to user space (`ELEC_SWAP_TRIES`).
pub const SWAP_TRIES: u32 = 8;

/// The view, leader and members (`struct elec_config`). User space changes them only while the gate is frozen (F0).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Config {
    /// The view.
    pub view: u64,
    /// Its leader.
    pub leader: u32,
    /// The members' addresses.
    pub members: Vec<SocketAddr>,
}

/// The gate, wake-up requests and per-peer state (`struct elec_control`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Control {
    /// The word that enables the program: `{state, busy, epoch, log tail}`.
    pub gate: u64,
    /// Slots of ops up to here may be reused (F6).
    pub released: u64,
    /// The last op that user space acknowledged after fsync, tagged with the epoch (F8).
    pub durable: u64,
    /// Expiry time of the gate lease (F2).
    pub lease_ns: u64,
    /// The clock.
    pub virtual_now_ns: u64,
    /// The interface's MAC address ([`crate::words::mac_word`]). The model treats it as constant during a run.
    pub own_mac: u64,
    /// Wakes user space when this op or a later one is logged. Zero requests no wake-up.
    pub ring_at_op: u64,
    /// Wakes user space when the commit number reaches this value. Zero requests no wake-up.
    pub ring_at_commit: u64,
    /// If non-zero, the ack that completes a quorum is passed to user space to wake it.
    pub ring_on_quorum: u64,
    /// The highest commit number seen, tagged with the epoch (F10).
    pub commit: u64,
    /// Time of the leader's last packet that was not a duplicate (U9).
    pub last_leader_ns: u64,
    /// The highest op in the leader's Prepares, tagged with the epoch (U9).
    pub heard_op: u64,
    /// The highest sequence number in the leader's Commits, tagged with the epoch (U9).
    pub heard_count: u64,
    /// Time until which the read cache may respond (L14).
    pub answer_until_ns: u64,
    /// Non-zero if the read cache had a hit (L14).
    pub answered: u64,
    /// Each peer's match index, tagged with the epoch (L2).
    pub acked: [u64; abi::MEMBERS_MAX],
    /// Each peer's expected incarnation. Zero matches none.
    pub incarnation: [u64; abi::MEMBERS_MAX],
}

/// One broadcast and its acks, at index `last mod window` (`struct elec_round`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Round {
    /// The ack word, `{epoch, op, bitmap of acks}`. Programs change it only by compare-and-swap.
    pub vote: u64,
    /// Last op of the round.
    pub op: u64,
    /// Its view.
    pub view: u64,
    /// Its tag.
    pub round_tag: u64,
    /// The mask of the peers whose acks count.
    pub voters: u32,
    /// The number of acks that completes the round.
    pub threshold: u32,
}

/// A log slot, index `first mod slots` (`struct elec_slot`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Slot {
    /// Gate epoch under which it was written.
    pub epoch: u64,
    /// View of the batch.
    pub view: u64,
    /// First op.
    pub first: u64,
    /// Last op.
    pub last: u64,
    /// Tag of the round.
    pub round_tag: u64,
    /// The leader's gate epoch.
    pub leader_epoch: u16,
    /// The batch (`payload_bytes`, `payload`).
    pub payload: Vec<u8>,
}
