//! Numbers that no correct member sends.
//!
//! A member's word is believed, but not every number: a view or an op near the end of its range would be
//! promised and stored, and leave no way on.

use super::{Identity, PeerMessage, ViewStart};
use crate::wire::compat;
use crate::wire::history::{Position, Timeline, VIEWS_MAX};
use electrode::types::{OpNumber, View};

/// More views than a group goes through in a very long life.
const VIEWS_AHEAD_MAX: u64 = 1 << 32;
/// The gate word has 48 bits for an op.
const OP_MAX: u64 = (1 << 48) - 1;

impl Position {
    fn is_plausible(self, own: View) -> bool {
        compat::is_reachable(self.view, own, VIEWS_AHEAD_MAX) && self.op.0 <= OP_MAX
    }
}

impl Timeline {
    pub(crate) fn is_plausible(&self, own: View) -> bool {
        self.start.is_plausible(own)
            && compat::is_reachable(self.view, own, VIEWS_AHEAD_MAX)
            && self.number < u32::MAX
    }
}

impl Identity {
    pub(crate) fn is_plausible(&self, own: View) -> bool {
        let starts = self.history.views.iter().map(|start| Position { view: start.view, ..start.origin });
        let others = [
            self.history.committed,
            self.log.position(),
            Position { view: self.view, op: self.log.voters.since },
        ];
        self.member.index() < electrode::abi::MEMBERS_MAX
            && self.start_id != 0
            && self.timeline.is_plausible(own)
            && starts.len() <= VIEWS_MAX
            && starts.chain(others).all(|position| position.is_plausible(own))
    }
}

impl PeerMessage {
    /// The view that it is about.
    pub(crate) fn view(&self) -> Option<View> {
        match self {
            Self::NeedPrepares { view, .. }
            | Self::Backlog { view, .. }
            | Self::Nack { view, .. }
            | Self::Stable { view, .. }
            | Self::Suspect { view }
            | Self::StartViewChange { view }
            | Self::DoViewChange { view, .. }
            | Self::DoViewChangeAmong { view, .. }
            | Self::Fetching { view }
            | Self::StartView { view, .. }
            | Self::AskStartView { view }
            | Self::Recovery { view, .. }
            | Self::RecoveryResponse { view, .. }
            | Self::GetState { view, .. }
            | Self::NewState { view, .. }
            | Self::StateGone { view, .. }
            | Self::SnapshotChunk { view, .. } => Some(*view),
            _ => None,
        }
    }

    /// Whether a correct member can have sent this to a replica in view `own`.
    pub fn is_plausible(&self, own: View) -> bool {
        let views = |view: &View| compat::is_reachable(*view, own, VIEWS_AHEAD_MAX);
        let ops = |op: &OpNumber| op.0 <= OP_MAX;
        let starts = |start: &ViewStart| {
            views(&start.origin) && ops(&start.length) && ops(&start.last_op) && ops(&start.commit)
        };
        match self {
            Self::Hello { .. }
            | Self::Welcome { .. }
            | Self::Refused { .. }
            | Self::NotNormal { .. }
            | Self::Remembers { .. }
            | Self::Host { .. }
            | Self::Reach { .. }
            | Self::Vow { .. }
            | Self::Trains
            | Self::Challenge { .. }
            | Self::Places { .. }
            | Self::Founding { .. } => true,
            Self::Identity(identity) => identity.is_plausible(own),
            Self::Introduction(it) => {
                it.identity.is_plausible(own)
                    && Self::Info(it.info).is_plausible(own)
                    && it.expects.is_none_or(|it| views(&it.view) && views(&it.start.view) && ops(&it.held))
            }
            Self::Place(place) => ops(&place.since) && place.member.index() < electrode::abi::MEMBERS_MAX,
            Self::LogReport { log, .. } => views(&log.view) && ops(&log.last_op) && ops(&log.voters.since),
            Self::Info(info) => info.voters.is_none_or(|(who, _)| ops(&who.since)),
            Self::Voters { who, .. } => ops(&who.since),
            Self::Met { in_view, held, .. } => views(in_view) && ops(held),
            Self::Suspect { view }
            | Self::StartViewChange { view }
            | Self::Fetching { view }
            | Self::AskStartView { view }
            | Self::Recovery { view, .. } => views(view),
            Self::NeedPrepares { view, have: one, upto: other }
            | Self::GetState { view, after: one, upto: other } => views(view) && ops(one) && ops(other),
            Self::Backlog { view, limit, .. } => views(view) && limit.as_ref().is_none_or(ops),
            Self::Nack { view, have, after, upto } => views(view) && ops(have) && ops(after) && ops(upto),
            Self::Stable { view, op } | Self::StateGone { view, oldest: op } => views(view) && ops(op),
            Self::DoViewChange { view, vote } | Self::DoViewChangeAmong { view, vote, .. } => {
                views(view) && views(&vote.last_normal_view) && ops(&vote.last_op) && ops(&vote.commit)
            }
            Self::StartView { view, start } => views(view) && starts(start),
            Self::RecoveryResponse { view, start, .. } => views(view) && start.as_ref().is_none_or(starts),
            Self::NewState { view, ordered_in, first, last, .. } => {
                views(view) && views(ordered_in) && first <= last && ops(last)
            }
            Self::GetSnapshot { op, .. } | Self::AskFingerprint { op } | Self::CheckState { op } => ops(op),
            Self::StateReport(report) => ops(&report.op),
            Self::Fingerprint { op, oldest, .. } => ops(op) && oldest <= op,
            Self::SnapshotChunk { view, op, .. } => views(view) && ops(op),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::peer::Vote;
    use bytes::Bytes;

    #[test]
    fn numbers_near_their_end_are_not_believed() {
        let with = |view: u64, op: u64| {
            let (view, op, payload) = (View(view), OpNumber(op), Bytes::new());
            let start = ViewStart { origin: view, length: op, last_op: op, commit: op };
            [
                PeerMessage::NeedPrepares { view, have: op, upto: op },
                PeerMessage::Nack { view, have: op, after: op, upto: op },
                PeerMessage::Backlog { view, limit: Some(op), delay_ns: u64::MAX },
                PeerMessage::Stable { view, op },
                PeerMessage::DoViewChange {
                    view,
                    vote: Vote { last_normal_view: view, last_op: op, commit: op },
                },
                PeerMessage::StartView { view, start },
                PeerMessage::RecoveryResponse { nonce: 1, view, start: Some(start) },
                PeerMessage::GetState { view, after: op, upto: op },
                PeerMessage::NewState { view, ordered_in: view, first: op, last: op, payload },
                PeerMessage::StateGone { view, oldest: op },
                PeerMessage::SnapshotChunk {
                    view,
                    op,
                    total_bytes: 1,
                    offset: 0,
                    bytes: Bytes::from_static(b"x"),
                },
            ]
        };
        let of_view = |view: u64| {
            let view = View(view);
            [
                PeerMessage::Suspect { view },
                PeerMessage::StartViewChange { view },
                PeerMessage::Fetching { view },
                PeerMessage::AskStartView { view },
                PeerMessage::Recovery { nonce: 1, view },
            ]
        };
        let own = View(5);
        let all = |view: u64, op: u64| with(view, op).into_iter().chain(of_view(view));
        assert!(all(5, 1).all(|message| message.is_plausible(own)));
        assert!(all(5 + (1 << 32), OP_MAX).all(|message| message.is_plausible(own)));
        assert!(!all(6 + (1 << 32), 1).any(|message| message.is_plausible(own)));
        assert!(!all(u64::MAX, 1).any(|message| message.is_plausible(own)));
        for op in [OP_MAX + 1, u64::MAX] {
            assert!(!with(5, op).iter().any(|message| message.is_plausible(own)));
            let op = OpNumber(op);
            assert!(!PeerMessage::GetSnapshot { op, offset: 0 }.is_plausible(own));
            assert!(!PeerMessage::AskFingerprint { op }.is_plausible(own));
            assert!(!PeerMessage::Fingerprint { op, fingerprint: 1, oldest: op }.is_plausible(own));
        }
    }
}
