//! Internal: the fast path's decisions, as pure functions.
//!
//! The kernel programs, their model (`crate::model`) and the endpoint all apply these checks:
//!
//! 1. [`admit_config`] (F1), after [`crate::wire::parse`]
//! 2. [`admit_gate`] (F2, L2)
//! 3. [`admit_view`] (F3)
//! 4. [`admit_leader`] (F4) for Prepare and Commit, [`admit_ack`] (L2) for PrepareOk
//! 5. [`position`], `check_slot` and [`duplicate`] (F5, F6, F8), or `merge_max` and `ack_decision` (L2, L3)
//!
//! `Err` holds the verdict of a rejected packet.

#[cfg(any(test, feature = "simulation"))]
mod kernel;

use std::net::SocketAddr;

#[cfg(any(test, feature = "simulation"))]
pub(crate) use self::kernel::*;
use crate::abi::{Header, Kind, Verdict};
use crate::types::{Epoch, OpNumber, ReplicaId, View};
use crate::words::GateState;

/// Checks the group and configuration hash (F1).
pub(crate) fn admit_config(header: &Header, group: u32, config_hash: u64) -> Result<(), Verdict> {
    if header.group.get() == group && header.config_hash.get() == config_hash {
        Ok(())
    } else {
        Err(Verdict::PassConfig)
    }
}

/// Checks that the gate is open for this kind of packet (F2, L2). Messages need no gate. `AskTail` and `Tail`
/// are a quorum read's request for a member's last op and its response.
pub(crate) fn admit_gate(kind: Kind, state: GateState) -> Result<(), Verdict> {
    match (kind, state) {
        (Kind::Message, _)
        | (Kind::Prepare | Kind::Commit | Kind::AskTail | Kind::Tail, GateState::Follow)
        | (Kind::PrepareOk, GateState::Lead) => Ok(()),
        _ => Err(Verdict::PassFrozen),
    }
}

/// Checks that the packet belongs to the current view (F3).
pub(crate) fn admit_view(ours: View, theirs: View) -> Result<(), Verdict> {
    match theirs.cmp(&ours) {
        std::cmp::Ordering::Less => Err(Verdict::DropViewOld),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(Verdict::PassViewNew),
    }
}

/// Checks that a Prepare or Commit has the leader's ID, address and expected incarnation (F4). A leader that
/// restarted without its state must not get acks for its previous incarnation's ops (L11).
pub(crate) fn admit_leader(
    leader: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<(), Verdict> {
    let known = header.sender == leader.0
        && has_address(members, header.sender, from)
        && is_expected_incarnation(expected(leader), header.incarnation.get());
    if known { Ok(()) } else { Err(Verdict::DropSource) }
}

/// Checks that an ack has another member's ID, address and expected incarnation (L2), and returns that
/// member. `DropVoteStranger` means that the ack is from an unexpected incarnation or from this member.
pub(crate) fn admit_ack(
    me: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<ReplicaId, Verdict> {
    if !has_address(members, header.sender, from) {
        return Err(Verdict::DropSource);
    }
    let sender = ReplicaId(header.sender);
    if sender == me || !is_expected_incarnation(expected(sender), header.incarnation.get()) {
        return Err(Verdict::DropVoteStranger);
    }
    Ok(sender)
}

/// Checks that an ack is not for an earlier incarnation of this leader (L2). An ack of an older release names none.
pub(crate) fn admit_addressee(incarnation: u32, ack: &Header) -> Result<(), Verdict> {
    let addressee = ack.commit.get();
    if addressee == 0 || addressee == u64::from(incarnation) {
        Ok(())
    } else {
        Err(Verdict::DropVoteStranger)
    }
}

/// Like [`admit_ack`], for a quorum read's request or response (L16).
pub(crate) fn admit_peer(
    me: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<ReplicaId, Verdict> {
    admit_ack(me, members, expected, header, from).map_err(|_| Verdict::DropSource)
}

/// Returns whether a packet's incarnation is the expected one. Zero matches none (D1).
pub(crate) fn is_expected_incarnation(expected: u32, theirs: u32) -> bool {
    expected != 0 && expected == theirs
}

fn has_address(members: &[SocketAddr], sender: u8, from: SocketAddr) -> bool {
    members.get(usize::from(sender)).is_some_and(|addr| same_address(*addr, from))
}

/// Compares addresses and ports. An IPv4 address equals its mapped form, and the scope and flow label are ignored.
pub(crate) fn same_address(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && a.ip().to_canonical() == b.ip().to_canonical()
}

/// The decision about a Prepare.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Append {
    /// F5: the next batch, which is logged.
    New,
    /// F8: already logged, and acknowledged again up to its own `last`.
    Duplicate,
    /// F8: already logged but not yet durable, so not acknowledged.
    NotDurable,
    /// F5: ops before it are missing.
    Gap,
    /// F5: the batch partly overlaps the log. Batches are never split.
    Overlap,
    /// F6: the slot still holds an op that may be needed.
    #[cfg(any(test, feature = "simulation"))]
    Full,
}

/// Classifies a batch relative to the tail, as `New`, `Duplicate`, `Gap` or `Overlap` (F5).
pub(crate) fn position(tail: OpNumber, first: OpNumber, last: OpNumber) -> Append {
    if last <= tail {
        Append::Duplicate
    } else if first <= tail {
        Append::Overlap
    } else if first == tail.next() {
        Append::New
    } else {
        Append::Gap
    }
}

/// Decides whether a duplicate may be acknowledged (F8).
pub(crate) fn duplicate(last: OpNumber, durable: Option<OpNumber>) -> Append {
    if durable.is_none_or(|durable| last <= durable) { Append::Duplicate } else { Append::NotDurable }
}

/// Returns the op or sequence number of a packet from the leader. The packet counts as a heartbeat only if
/// this number is a new maximum (U9).
pub(crate) fn progress(header: &Header) -> Progress {
    match header.kind() {
        Some(Kind::Commit) => Progress::Count(header.round_tag.get()),
        _ => Progress::Op(header.last()),
    }
}

/// The number by which a leader's packet is distinguished from a replay (U9).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// A Prepare's last op.
    Op(OpNumber),
    /// A Commit's sequence number.
    Count(u64),
}

/// Checks that an ack echoes the leader's current epoch, ignoring the encryption bit (L2).
pub(crate) fn admit_leader_epoch(gate: Epoch, echoed: Epoch) -> Result<(), Verdict> {
    let marks = crate::abi::EPOCH_ENCRYPTED | crate::abi::EPOCH_SOCKET_REPLY;
    if gate.0 == echoed.0 & !marks { Ok(()) } else { Err(Verdict::DropVoteStale) }
}

#[cfg(test)]
mod tests;
