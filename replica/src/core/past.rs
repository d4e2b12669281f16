//! The contents of `past.json`: what a data directory knows about incarnations, the cluster ID and the membership.

use super::identity::Starts;
use crate::wire::history::{History, Timeline};
use crate::wire::info::Version;
use crate::wire::log_report::LogState;
use crate::wire::place::Places;
use crate::wire::voters::Electorate;
use electrode::types::{ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

/// Rows of lives that are kept apart; the oldest become one.
const ROWS_MAX: usize = 1000;
/// Whether a memory that is said to begin there has taken the place of one that is lost (D9). Such a memory has a number of its own, in
/// the upper half; any other is known by the incarnation in which it began.
pub fn is_replacement(born: u32) -> bool {
    born & crate::wire::compat::REPLACEMENT_BIT != 0
}

/// What a directory knows of its replica's lives and of those of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Past {
    /// Incarnations that it has had, in rows from the first to the last one.
    lives: Vec<(u32, u32)>,
    /// The latest incarnation in which each member was met; 0, or too short: never met.
    met: Vec<u32>,
    forgot: bool,
    /// The first view in which it can have promised nothing that it forgot.
    #[serde(default)]
    recovers_in: View,
    /// Number of the group's founding, 0: none yet (D8).
    #[serde(default)]
    founding: u64,
    /// Who votes since the last change that was applied here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    electorate: Option<Electorate>,
    /// Where the log has put members.
    #[serde(default, skip_serializing_if = "Places::is_empty")]
    pub(super) places: Places,
    /// With `forgot`: the replica may resume voting without the operator (D10).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_resume: bool,
    /// Members that a release without timelines has fenced (D13).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fenced: Vec<ReplicaId>,
    /// The group's protocol version, from 3 on (M8). Release 0.1.1 refuses a directory that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) protocol_version: Option<Version>,
    /// This member started from a backup, which determines the cluster ID (D14).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    restored: bool,
    /// The last recovery (D13). Releases without timelines refuse a directory that has one. The boxes keep an `Action` small.
    #[serde(default, skip_serializing_if = "Timeline::is_first")]
    pub(crate) timeline: Box<Timeline>,
    /// This field and the next have files of their own, so that older releases can still open the directory.
    #[serde(skip)]
    pub(crate) starts: Box<Starts>,
    /// As it was stored when the replica started.
    #[serde(skip)]
    pub(crate) history: Box<History>,
}

impl Past {
    /// Life `incarnation` begins after `before`, 0 for the first one. Earlier releases kept no account: what lies between the last
    /// life of this list and `before` was theirs.
    pub fn begin_life(&mut self, before: u32, incarnation: u32) {
        let last = self.last_incarnation();
        if before > last {
            self.lives.push((last + 1, before));
        }
        self.add(incarnation);
    }

    /// Whether it found out that it is an older copy, and has not made up for that yet.
    pub fn forgot(&self) -> bool {
        self.forgot
    }

    /// It is an older copy. What it promised in any life up to now is made up for by one recovery, in this view or a later one.
    pub(super) fn forget(&mut self, incarnation: u32, view: View) {
        // Also the life that nobody met, 0.
        self.lives = vec![(0, incarnation)];
        (self.forgot, self.may_resume, self.recovers_in) = (true, false, view);
        self.starts.recovered_view = view;
    }

    /// The view in which it was normal last, or a later one if it has something to make up for.
    pub(super) fn recovers_in(&self, view: View) -> View {
        if self.forgot { view.max(self.recovers_in) } else { view }
    }

    /// Number of the founding that it is of, 0 if that has none.
    pub fn founding(&self) -> u64 {
        self.founding
    }

    /// Who votes, if that ever changed.
    pub fn electorate(&self) -> Option<Electorate> {
        self.electorate
    }

    pub(super) fn set_voters(&mut self, voters: Electorate) {
        self.electorate = Some(voters);
    }

    /// It is of this founding.
    pub fn be_of(&mut self, founding: u64) {
        self.founding = founding;
    }

    /// A restored group excludes older releases, which may skip the query for the cluster ID.
    pub(crate) fn mark_restored(&mut self) {
        (self.restored, self.protocol_version) = (true, Some(Version::LATEST));
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.restored
    }

    pub(crate) fn has_met_peers(&self) -> bool {
        self.met.iter().any(|incarnation| *incarnation != 0)
    }

    /// Part of its log is lost, or all that it had, and may have been acknowledged.
    pub fn lose_log(&mut self) {
        self.degrade_log(LogState::Incomplete);
    }

    /// Records that the log is in `state`, unless it is in a worse one already.
    pub fn degrade_log(&mut self, state: LogState) {
        let state = state.max(self.log_state());
        if !self.forgot && state != LogState::Intact {
            (self.forgot, self.recovers_in) = (true, View(0));
        }
        self.may_resume = state == LogState::Uncertain;
    }

    /// Whether the log holds everything that the replica acknowledged.
    pub fn log_state(&self) -> LogState {
        match (self.forgot, self.may_resume) {
            (false, _) => LogState::Intact,
            // The `recover` of an older release let a replaced or rolled-back log resume, which is not safe.
            (true, true) if self.recovers_in == View(0) => LogState::Uncertain,
            (true, _) => LogState::Incomplete,
        }
    }

    /// Drops the membership changes that a recovery has given up.
    pub(super) fn enter_timeline(&mut self, timeline: Timeline) {
        (*self.timeline, self.founding) = (timeline, timeline.cluster_id);
        self.electorate.take_if(|voters| voters.since > timeline.start.op);
        self.places.rewind(timeline.start.op);
        // The timeline decides who is fenced, and no earlier promise counts in it.
        self.fenced.clear();
        self.met.clear();
    }

    /// Makes the next incarnation higher than `known`, without claiming that one.
    pub(super) fn skip_incarnations(&mut self, known: u32) {
        self.add(known + 1);
    }

    /// The next incarnation follows this one.
    pub(crate) fn last_incarnation(&self) -> u32 {
        self.lives.last().map_or(0, |(_, last)| *last)
    }

    pub(super) fn mark_intact(&mut self) {
        (self.forgot, self.may_resume) = (false, false);
    }

    pub(super) fn fenced(&self) -> ReplicaSet {
        self.fenced.iter().copied().filter(|member| member.index() < electrode::abi::MEMBERS_MAX).collect()
    }

    pub(super) fn set_fenced(&mut self, members: ReplicaSet) {
        self.fenced = members.iter().collect();
    }

    fn add(&mut self, incarnation: u32) {
        self.lives.push((incarnation, incarnation));
        if self.lives.len() > ROWS_MAX {
            let (first, _) = self.lives.remove(0);
            self.lives[0].0 = first.min(self.lives[0].0);
        }
    }

    /// Whether this directory has lived that life.
    pub(super) fn knows(&self, incarnation: u32) -> bool {
        self.lives.iter().any(|(first, last)| (*first..=*last).contains(&incarnation))
    }

    /// The latest life in which a member was met, 0 if it never was.
    pub fn met(&self, peer: ReplicaId) -> u32 {
        self.met.get(peer.index()).copied().unwrap_or(0)
    }

    pub(super) fn meet(&mut self, peer: ReplicaId, incarnation: u32) {
        self.met.resize(self.met.len().max(peer.index() + 1), 0);
        self.met[peer.index()] = incarnation;
    }
}
