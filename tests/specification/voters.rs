//! A separate model of membership changes (M1, M2, M4), without crashes or log compaction.
//!
//! A log entry is either a normal op or a new set of voters. Acks and votes can be delayed or lost, and a
//! deposed leader may continue indefinitely.

use stateright::{Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A leader changes voters before the previous change is committed.
    TwoAtOnce,
    /// A leader changes voters before an op of its own view is committed.
    BeforeFirstCommit,
    /// Votes are counted against the initial voters (P21).
    ByInitialVoters,
    /// Votes are counted against the voters in the new leader's log instead of the best log.
    ByOwnLog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    /// A normal op, with its view.
    Op(u8),
    /// The bitmap of the new voters, with the view of the change.
    Voters(u8, u8),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    view: usize,
    last_normal: usize,
    is_normal: bool,
    log: Vec<Entry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct View {
    /// The leader's log, whose first `inherited` entries come from earlier views.
    log: Vec<Entry>,
    inherited: usize,
    started: bool,
    /// The number of entries that each member acknowledged.
    acked: Vec<usize>,
    committed: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    members: Vec<Member>,
    views: Vec<View>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Propose(usize),
    /// A view's leader promotes or demotes a member.
    Change(usize, usize),
    Append(usize),
    /// A view's leader commits this many entries.
    Commit(usize, usize),
    LeaveView(usize),
    /// A view starts with the votes of these members.
    StartView(usize, u8),
    EnterView(usize, usize),
}

struct MembershipModel {
    members: usize,
    initial_voters: u8,
    /// The leader of each view.
    leaders: &'static [usize],
    entries: usize,
    bug: Bug,
}

fn has(set: u8, member: usize) -> bool {
    set >> member & 1 == 1
}

fn is_quorum(members: u8, voters: u8) -> bool {
    2 * (members & voters).count_ones() > voters.count_ones()
}

impl MembershipModel {
    /// Returns the voters in effect at the end of `log`.
    fn voters(&self, log: &[Entry]) -> u8 {
        let latest = log
            .iter()
            .rev()
            .find_map(|entry| if let Entry::Voters(set, _) = entry { Some(*set) } else { None });
        latest.unwrap_or(self.initial_voters)
    }

    fn leads(&self, group: &Group, view: usize) -> bool {
        let leader = &group.members[self.leaders[view]];
        group.views[view].started && leader.view == view && leader.is_normal
    }

    fn acked_by(group: &Group, view: usize, entries: usize) -> u8 {
        let acked = group.views[view].acked.iter().enumerate();
        acked.filter(|(_, acked)| **acked >= entries).fold(0, |set, (member, _)| set | 1 << member)
    }

    fn propose(&self, group: &mut Group, view: usize, entry: Entry) -> bool {
        let leader = self.leaders[view];
        let enabled = self.leads(group, view) && group.views[view].log.len() < self.entries;
        group.views[view].log.push(entry);
        group.views[view].acked[leader] = group.views[view].log.len();
        group.members[leader].log.push(entry);
        enabled
    }

    fn change(&self, group: &mut Group, view: usize, member: usize) -> bool {
        let View { log, committed, inherited, .. } = &group.views[view];
        let last = log.iter().rposition(|entry| matches!(entry, Entry::Voters(..))).map_or(0, |at| at + 1);
        let previous_change_committed = self.bug == Bug::TwoAtOnce || *committed >= last;
        let has_own_commit = self.bug == Bug::BeforeFirstCommit || committed > inherited;
        let voters = self.voters(log) ^ 1 << member;
        let enabled =
            previous_change_committed && has_own_commit && voters != 0 && member != self.leaders[view];
        self.propose(group, view, Entry::Voters(voters, view as u8)) && enabled
    }

    /// Acks are cumulative, so a quorum for one entry also commits all earlier ones.
    fn commit(&self, group: &mut Group, view: usize, upto: usize) -> bool {
        let View { log, inherited, committed, .. } = &group.views[view];
        // L10: inherited entries commit only with an op of this view.
        if upto > log.len() || upto <= *committed.max(inherited) || !self.leads(group, view) {
            return false;
        }
        let has_quorum = is_quorum(Self::acked_by(group, view, upto), self.voters(&log[..upto]));
        group.views[view].committed = upto;
        has_quorum
    }

    fn start_view(&self, group: &mut Group, view: usize, votes: u8) -> bool {
        let leader = self.leaders[view];
        let has_voted =
            |member: usize| group.members[member].view == view && !group.members[member].is_normal;
        if group.views[view].started
            || !has(votes, leader)
            || !(0..self.members).all(|m| !has(votes, m) || has_voted(m))
        {
            return false;
        }
        let rank = |member: &usize| (group.members[*member].last_normal, group.members[*member].log.len());
        let best = (0..self.members)
            .filter(|member| has(votes, *member))
            .max_by_key(rank)
            .expect("the leader has voted");
        let log = group.members[best].log.clone();
        let voters = match self.bug {
            Bug::ByInitialVoters => self.initial_voters,
            Bug::ByOwnLog => self.voters(&group.members[leader].log),
            _ => self.voters(&log),
        };
        let enabled = is_quorum(votes, voters) && has(voters, leader);
        let mut acked = vec![0; self.members];
        acked[leader] = log.len();
        group.views[view] =
            View { inherited: log.len(), log: log.clone(), started: true, acked, committed: 0 };
        group.members[leader] = Member { view, last_normal: view, is_normal: true, log };
        enabled
    }

    /// Applies a step and returns whether it was enabled. If not, `group` must be discarded.
    fn try_apply(&self, group: &mut Group, step: Step) -> bool {
        match step {
            Step::Propose(view) => self.propose(group, view, Entry::Op(view as u8)),
            Step::Change(view, member) => self.change(group, view, member),
            Step::Append(at) => {
                let member = &mut group.members[at];
                let view = &mut group.views[member.view];
                let Some(entry) = view.log.get(member.log.len()).filter(|_| member.is_normal) else {
                    return false;
                };
                member.log.push(*entry);
                view.acked[at] = member.log.len();
                true
            }
            Step::Commit(view, upto) => self.commit(group, view, upto),
            Step::LeaveView(at) => {
                let member = &mut group.members[at];
                (member.view, member.is_normal) = (member.view + 1, false);
                member.view < self.leaders.len()
            }
            Step::StartView(view, votes) => self.start_view(group, view, votes),
            Step::EnterView(at, to) => {
                let (member, view) = (&mut group.members[at], &mut group.views[to]);
                let enabled = view.started && (member.view < to || member.view == to && !member.is_normal);
                let log = view.log[..view.inherited.min(view.log.len())].to_vec();
                view.acked[at] = view.acked[at].max(log.len());
                *member = Member { view: to, last_normal: to, is_normal: true, log };
                enabled && at != self.leaders[to]
            }
        }
    }
}

impl Model for MembershipModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let member = Member { view: 0, last_normal: 0, is_normal: true, log: Vec::new() };
        let view = View { acked: vec![0; self.members], ..View::default() };
        let mut views = vec![view; self.leaders.len()];
        views[0].started = true;
        vec![Group { members: vec![member; self.members], views }]
    }

    fn actions(&self, _: &Group, steps: &mut Vec<Step>) {
        for view in 0..self.leaders.len() {
            steps.push(Step::Propose(view));
            steps.extend((1..=self.entries).map(|upto| Step::Commit(view, upto)));
            steps
                .extend((0..self.members).flat_map(|at| [Step::Change(view, at), Step::EnterView(at, view)]));
            steps.extend((1..1 << self.members).map(|votes| Step::StartView(view, votes)));
        }
        steps.extend((0..self.members).flat_map(|at| [Step::Append(at), Step::LeaveView(at)]));
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.try_apply(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(LEADER_COMPLETENESS, |_: &Self, group: &Group| {
                let views = || group.views.iter().enumerate().filter(|(_, view)| view.started);
                views().all(|(at, view)| {
                    let committed = &view.log[..view.committed];
                    views()
                        .filter(|(later, _)| *later > at)
                        .all(|(_, later)| later.log.starts_with(committed))
                })
            }),
            Property::sometimes("a change is committed in the last view", |model: &Self, group: &Group| {
                let view = &group.views[model.leaders.len() - 1];
                let own = view.log[..view.committed].iter().skip(view.inherited);
                own.into_iter().any(|entry| matches!(entry, Entry::Voters(..)))
            }),
        ]
    }
}

const LEADER_COMPLETENESS: &str = "committed entries are in the log of every later view";

/// Three initial voters and one learner.
const FOUR_MEMBERS: MembershipModel =
    MembershipModel { members: 4, initial_voters: 0b111, leaders: &[0, 1], entries: 3, bug: Bug::None };

#[test]
fn membership_changes_preserve_committed_ops() {
    crate::search(FOUR_MEMBERS);
}

#[test]
fn planted_bugs_are_detected() {
    for bug in [Bug::TwoAtOnce, Bug::ByInitialVoters, Bug::ByOwnLog] {
        let path = crate::counterexample(MembershipModel { bug, ..FOUR_MEMBERS }, LEADER_COMPLETENESS, None);
        println!("{bug:?}: {:?}", path.unwrap_or_else(|| panic!("{bug:?} is not detected")));
    }
}

/// Uncommitted changes of two leaders can produce disjoint quorums. That takes four initial voters and three
/// views, which is too large to search, so this replays the counterexample.
#[test]
fn change_before_first_commit_loses_ops() {
    use Step::{Append, Change, Commit, EnterView, LeaveView, Propose, StartView};
    let mut path = vec![Propose(0), Append(1), Append(2), Commit(0, 1), Change(0, 4), Append(4), Append(4)];
    path.extend([LeaveView(1), LeaveView(2), LeaveView(3), StartView(1, 0b01110), EnterView(2, 1)]);
    let too_soon = path.len();
    path.extend([Change(1, 0), Append(2), Commit(1, 2)]);
    path.extend([
        LeaveView(0),
        LeaveView(0),
        LeaveView(3),
        LeaveView(4),
        LeaveView(4),
        StartView(2, 0b11001),
    ]);
    let replay = |bug| {
        let model =
            MembershipModel { members: 5, initial_voters: 0b1111, leaders: &[0, 1, 0], entries: 2, bug };
        let (mut group, mut steps) = (model.init_states().remove(0), 0);
        while let Some(next) = path.get(steps).and_then(|step| model.next_state(&group, *step)) {
            (group, steps) = (next, steps + 1);
        }
        (steps, group)
    };
    let (steps, group) = replay(Bug::BeforeFirstCommit);
    assert_eq!(steps, path.len());
    let committed = &group.views[1].log[..group.views[1].committed];
    assert!(committed.len() == 2 && !group.views[2].log.starts_with(committed));
    assert_eq!(replay(Bug::None).0, too_soon, "no op of view 1 is committed yet");
}
