//! What the wire protocol keeps for older releases.

use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, View};

use super::info::{PeerInfo, Version};
use super::peer::{PeerMessage, Vote};
use super::voters::Electorate;

/// Version 0.1.0 rotates the leadership among the initial voters, and rejects views as high as this one. A group jumps here before its first
/// membership change or version-gated write. From here on, the leadership rotates among all possible IDs.
pub const RECONFIGURABLE: View = View(1 << 40);

/// Version 0.1.0 answers no handshake queries, so a peer that may run it is trusted after ignoring this many. Each is sent when the
/// previous one was skipped, so only a long series of losses makes a newer version look like it.
pub(crate) const QUERIES_MAX: u8 = 8;

pub(crate) fn is_reconfigurable(view: View) -> bool {
    view >= RECONFIGURABLE
}

pub(crate) const fn first_reconfigurable_view(leader: ReplicaId) -> View {
    View(RECONFIGURABLE.0 + leader.0 as u64)
}

/// The leader of a view, in a group with `members` initial voters.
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

/// From this version on, a leader understands Nack, and sends its log to a lagging follower without a request for each portion.
pub(crate) const STREAMS_LOG: Version = Version::REMOVAL;

/// Release 0.1.1 stores no version. The jump in the view number is its only record of version 2.
pub(crate) fn version_of(view: View) -> Version {
    if is_reconfigurable(view) { Version::RECONFIGURATION } else { Version::FIRST }
}

/// The messages that carry `info` to a peer that supports at least `version`. Release 0.1.1 has five in its place. Older releases
/// drop the messages that they do not know.
pub(crate) fn info_messages(info: PeerInfo, version: Version) -> impl Iterator<Item = PeerMessage> {
    let older = [
        info.host.map(|(unix_ms, state_bytes)| PeerMessage::Host { unix_ms, state_bytes }),
        info.payload_bytes.map(|payload_bytes| PeerMessage::Reach { payload_bytes }),
        info.accepts_gso.then_some(PeerMessage::Trains),
        (info.lease_grant_ns > 0).then_some(PeerMessage::Vow { ns: info.lease_grant_ns }),
        info.voters.map(|(who, members)| PeerMessage::Voters { who, members }),
    ];
    older.into_iter().flatten().filter(move |_| version < Version::REMOVAL).chain([PeerMessage::Info(info)])
}

/// Translates the message of an older release into its current form.
pub(crate) fn modernize(message: PeerMessage, founders: usize) -> PeerMessage {
    let mut info = PeerInfo::default();
    match message {
        PeerMessage::Host { unix_ms, state_bytes } => info.host = Some((unix_ms, state_bytes)),
        PeerMessage::Reach { payload_bytes } => info.payload_bytes = Some(payload_bytes),
        PeerMessage::Trains => info.accepts_gso = true,
        PeerMessage::Vow { ns } => info.lease_grant_ns = ns,
        PeerMessage::Voters { who, members } => {
            (info.supported, info.voters) = (Version::RECONFIGURATION, Some((who, members)))
        }
        PeerMessage::DoViewChange { view, vote } if !is_reconfigurable(view) => {
            return PeerMessage::DoViewChangeAmong { view, vote, who: Electorate::founders(founders) };
        }
        _ => return message,
    }
    PeerMessage::Info(info)
}
