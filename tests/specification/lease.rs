//! A separate model of read leases (L12), which has time but no log contents.
//!
//! All clocks agree in the model, because the implementation subtracts their possible drift from the lease.
//! Packets can be delayed arbitrarily, and any replica may leave its view at any time.

use stateright::{Model, Property};

/// The duration of a lease grant: a follower's promise not to vote for a new leader.
const GRANT_TICKS: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The lease starts when the acks arrive (P18).
    FromAcks,
    /// The lease starts at a retransmission of the op.
    FromResend,
    /// Members vote despite their grants (P19).
    IgnoresGrants,
    /// A restarted member forgets its grant.
    RestartForgetsGrant,
    /// Entering a view acknowledges its ops without granting a lease.
    NoGrantOnStartView,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Leader,
    /// A follower, with the time at which it last received a new op from the leader.
    Follower(u8),
    ViewChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Replica {
    view: usize,
    role: Role,
    /// The view whose leader holds this replica's grant.
    granted_to: Option<usize>,
    grant_expiry: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct View {
    started: bool,
    votes: Vec<bool>,
    /// The time at which the leader sent each op.
    sent: Vec<u8>,
    /// The number of ops that each member has acknowledged.
    acked: Vec<usize>,
    /// The expiry of the leader's lease.
    lease: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    now: u8,
    replicas: Vec<Replica>,
    views: Vec<View>,
    restarts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Send(usize),
    Resend(usize),
    Receive(usize),
    ExtendLease(usize),
    LeaveView(usize),
    Vote(usize),
    StartView(usize),
    Follow(usize, usize),
    Restart(usize),
}

struct LeaseModel {
    replicas: usize,
    views: usize,
    ops: usize,
    time: u8,
    restarts: u8,
    bug: Bug,
}

impl LeaseModel {
    fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }

    fn leader(&self, view: usize) -> usize {
        view % self.replicas
    }

    fn leads(&self, group: &Group, view: usize) -> bool {
        let leader = &group.replicas[self.leader(view)];
        leader.view == view && leader.role == Role::Leader
    }

    /// Returns whether a view's leader may serve reads locally now.
    fn holds_lease(&self, group: &Group, view: usize) -> bool {
        self.leads(group, view) && group.now < group.views[view].lease
    }

    fn may_vote(&self, group: &Group, at: usize) -> bool {
        let replica = &group.replicas[at];
        let leader_has_left = |view: usize| group.replicas[self.leader(view)].view > view;
        self.bug == Bug::IgnoresGrants
            || group.now >= replica.grant_expiry
            || replica.granted_to.is_some_and(leader_has_left)
    }

    fn extend_lease(&self, group: &mut Group, view: usize) -> bool {
        let now = group.now;
        let view = &mut group.views[view];
        let holders = |op: usize| view.acked.iter().filter(|acked| **acked > op).count() + 1;
        let Some(op) = (0..view.sent.len()).rev().find(|op| holders(*op) >= self.quorum()) else {
            return false;
        };
        let from = if self.bug == Bug::FromAcks { now } else { view.sent[op] };
        view.lease = view.lease.max(from + GRANT_TICKS);
        true
    }

    /// Applies a step and returns whether it was enabled. If not, `group` must be discarded.
    fn try_apply(&self, group: &mut Group, step: Step) -> bool {
        let now = group.now;
        match step {
            Step::Wait => {
                group.now += 1;
                now < self.time
            }
            Step::Send(view) => {
                group.views[view].sent.push(now);
                self.leads(group, view) && group.views[view].sent.len() <= self.ops
            }
            Step::Resend(view) => {
                let leads = self.leads(group, view);
                let last = group.views[view].sent.last_mut();
                self.bug == Bug::FromResend && leads && last.map(|sent| *sent = now).is_some()
            }
            // Deliver only the newest op, because acks are cumulative.
            Step::Receive(at) => {
                let replica = &mut group.replicas[at];
                let view = &mut group.views[replica.view];
                let is_new = view.sent.len() > view.acked[at];
                let follows = matches!(replica.role, Role::Follower(_));
                if is_new && follows {
                    replica.role = Role::Follower(now);
                    view.acked[at] = view.sent.len();
                }
                is_new && follows
            }
            Step::ExtendLease(view) => self.leads(group, view) && self.extend_lease(group, view),
            Step::LeaveView(at) => {
                let replica = &mut group.replicas[at];
                if let Role::Follower(received_at) = replica.role {
                    (replica.granted_to, replica.grant_expiry) =
                        (Some(replica.view), received_at + GRANT_TICKS);
                }
                (replica.view, replica.role) = (replica.view + 1, Role::ViewChange);
                replica.view < self.views
            }
            Step::Vote(at) => {
                let Replica { view, role, .. } = group.replicas[at];
                group.views[view].votes[at] = true;
                role == Role::ViewChange && self.may_vote(group, at)
            }
            Step::StartView(view) => {
                let leader = &mut group.replicas[self.leader(view)];
                let votes = group.views[view].votes.iter().filter(|vote| **vote).count();
                let enabled =
                    leader.view == view && leader.role == Role::ViewChange && votes >= self.quorum();
                (leader.role, leader.grant_expiry) = (Role::Leader, 0);
                group.views[view].started = true;
                enabled
            }
            // The follower receives all ops that the leader has sent.
            Step::Follow(at, view) => {
                let ops = group.views[view].sent.len();
                let replica = &mut group.replicas[at];
                let enabled = group.views[view].started
                    && at != self.leader(view)
                    && (replica.view < view || replica.view == view && replica.role == Role::ViewChange);
                let received_at = if self.bug == Bug::NoGrantOnStartView { 0 } else { now };
                (replica.view, replica.role, replica.grant_expiry) = (view, Role::Follower(received_at), 0);
                group.views[view].acked[at] = ops;
                enabled
            }
            Step::Restart(at) => {
                group.restarts += 1;
                let replica = &mut group.replicas[at];
                (replica.granted_to, replica.grant_expiry) = match replica.role {
                    _ if self.bug == Bug::RestartForgetsGrant => (None, 0),
                    Role::Leader => (None, 0),
                    Role::Follower(_) => (Some(replica.view), now + GRANT_TICKS),
                    Role::ViewChange => (replica.granted_to, now + GRANT_TICKS),
                };
                // L11: a restarted leader never resumes its view.
                replica.view += usize::from(self.leader(replica.view) == at);
                replica.role = Role::ViewChange;
                replica.view < self.views && group.restarts <= self.restarts
            }
        }
    }
}

impl Model for LeaseModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let replica = |at| Replica {
            view: 0,
            role: if at == 0 { Role::Leader } else { Role::Follower(0) },
            granted_to: None,
            grant_expiry: 0,
        };
        let view = |view| View {
            started: view == 0,
            votes: vec![false; self.replicas],
            sent: Vec::new(),
            acked: vec![0; self.replicas],
            lease: 0,
        };
        let (replicas, views) = ((0..self.replicas).map(replica), (0..self.views).map(view));
        vec![Group { now: 0, replicas: replicas.collect(), views: views.collect(), restarts: 0 }]
    }

    fn actions(&self, _: &Group, steps: &mut Vec<Step>) {
        steps.push(Step::Wait);
        for view in 0..self.views {
            steps.extend([
                Step::Send(view),
                Step::Resend(view),
                Step::ExtendLease(view),
                Step::StartView(view),
            ]);
            steps.extend((0..self.replicas).map(|at| Step::Follow(at, view)));
        }
        for at in 0..self.replicas {
            steps.extend([Step::Receive(at), Step::LeaveView(at), Step::Vote(at), Step::Restart(at)]);
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.try_apply(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONLY_LATEST_LEADER, |model: &Self, group: &Group| {
                let started = group.views.iter().rposition(|view| view.started).unwrap_or(0);
                (0..started).all(|view| !model.holds_lease(group, view))
            }),
            Property::sometimes("a later leader holds a lease", |model: &Self, group: &Group| {
                model.holds_lease(group, model.views - 1)
            }),
        ]
    }
}

const ONLY_LATEST_LEADER: &str = "only the latest leader holds a lease";

const THREE_REPLICAS: LeaseModel =
    LeaseModel { replicas: 3, views: 2, ops: 1, time: 4, restarts: 1, bug: Bug::None };

#[test]
fn only_latest_leader_holds_lease() {
    crate::search(THREE_REPLICAS);
}

#[test]
fn planted_bugs_are_detected() {
    use Bug::{FromAcks, FromResend, IgnoresGrants, NoGrantOnStartView, RestartForgetsGrant};
    for bug in [FromAcks, FromResend, IgnoresGrants, RestartForgetsGrant, NoGrantOnStartView] {
        let path = crate::counterexample(LeaseModel { bug, ..THREE_REPLICAS }, ONLY_LATEST_LEADER, None);
        println!("{bug:?}: {:?}", path.unwrap_or_else(|| panic!("{bug:?} is not detected")));
    }
}
