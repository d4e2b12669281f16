//! Read leases (L12): a world of its own, for it needs the time and nothing of what is ordered.
//!
//! All clocks show the same time here; what they may differ by is taken off a lease beforehand. Packets take any time, and any replica
//! leaves its view whenever it likes.

use stateright::{Checker, HasDiscoveries, Model, Property};

/// How long a vow lasts.
const VOW: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// A lease counts from when its acks are seen (P18).
    FromAcks,
    /// It counts from when the op was sent again.
    FromResend,
    /// Members vote whatever they owe (P19).
    NoVows,
    /// One that was started again owes nothing.
    NewLifeIsFree,
    /// What is heard a second time is no reason to vow, but what opens the gate anew is: here it is not.
    OpeningIsFree,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Place {
    Leads,
    /// And heard its leader then.
    Follows(u8),
    Between,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Replica {
    view: usize,
    place: Place,
    /// To the leader of which view it owes something, and until when.
    owes: Option<usize>,
    until: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct View {
    begun: bool,
    votes: Vec<bool>,
    /// When each op of its leader left.
    sent: Vec<u8>,
    /// Ops that each member acknowledged.
    acked: Vec<usize>,
    /// Until when its leader answers reads by itself.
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
    Hear(usize),
    Lend(usize),
    Leave(usize),
    Vote(usize),
    Begin(usize),
    Follow(usize, usize),
    Restart(usize),
}

struct World {
    replicas: usize,
    views: usize,
    ops: usize,
    time: u8,
    restarts: u8,
    broken: Broken,
}

impl World {
    fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }

    fn leader(&self, view: usize) -> usize {
        view % self.replicas
    }

    fn leads(&self, group: &Group, view: usize) -> bool {
        let leader = &group.replicas[self.leader(view)];
        leader.view == view && leader.place == Place::Leads
    }

    /// Whether a view's leader answers reads by itself now.
    fn lends(&self, group: &Group, view: usize) -> bool {
        self.leads(group, view) && group.now < group.views[view].lease
    }

    fn is_free(&self, group: &Group, at: usize) -> bool {
        let replica = &group.replicas[at];
        let is_forgiven = |view: usize| group.replicas[self.leader(view)].view > view;
        self.broken == Broken::NoVows || group.now >= replica.until || replica.owes.is_some_and(is_forgiven)
    }

    fn lend(&self, group: &mut Group, view: usize) -> bool {
        let now = group.now;
        let view = &mut group.views[view];
        let held = |op: usize| view.acked.iter().filter(|acked| **acked > op).count() + 1;
        let Some(op) = (0..view.sent.len()).rev().find(|op| held(*op) >= self.quorum()) else { return false };
        let from = if self.broken == Broken::FromAcks { now } else { view.sent[op] };
        view.lease = view.lease.max(from + VOW);
        true
    }

    /// Whether the step is possible; if so it is made.
    fn take(&self, group: &mut Group, step: Step) -> bool {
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
                self.broken == Broken::FromResend && leads && last.map(|sent| *sent = now).is_some()
            }
            // The newest op, whenever it was sent: an older one says nothing new.
            Step::Hear(at) => {
                let replica = &mut group.replicas[at];
                let view = &mut group.views[replica.view];
                let is_new = view.sent.len() > view.acked[at];
                let follows = matches!(replica.place, Place::Follows(_));
                if is_new && follows {
                    replica.place = Place::Follows(now);
                    view.acked[at] = view.sent.len();
                }
                is_new && follows
            }
            Step::Lend(view) => self.leads(group, view) && self.lend(group, view),
            Step::Leave(at) => {
                let replica = &mut group.replicas[at];
                if let Place::Follows(heard_at) = replica.place {
                    (replica.owes, replica.until) = (Some(replica.view), heard_at + VOW);
                }
                (replica.view, replica.place) = (replica.view + 1, Place::Between);
                replica.view < self.views
            }
            Step::Vote(at) => {
                let Replica { view, place, .. } = group.replicas[at];
                group.views[view].votes[at] = true;
                place == Place::Between && self.is_free(group, at)
            }
            Step::Begin(view) => {
                let leader = &mut group.replicas[self.leader(view)];
                let votes = group.views[view].votes.iter().filter(|vote| **vote).count();
                let can = leader.view == view && leader.place == Place::Between && votes >= self.quorum();
                (leader.place, leader.until) = (Place::Leads, 0);
                group.views[view].begun = true;
                can
            }
            // All that its leader has sent comes along.
            Step::Follow(at, view) => {
                let ops = group.views[view].sent.len();
                let replica = &mut group.replicas[at];
                let can = group.views[view].begun
                    && at != self.leader(view)
                    && (replica.view < view || replica.view == view && replica.place == Place::Between);
                let heard_at = if self.broken == Broken::OpeningIsFree { 0 } else { now };
                (replica.view, replica.place, replica.until) = (view, Place::Follows(heard_at), 0);
                group.views[view].acked[at] = ops;
                can
            }
            Step::Restart(at) => {
                group.restarts += 1;
                let replica = &mut group.replicas[at];
                (replica.owes, replica.until) = match replica.place {
                    _ if self.broken == Broken::NewLifeIsFree => (None, 0),
                    Place::Leads => (None, 0),
                    Place::Follows(_) => (Some(replica.view), now + VOW),
                    Place::Between => (replica.owes, now + VOW),
                };
                // L11: never again as the leader of the same view.
                replica.view += usize::from(self.leader(replica.view) == at);
                replica.place = Place::Between;
                replica.view < self.views && group.restarts <= self.restarts
            }
        }
    }
}

impl Model for World {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let replica = |at| Replica {
            view: 0,
            place: if at == 0 { Place::Leads } else { Place::Follows(0) },
            owes: None,
            until: 0,
        };
        let view = |view| View {
            begun: view == 0,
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
            steps.extend([Step::Send(view), Step::Resend(view), Step::Lend(view), Step::Begin(view)]);
            steps.extend((0..self.replicas).map(|at| Step::Follow(at, view)));
        }
        for at in 0..self.replicas {
            steps.extend([Step::Hear(at), Step::Leave(at), Step::Vote(at), Step::Restart(at)]);
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.take(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ALONE, |world: &Self, group: &Group| {
                let begun = group.views.iter().rposition(|view| view.begun).unwrap_or(0);
                (0..begun).all(|view| !world.lends(group, view))
            }),
            Property::sometimes("a later leader reads by itself", |world: &Self, group: &Group| {
                world.lends(group, world.views - 1)
            }),
        ]
    }
}

const ALONE: &str = "who reads by itself is the last leader";

const THREE: World = World { replicas: 3, views: 2, ops: 1, time: 4, restarts: 1, broken: Broken::Nothing };

#[test]
fn only_the_last_leader_reads_by_itself() {
    crate::search(THREE);
}

#[test]
fn each_broken_promise_is_noticed() {
    use Broken::{FromAcks, FromResend, NewLifeIsFree, NoVows, OpeningIsFree};
    for broken in [FromAcks, FromResend, NoVows, NewLifeIsFree, OpeningIsFree] {
        let only = HasDiscoveries::AnyOf([ALONE].into());
        let search = World { broken, ..THREE }.checker().finish_when(only).spawn_bfs().join();
        let story = search.discovery(ALONE).unwrap_or_else(|| panic!("{broken:?} is not noticed"));
        println!("{broken:?}: {:?}", story.into_actions());
    }
}
