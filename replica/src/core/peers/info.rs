//! What members report about themselves: clock, memory limit, path MTU, lease grant and capabilities.
//!
//! A member reports during the handshake, with its vote, and periodically to its leader.
//!
//! A datagram above the path MTU is fragmented, which bypasses the fast path, or dropped. The leader therefore limits its batches to
//! the smallest reported payload. Only batches use jumbo frames. Every member can receive them in fragments, so a log that holds
//! some stays transferable.

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Peer, Peers};
use crate::core::context::Context;
use crate::core::state::State;
use crate::wire::message::{PEER_MESSAGE_ROOM, TRAVEL_BYTES};
use crate::wire::peer::PeerMessage;

/// No memory limit is known.
pub const UNBOUNDED: u64 = u64::MAX;

/// The properties of a host, which can change at any time.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Host {
    /// Its Unix time in milliseconds when this replica's monotonic clock was 0.
    clock_origin: Option<i64>,
    state_bytes: Option<u64>,
    /// `None` means plain frames.
    payload_bytes: Option<usize>,
}

impl Peer {
    pub fn clock_origin(&self) -> Option<i64> {
        self.host.clock_origin
    }

    /// Records what the member's clock shows now; 0 if it has none.
    pub fn set_clock(&mut self, now: u64, unix_ms: u64) {
        let origin = i64::try_from(unix_ms).unwrap_or(i64::MAX) - (now / 1_000_000) as i64;
        self.host.clock_origin = (unix_ms != 0).then_some(origin);
    }

    /// The largest state that the member can hold.
    pub fn state_bytes_max(&self) -> u64 {
        self.host.state_bytes.unwrap_or(UNBOUNDED)
    }

    pub fn set_state_bytes_max(&mut self, bytes: u64) {
        self.host.state_bytes = Some(bytes);
    }

    /// How long the member withholds its vote after hearing the leader (L12).
    pub fn lease_grant_ns(&self) -> u64 {
        if self.lease_ns.0 == self.incarnation { self.lease_ns.1 } else { 0 }
    }

    /// Whether it accepts several Prepares in one GSO batch (F12).
    pub fn accepts_gso(&self) -> bool {
        self.gso.0 == self.incarnation
    }

    /// Whether it knows that `member` exists.
    pub fn knows(&self, member: ReplicaId) -> bool {
        member.index() < usize::from(self.members.1)
    }

    pub fn supports_reconfiguration(&self) -> bool {
        self.is_admitted() && self.members.0 == self.incarnation
    }

    pub(super) fn forget_jumbo(&mut self, plain: usize) {
        self.host.payload_bytes.take_if(|bytes| *bytes > plain);
    }
}

impl Peers {
    pub fn send_info(&self, ctx: &mut Context, state: &State, to: ReplicaId) {
        let (unix_ms, state_bytes) = (ctx.wall_clock_ms, self[self.me].state_bytes_max());
        if unix_ms != 0 || state_bytes != UNBOUNDED {
            ctx.send(to, PeerMessage::Host { unix_ms, state_bytes });
        }
        if let Some(bytes) = self[self.me].host.payload_bytes {
            ctx.send(to, PeerMessage::Reach { payload_bytes: bytes as u32 });
        }
        if ctx.config.takes_trains {
            ctx.send(to, PeerMessage::Trains);
        }
        let ns = ctx.config.announced_grant_ns();
        if ns > 0 {
            ctx.send(to, PeerMessage::Vow { ns });
        }
        self.send_voters(ctx, state, to);
    }

    pub fn send_voters(&self, ctx: &mut Context, state: &State, to: ReplicaId) {
        ctx.send(to, PeerMessage::Voters { who: state.applied_voters(), members: self.records.len() as u8 });
    }

    pub fn on_info(
        &mut self,
        ctx: &mut Context,
        state: &mut State,
        from: ReplicaId,
        incarnation: u32,
        message: &PeerMessage,
    ) {
        fn set<T>(known: &mut (u32, T), incarnation: u32, value: T) {
            if incarnation >= known.0 {
                *known = (incarnation, value);
            }
        }
        let peer = &mut self[from];
        let is_current = peer.incarnation().is_none_or(|known| known == incarnation);
        match *message {
            PeerMessage::Host { unix_ms, state_bytes } if is_current => {
                peer.set_state_bytes_max(state_bytes);
                peer.set_clock(ctx.now, unix_ms);
            }
            PeerMessage::Reach { payload_bytes } if is_current => {
                peer.host.payload_bytes = Some(payload_bytes as usize)
            }
            PeerMessage::Vow { ns } => set(&mut peer.lease_ns, incarnation, ns),
            PeerMessage::Trains => set(&mut peer.gso, incarnation, ()),
            PeerMessage::Voters { who, members } => {
                set(&mut peer.members, incarnation, members);
                if !peer.is_foreign(state, incarnation) {
                    state.report_voters(who);
                }
            }
            _ => ctx.ignore(),
        }
    }

    /// Call when a view ends. A member that is down limits the group only until then, and old clock readings may be outdated.
    pub fn forget_hosts(&mut self) {
        self.others().iter().for_each(|member| self[member].host = Host::default());
    }

    /// The lowest memory limit among `voters`, and whose it is.
    pub fn state_bytes_max(&self, voters: ReplicaSet) -> (u64, ReplicaId) {
        voters.iter().map(|id| (self[id].state_bytes_max(), id)).min().unwrap_or((UNBOUNDED, self.me))
    }

    /// Sets the longest payload that travels between this replica and its peers in one piece.
    pub fn set_own_payload_bytes(&mut self, ctx: &mut Context, bytes: usize) {
        let bytes = bytes.min(self.plain_bytes.max(ctx.config.jumbo_bytes_max));
        let own = &mut self.records[self.me.index()].host.payload_bytes;
        if own.unwrap_or(self.plain_bytes) != bytes {
            *own = Some(bytes);
            ctx.broadcast(&PeerMessage::Reach { payload_bytes: bytes as u32 });
        }
    }

    fn payload_bytes(&self, peer: &Peer) -> usize {
        // The longest command takes half of the window in full fragments, so half-size ones still fit.
        let least = TRAVEL_BYTES + (self.plain_bytes - TRAVEL_BYTES).div_ceil(2);
        peer.host.payload_bytes.map_or(self.plain_bytes, |bytes| bytes.max(least))
    }

    fn common_payload_bytes(&self) -> usize {
        self.iter().map(|(_, peer)| self.payload_bytes(peer)).min().unwrap_or(self.plain_bytes)
    }

    /// The longest payload for a client. Clients are assumed to share the members' network.
    pub fn client_payload_bytes(&self) -> usize {
        self.common_payload_bytes().min(self.plain_bytes)
    }

    /// The longest batch. State transfer must be able to forward it.
    pub fn batch_bytes_max(&self) -> usize {
        self.common_payload_bytes() - PEER_MESSAGE_ROOM
    }

    /// The longest snapshot chunk for `member`.
    pub fn chunk_bytes(&self, member: ReplicaId) -> usize {
        self.payload_bytes(&self[self.me]).min(self.payload_bytes(&self[member])).min(self.plain_bytes)
            - PEER_MESSAGE_ROOM
    }

    /// Looks at up to `batches` applied batches after `after`, and returns the last op that is too long for the path to `member`.
    /// The member can get it only in a snapshot.
    pub fn last_oversized(
        &self,
        state: &State,
        member: ReplicaId,
        after: OpNumber,
        batches: usize,
    ) -> Option<OpNumber> {
        let limit = Some(self.payload_bytes(&self[member])).filter(|bytes| *bytes < self.plain_bytes)?;
        let entries = state.log().entries_from(after.next()).take(batches);
        let applied = entries.take_while(|entry| entry.last <= state.applied());
        applied.filter(|entry| entry.payload.len() + PEER_MESSAGE_ROOM > limit).last().map(|entry| entry.last)
    }
}
