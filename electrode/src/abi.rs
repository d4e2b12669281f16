//! Internal: the Rust definitions of the wire and shared-memory layouts.
//!
//! `bpf/src/abi/*.h` is the source of truth; with feature `ebpf` every size, offset and enum value here
//! is compared with it when the crate is compiled. Sizes are in bytes, integers little-endian.

use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The maximum number of members in a group. A voter set is a 32-bit mask.
pub const MEMBERS_MAX: usize = 32;
/// Width of the op number in a packed `{epoch, op}` word.
pub const OP_BITS: u32 = 48;
/// Width of a gate epoch, in bits. The gate is the shared word that enables the kernel programs.
pub(crate) const EPOCH_BITS: u32 = 13;
/// Position of the gate word's busy bit.
pub const BUSY_SHIFT: u32 = 61;
/// Position of the gate word's state.
pub const STATE_SHIFT: u32 = 62;
/// The number of low op bits in an ack word, which records a round's acks as `{epoch, op, ack bitmap}`.
pub const ACK_OP_BITS: u32 = 19;
/// Position of the op in an ack word.
pub(crate) const ACK_OP_SHIFT: u32 = 32;
/// Position of the epoch in an ack word.
pub(crate) const ACK_EPOCH_SHIFT: u32 = 51;
/// The valid bit of a MAC address word: `{valid:16, mac:48}`.
pub(crate) const MAC_VALID: u64 = 1 << 48;
/// The next hop of a peer that only the stack can reach: through another interface, a tunnel or IPsec.
#[cfg(any(ebpf, test, feature = "simulation"))]
pub(crate) const HOP_STACK_ONLY: u64 = 1 << 49;
/// Set in a member's expected incarnation while its packets must pass through the stack (F15).
pub const MEMBER_DIVERTED: u64 = 1 << 62;
/// Length of the fixed header that precedes every payload.
pub const HEADER_BYTES: usize = 80;
/// Largest payload that an MTU of 1500 holds over IPv4; IPv6 holds 20 bytes less.
pub const PAYLOAD_BYTES_MAX: usize = 1392;
/// The MTU of jumbo frames, which is the largest supported MTU.
pub const JUMBO_MTU: usize = 9000;
/// Largest payload that a jumbo frame holds over IPv4.
pub const JUMBO_BYTES_MAX: usize = 8892;
/// Length of a log slot's header.
pub const SLOT_HEADER_BYTES: usize = 64;

/// "ELEC" in memory order.
pub(crate) const MAGIC: u32 = 0x4345_4c45;
/// Wire version.
pub(crate) const VERSION: u8 = 1;
/// The `sender` of a packet from a non-member.
pub const SENDER_CLIENT: u8 = 0xff;

/// Marks a Prepare that needs no ack of its own, because the cumulative ack of the next one covers it (F9).
pub const FLAG_ACK_LATER: u8 = 1;
/// Selects key slot 1 instead of slot 0 for the authentication tag. Ignored in a group without keys.
pub const FLAG_KEY_1: u8 = 2;
/// Marks a Prepare whose payload may be padded to the segment size of its GSO batch (F12).
pub const FLAG_PADDED: u8 = 4;
/// The bit of `leader_epoch` that marks an encrypted payload. Unlike a flag, it is kept in the kernel log.
pub(crate) const EPOCH_ENCRYPTED: u16 = 0x8000;
/// The bit of `leader_epoch` by which a Prepare or AskTail asks for a reply from the socket (F13). Older releases only
/// echo it, whereas they would reject a flag.
pub(crate) const EPOCH_SOCKET_REPLY: u16 = 0x4000;
/// The bit of `leader_epoch` by which `auth_tag` leaves an encrypted payload to the cipher's own tag (E4).
pub(crate) const EPOCH_HEADER_TAG: u16 = 0x2000;
/// The maximum number of Prepares in one GSO batch.
pub const GSO_SEGMENTS_MAX: usize = 16;

/// The type of a packet.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Leader to followers: ops `first..=last` with their payload.
    Prepare = 1,
    /// Follower to leader: a cumulative ack of ops `1..=last` in this view (F9).
    PrepareOk = 2,
    /// Leader to followers: commit number of an idle leader (F10).
    Commit = 3,
    /// The application's own payload; the fast path never touches it.
    Message = 4,
    /// Follower to any member: a request for the member's last op in this view (L16).
    AskTail = 5,
    /// The response to `AskTail`.
    Tail = 6,
}

impl Kind {
    /// Decodes the header's `kind` byte.
    pub fn from_wire(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Prepare,
            2 => Self::PrepareOk,
            3 => Self::Commit,
            4 => Self::Message,
            5 => Self::AskTail,
            6 => Self::Tail,
            _ => return None,
        })
    }
}

/// The fixed header (`struct elec_hdr`).
#[derive(Copy, Clone, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Header {
    /// `MAGIC`.
    pub magic: U32,
    /// `VERSION`.
    pub version: u8,
    /// A [`Kind`].
    pub kind: u8,
    /// Replica index or [`SENDER_CLIENT`].
    pub sender: u8,
    /// [`FLAG_ACK_LATER`], [`FLAG_KEY_1`], [`FLAG_PADDED`].
    pub flags: u8,
    /// Consensus group.
    pub group: U32,
    /// Bit i: member i gets a copy of this broadcast.
    pub targets: U32,
    /// Hash of the settings on which all members must agree.
    pub config_hash: U64,
    /// View of the sender.
    pub view: U64,
    /// First op of the batch.
    pub first: U64,
    /// Last op of the batch. A PrepareOk acknowledges all ops up to this one.
    pub last: U64,
    /// Highest committed op that the sender knows.
    pub commit: U64,
    /// In a Prepare, the caller's tag for the round, which the ack echoes. In a Commit or Message, a sequence number (U9).
    pub round_tag: U64,
    /// Incarnation of the sender.
    pub incarnation: U32,
    /// Gate epoch of the leader, echoed in the ack.
    pub leader_epoch: U16,
    /// Length of the payload.
    pub payload_bytes: U16,
    /// The [authentication tag](crate::auth::tag). It is zero and ignored in a group without keys.
    pub auth_tag: U64,
}

const _: () = assert!(size_of::<Header>() == HEADER_BYTES);

macro_rules! verdicts {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The outcome of processing a packet. Each verdict has a counter (F11). `Pass` hands the packet to
        /// the stack unmodified, `Drop` consumes it, and `Tx` rewrites it into a reply.
        #[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u32)]
        #[non_exhaustive]
        pub enum Verdict { $($(#[$doc])* $name,)* }

        impl Verdict {
            /// All verdicts in the order of their counters.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name of the counter, as used by `elecctl` and the fixtures.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

verdicts! {
    /// The packet is not for this endpoint.
    PassForeign = "pass_foreign",
    /// The packet is fragmented, has IP options or is otherwise framed in a way that only the stack handles.
    PassFraming = "pass_framing",
    /// F1: the magic, version, kind or a length is invalid.
    PassMalformed = "pass_malformed",
    /// F1: the group or configuration hash differs from ours.
    PassConfig = "pass_config",
    /// The packet is an application message.
    PassMessage = "pass_message",
    /// The offload for this kind is switched off, or the socket must send the reply (F13).
    PassOffloadOff = "pass_offload_off",
    /// F2: the gate is not open for this kind of packet.
    PassFrozen = "pass_frozen",
    /// F2: the gate's lease has expired.
    PassLease = "pass_lease",
    /// F3: the packet's view is newer than ours.
    PassViewNew = "pass_view_new",
    /// F5: the batch would leave a gap in the log (`first > tail + 1`).
    PassGap = "pass_gap",
    /// F5: the batch partly overlaps the log.
    PassOverlap = "pass_overlap",
    /// F6: user space has not released the log slot yet.
    PassLogFull = "pass_log_full",
    /// F6: payload exceeds the slot.
    PassTooLarge = "pass_too_large",
    /// F7: another CPU is appending to the log.
    PassBusy = "pass_busy",
    /// F7: the gate was frozen while the packet was being processed.
    PassRaced = "pass_raced",
    /// L2: a compare-and-swap failed too often.
    PassContended = "pass_contended",
    /// F1: UDP checksum wrong.
    DropChecksum = "drop_checksum",
    /// F3: the packet's view is older than ours.
    DropViewOld = "drop_view_old",
    /// F4, L2: the source address or incarnation is not the sender's.
    DropSource = "drop_source",
    /// F4: this member is not among the packet's targets.
    DropTarget = "drop_target",
    /// F4: the packet selects a key that is not installed.
    DropKey = "drop_key",
    /// F4: the authentication tag is wrong.
    DropTag = "drop_tag",
    /// F8: a duplicate of an op that is not yet durable, in `disk` mode.
    DropNotDurable = "drop_not_durable",
    /// The Prepare was logged. A later cumulative ack covers it or, in `disk` mode, user space acknowledges it.
    DropLogged = "drop_logged",
    /// Logged, but the ack could not be built. The leader will resend.
    DropAckFailed = "drop_ack_failed",
    /// F10: commit number recorded.
    DropCommit = "drop_commit",
    /// L2: the ack was counted, but the quorum is not complete yet.
    DropVote = "drop_vote",
    /// L2: the ack is a duplicate, or its round does not need it.
    DropVoteRepeated = "drop_vote_repeated",
    /// L2: the ack's leader epoch, round tag or op matches no round in flight.
    DropVoteStale = "drop_vote_stale",
    /// L2: the ack is from an unexpected incarnation, or claims to be from this member.
    DropVoteStranger = "drop_vote_stranger",
    /// L3: quorum complete, and user space requested no wake-up.
    DropQuorumQuiet = "drop_quorum_quiet",
    /// L3: quorum complete, this packet wakes user space.
    PassQuorum = "pass_quorum",
    /// F7: the Prepare was logged and acknowledged.
    TxAck = "tx_ack",
    /// F8: a duplicate Prepare was acknowledged again.
    TxAckRepeated = "tx_ack_repeated",
    /// The egress program processed a broadcast template.
    Carrier = "carrier",
    /// A malformed broadcast template from the endpoint's socket was dropped.
    CarrierMalformed = "carrier_malformed",
    /// A copy was sent to a peer.
    CloneSent = "clone_sent",
    /// L7: a copy could not be sent.
    CloneFailed = "clone_failed",
    /// L7: no next hop for this peer.
    CloneUnresolved = "clone_unresolved",
    /// A program rang a doorbell to wake user space.
    Rang = "rang",
    /// The IP address is the endpoint's, but the frame is not a unicast to this host.
    PassHardwareAddress = "pass_hardware_address",
    /// L14: a client's query was served from the read cache.
    TxAnswer = "tx_answer",
    /// L14: the cached response could not be written to the packet. The client will retry.
    DropAnswerFailed = "drop_answer_failed",
    /// L16: the log's tail was sent to a member.
    TxTail = "tx_tail",
}
