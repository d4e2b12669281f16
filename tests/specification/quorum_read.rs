//! A separate model of quorum reads (rule L16): a follower asks a quorum for their log lengths (tails), and
//! serves the read once it has applied the longest. The model represents a log by its length.
//!
//! One read arrives at the last replica, at any time. Queries and responses can be delayed arbitrarily, and
//! any replica may leave its view at any time. The main model shows that view changes preserve committed ops.

use stateright::{Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The reader accepts one response less than a quorum (P27).
    TooFew,
    /// The query was sent before the read arrived (P28).
    EarlyQuery,
    /// The reader waits only until it has applied its own log, instead of the longest reported one.
    OwnTail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Replica {
    view: usize,
    /// The replica is in normal operation if this equals `view`.
    last_normal_view: usize,
    ops: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct View {
    /// The length of the leader's log, once the view has started.
    ops: Option<u8>,
    /// Each member's last normal view and log length when it voted.
    votes: Vec<Option<(usize, u8)>>,
    acked: Vec<u8>,
    committed: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    replicas: Vec<Replica>,
    views: Vec<View>,
    /// The commit number when the read arrived.
    commit_at_arrival: Option<u8>,
    /// The view of the query, and the log tail that each member reported.
    query: Option<(usize, Vec<Option<u8>>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Propose(usize),
    StartView(usize),
    Receive(usize),
    LeaveView(usize),
    Follow(usize),
    ReadArrives,
    Query,
    ReportTail(usize),
}

struct ReadModel {
    replicas: usize,
    views: usize,
    ops: u8,
    bug: Bug,
}

impl ReadModel {
    fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }

    fn reader(&self) -> usize {
        self.replicas - 1
    }

    /// Sets a replica's log to the first `ops` ops of its view, and acks them.
    fn append_and_ack(&self, group: &mut Group, at: usize, ops: u8) {
        let replica = &mut group.replicas[at];
        (replica.last_normal_view, replica.ops) = (replica.view, ops);
        let view = &mut group.views[replica.view];
        view.acked[at] = ops;
        let mut acked = view.acked.clone();
        acked.sort_unstable();
        view.committed = acked[self.replicas - self.quorum()];
    }

    /// Applies a step and returns whether it was enabled. Replica i leads view i.
    fn try_apply(&self, group: &mut Group, step: Step) -> bool {
        let at = match step {
            Step::Propose(at) | Step::StartView(at) | Step::Receive(at) => at,
            Step::LeaveView(at) | Step::Follow(at) | Step::ReportTail(at) => at,
            Step::ReadArrives | Step::Query => self.reader(),
        };
        let Replica { view, last_normal_view, ops } = group.replicas[at];
        let (is_normal, leads, proposed) = (view == last_normal_view, view == at, group.views[view].ops);
        let votes = group.views[view].votes.iter().flatten();
        match step {
            Step::Propose(_) if is_normal && leads && ops < self.ops => {
                group.views[view].ops = Some(ops + 1);
                self.append_and_ack(group, at, ops + 1);
            }
            Step::StartView(_) if !is_normal && leads && votes.clone().count() >= self.quorum() => {
                let (_, best) = *votes.max().expect("a quorum");
                group.views[view].ops = Some(best);
                self.append_and_ack(group, at, best);
            }
            Step::Receive(_) if is_normal && proposed > Some(ops) => self.append_and_ack(group, at, ops + 1),
            Step::LeaveView(_) if view + 1 < self.views => {
                group.replicas[at].view += 1;
                group.views[view + 1].votes[at] = Some((last_normal_view, ops));
            }
            Step::Follow(_) if !is_normal && proposed.is_some() => {
                self.append_and_ack(group, at, proposed.unwrap_or(0))
            }
            Step::ReadArrives if group.commit_at_arrival.is_none() => {
                group.commit_at_arrival = group.views.iter().map(|view| view.committed).max();
            }
            Step::Query if is_normal && group.query.is_none() => {
                group.query = Some((view, vec![None; self.replicas]));
                return group.commit_at_arrival.is_some() || self.bug == Bug::EarlyQuery;
            }
            Step::ReportTail(_) if is_normal => match &mut group.query {
                Some((query_view, tails)) if *query_view == last_normal_view => tails[at] = Some(ops),
                _ => return false,
            },
            _ => return false,
        }
        true
    }

    /// If the reader may serve the read now, returns the op up to which it is guaranteed to have applied the log.
    fn read_index(&self, group: &Group) -> Option<u8> {
        let (view, tails) = group.query.as_ref()?;
        let responses = tails.iter().flatten().count() + usize::from(self.bug == Bug::TooFew);
        let own = tails[self.reader()];
        let longest = if self.bug == Bug::OwnTail { own? } else { *tails.iter().flatten().max()? };
        let reader = group.replicas[self.reader()];
        let is_applied = longest <= reader.ops.min(group.views[*view].committed);
        (group.commit_at_arrival.is_some()
            && responses >= self.quorum()
            && reader.view == *view
            && is_applied)
            .then_some(longest)
    }
}

impl Model for ReadModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let view = |view| View {
            ops: (view == 0).then_some(0),
            votes: vec![None; self.replicas],
            acked: vec![0; self.replicas],
            committed: 0,
        };
        let replicas = vec![Replica { view: 0, last_normal_view: 0, ops: 0 }; self.replicas];
        vec![Group {
            replicas,
            views: (0..self.views).map(view).collect(),
            commit_at_arrival: None,
            query: None,
        }]
    }

    fn actions(&self, _: &Group, steps: &mut Vec<Step>) {
        steps.extend([Step::ReadArrives, Step::Query]);
        for at in 0..self.replicas {
            steps.extend(
                [
                    Step::Propose,
                    Step::StartView,
                    Step::Receive,
                    Step::LeaveView,
                    Step::Follow,
                    Step::ReportTail,
                ]
                .map(|step| step(at)),
            );
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.try_apply(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(FRESH, |model: &Self, group: &Group| {
                model.read_index(group).is_none_or(|applied| Some(applied) >= group.commit_at_arrival)
            }),
            Property::sometimes("all ops are read in the last view", |model: &Self, group: &Group| {
                model.read_index(group) == Some(model.ops)
                    && group.replicas[model.reader()].view == model.views - 1
            }),
        ]
    }
}

const FRESH: &str = "a read sees every op committed before it arrived";

const THREE_REPLICAS: ReadModel = ReadModel { replicas: 3, views: 2, ops: 2, bug: Bug::None };

#[test]
fn follower_read_sees_all_committed_ops() {
    for model in [THREE_REPLICAS, ReadModel { replicas: 4, ops: 1, ..THREE_REPLICAS }] {
        crate::search(model);
    }
}

#[test]
fn planted_bugs_are_detected() {
    for bug in [Bug::TooFew, Bug::EarlyQuery, Bug::OwnTail] {
        let path = crate::counterexample(ReadModel { bug, ..THREE_REPLICAS }, FRESH, None);
        println!("{bug:?}: {:?}", path.unwrap_or_else(|| panic!("{bug:?} is not detected")));
    }
}
