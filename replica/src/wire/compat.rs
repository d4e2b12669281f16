//! Wire compatibility with older releases.

use electrode::MEMBERS_MAX;
use electrode::types::{ReplicaId, View};

use super::info::{PeerInfo, Version};
use super::peer::{PeerMessage, Vote};
use super::voters::Voters;

/// The first view of protocol version 2. Release 0.1.0 rejects views as high as this one.
pub const RECONFIGURABLE: View = View(1 << 40);

/// Returns the oldest version that can take part in `view`. Release 0.1.1 has no other record of version 2,
/// on the wire or on disk.
pub(crate) fn version_of(view: View) -> Version {
    if view >= RECONFIGURABLE { Version::RECONFIGURATION } else { Version::FIRST }
}

/// Returns the view in which `leader` continues with version 2.
pub(crate) const fn first_reconfigurable_view(leader: ReplicaId) -> View {
    View(RECONFIGURABLE.0 + leader.0 as u64)
}

/// Returns the leader of a view, in a group with `members` initial voters.
pub fn leader_of(view: View, members: usize) -> ReplicaId {
    let rotation = if version_of(view).has_dynamic_voters() { MEMBERS_MAX } else { members };
    ReplicaId((view.0 % rotation as u64) as u8)
}

/// Builds a vote. Release 0.1.0 knows only the form without the set of voters.
pub(crate) fn vote_message(view: View, vote: Vote, voters: Voters) -> PeerMessage {
    match version_of(view) {
        Version::FIRST => PeerMessage::DoViewChange { view, vote },
        _ => PeerMessage::DoViewChangeAmong { view, vote, who: voters },
    }
}

/// From this version on, a leader understands Nack, and streams its log to a lagging follower without a request for each chunk.
pub(crate) const STREAMS_LOG: Version = Version::REMOVAL;

/// From this version on, a member understands Backlog.
pub(crate) const REPORTS_BACKLOG: Version = Version::REMOVAL;

/// Older releases recognise a replacement by this bit of its storage ID (D9).
pub(crate) const REPLACEMENT_BIT: u32 = 1 << 31;

/// Higher numbers are reserved to encode the reason for a refusal.
pub(crate) const INCARNATION_MAX: u32 = u32::MAX - 16;

/// Derives an incarnation from the clock, because older releases refuse one that decreases. The lower half of
/// the range counts hundredths of a second. The upper half, for replacements, counts half seconds since 2026.
pub(crate) fn incarnation_by_clock(unix_ms: u64, is_replacement: bool) -> u32 {
    const YEAR_2026_MS: u64 = 1_767_225_600_000;
    match is_replacement {
        true => REPLACEMENT_BIT | (unix_ms.saturating_sub(YEAR_2026_MS) / 500) as u32,
        false => ((unix_ms / 10) as u32 & !REPLACEMENT_BIT).max(1),
    }
}

/// Returns whether a message shows that its sender uses the legacy handshake with this incarnation, or would
/// if it belonged to this cluster.
pub(crate) fn starts_legacy_handshake(message: &PeerMessage, own: u32, cluster_id: u64) -> bool {
    // In the legacy handshake, `Met` reports what the sender last knew of the receiver. `Founding` carries
    // the sender's cluster ID (`number`), and with `asks` requests the receiver's.
    match *message {
        PeerMessage::Welcome { incarnation, .. } | PeerMessage::Met { incarnation, .. } => incarnation == own,
        PeerMessage::Founding { asks: true, number, .. } => {
            number != cluster_id && number.min(cluster_id) != 0
        }
        _ => false,
    }
}

/// The number of ignored handshake queries after which a peer is assumed to run an older release, which has
/// no other way to identify itself. A newer release skips this many only after a long series of losses.
pub(crate) const QUERIES_MAX: u8 = 8;

/// Release 0.1.0 answers no handshake queries, so a peer that may run it is admitted once it has `skipped` enough of them.
pub(crate) fn waives_query(peer: Version, skipped: u8) -> bool {
    peer == Version::FIRST && skipped >= QUERIES_MAX
}

/// Returns the oldest version that a member can run. Release 0.1.0 knows only initial voters.
pub(crate) fn oldest_version_of_member(is_initial_voter: bool) -> Version {
    if is_initial_voter { Version::FIRST } else { Version::RECONFIGURATION }
}

/// Returns the messages that carry `info` to a peer that supports at least `version`. Release 0.1.1 uses five
/// separate messages. Older releases drop those that they do not know.
pub(crate) fn info_messages(info: PeerInfo, version: Version) -> impl Iterator<Item = PeerMessage> {
    // `Reach` reports the path MTU, `Trains` support for GSO batches, and `Vow` the duration of a lease grant.
    let older = [
        info.host.map(|(unix_ms, state_bytes)| PeerMessage::Host { unix_ms, state_bytes }),
        info.payload_bytes.map(|payload_bytes| PeerMessage::Reach { payload_bytes }),
        info.accepts_gso.then_some(PeerMessage::Trains),
        (info.lease_grant_ns > 0).then_some(PeerMessage::Vow { ns: info.lease_grant_ns }),
        info.voters.map(|(voters, members)| PeerMessage::Voters { who: voters, members }),
    ];
    older.into_iter().flatten().filter(move |_| version < Version::REMOVAL).chain([PeerMessage::Info(info)])
}

/// Translates the message of an older release into its current form.
pub(crate) fn modernize(message: PeerMessage, initial_voters: usize) -> PeerMessage {
    let mut info = PeerInfo::default();
    match message {
        PeerMessage::Host { unix_ms, state_bytes } => info.host = Some((unix_ms, state_bytes)),
        PeerMessage::Reach { payload_bytes } => info.payload_bytes = Some(payload_bytes),
        PeerMessage::Trains => info.accepts_gso = true,
        PeerMessage::Vow { ns } => info.lease_grant_ns = ns,
        PeerMessage::Voters { who: voters, members } => {
            (info.supported, info.voters) = (Version::RECONFIGURATION, Some((voters, members)))
        }
        PeerMessage::DoViewChange { view, vote } if version_of(view) == Version::FIRST => {
            return PeerMessage::DoViewChangeAmong { view, vote, who: Voters::initial(initial_voters) };
        }
        _ => return message,
    }
    PeerMessage::Info(info)
}
