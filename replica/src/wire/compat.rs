//! What the wire protocol keeps for older releases.

use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, View};

use super::peer::{PeerMessage, Vote};
use super::voters::Electorate;

/// Version 0.1.0 rotates the leadership among the founders, and rejects views as high as this one. A group jumps here before its first
/// membership change or version-gated write. From here on, the leadership rotates among all possible IDs.
const RECONFIGURABLE: View = View(1 << 40);

/// Version 0.1.0 answers no handshake queries, so a peer that may run it is trusted after ignoring this many. Each is sent when the
/// previous one was skipped, so only a long series of losses makes a newer version look like it.
pub(crate) const QUERIES_MAX: u8 = 8;

pub(crate) fn is_reconfigurable(view: View) -> bool {
    view >= RECONFIGURABLE
}

pub(crate) const fn first_reconfigurable_view(leader: ReplicaId) -> View {
    View(RECONFIGURABLE.0 + leader.0 as u64)
}

/// The leader of a view, in a group with `members` founders.
pub fn leader_of(view: View, members: usize) -> ReplicaId {
    let turns = if is_reconfigurable(view) { MEMBERS_MAX } else { members };
    ReplicaId((view.0 % turns as u64) as u8)
}

/// Whether `view` is at most `ahead_max` views after `own`, or after the jump, which a new member in view 0 has missed.
pub(super) fn is_reachable(view: View, own: View, ahead_max: u64) -> bool {
    view.0 <= if is_reconfigurable(view) { own.max(RECONFIGURABLE) } else { own }.0.saturating_add(ahead_max)
}

/// Version 0.1.0 knows only the vote that names no voters.
pub(crate) fn vote_message(view: View, vote: Vote, who: Electorate) -> PeerMessage {
    if is_reconfigurable(view) {
        PeerMessage::DoViewChangeAmong { view, vote, who }
    } else {
        PeerMessage::DoViewChange { view, vote }
    }
}
