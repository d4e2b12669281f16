//! Reads at a follower (L16): a world of its own, in which a log is its length.
//!
//! One read arrives at the last replica, at any moment. Questions and answers take any time, and any replica leaves its view whenever it
//! likes. That views keep what is committed is shown elsewhere.

use stateright::{Checker, HasDiscoveries, Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// One tail less than a quorum will do (P27).
    TooFew,
    /// The question left before the read arrived (P28).
    AskedBefore,
    /// The reader waits for its own log alone.
    OwnTail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Replica {
    view: usize,
    /// View of its log: its gate is open if that is `view`.
    normal: usize,
    ops: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct View {
    /// Ops of its leader, once it has begun.
    ops: Option<u8>,
    /// View and length of the log that each member left with.
    votes: Vec<Option<(usize, u8)>>,
    acked: Vec<u8>,
    committed: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    replicas: Vec<Replica>,
    views: Vec<View>,
    /// What was committed when the read arrived.
    has_to_see: Option<u8>,
    /// View of the question, and who has answered what.
    question: Option<(usize, Vec<Option<u8>>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Order(usize),
    Begin(usize),
    Hear(usize),
    Leave(usize),
    Follow(usize),
    Arrive,
    Ask,
    Tell(usize),
}

struct World {
    replicas: usize,
    views: usize,
    ops: u8,
    broken: Broken,
}

impl World {
    fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }

    fn reader(&self) -> usize {
        self.replicas - 1
    }

    /// A replica holds so many ops of its view, and says so.
    fn hold(&self, group: &mut Group, at: usize, ops: u8) {
        let replica = &mut group.replicas[at];
        (replica.normal, replica.ops) = (replica.view, ops);
        let view = &mut group.views[replica.view];
        view.acked[at] = ops;
        let mut acked = view.acked.clone();
        acked.sort_unstable();
        view.committed = acked[self.replicas - self.quorum()];
    }

    /// Whether the step is possible; if so it is made. The leader of a view has its number.
    fn take(&self, group: &mut Group, step: Step) -> bool {
        let at = match step {
            Step::Order(at) | Step::Begin(at) | Step::Hear(at) => at,
            Step::Leave(at) | Step::Follow(at) | Step::Tell(at) => at,
            Step::Arrive | Step::Ask => self.reader(),
        };
        let Replica { view, normal, ops } = group.replicas[at];
        let (is_open, leads, ordered) = (view == normal, view == at, group.views[view].ops);
        let votes = group.views[view].votes.iter().flatten();
        match step {
            Step::Order(_) if is_open && leads && ops < self.ops => {
                group.views[view].ops = Some(ops + 1);
                self.hold(group, at, ops + 1);
            }
            Step::Begin(_) if !is_open && leads && votes.clone().count() >= self.quorum() => {
                let (_, best) = *votes.max().expect("a quorum");
                group.views[view].ops = Some(best);
                self.hold(group, at, best);
            }
            Step::Hear(_) if is_open && ordered > Some(ops) => self.hold(group, at, ops + 1),
            Step::Leave(_) if view + 1 < self.views => {
                group.replicas[at].view += 1;
                group.views[view + 1].votes[at] = Some((normal, ops));
            }
            Step::Follow(_) if !is_open && ordered.is_some() => self.hold(group, at, ordered.unwrap_or(0)),
            Step::Arrive if group.has_to_see.is_none() => {
                group.has_to_see = group.views.iter().map(|view| view.committed).max();
            }
            Step::Ask if is_open && group.question.is_none() => {
                group.question = Some((view, vec![None; self.replicas]));
                return group.has_to_see.is_some() || self.broken == Broken::AskedBefore;
            }
            Step::Tell(_) if is_open => match &mut group.question {
                Some((asked_in, tails)) if *asked_in == normal => tails[at] = Some(ops),
                _ => return false,
            },
            _ => return false,
        }
        true
    }

    /// The least that the reader has applied when it answers, if it may by now.
    fn answer(&self, group: &Group) -> Option<u8> {
        let (view, tails) = group.question.as_ref()?;
        let heard = tails.iter().flatten().count() + usize::from(self.broken == Broken::TooFew);
        let own = tails[self.reader()];
        let longest = if self.broken == Broken::OwnTail { own? } else { *tails.iter().flatten().max()? };
        let reader = group.replicas[self.reader()];
        let is_applied = longest <= reader.ops.min(group.views[*view].committed);
        (group.has_to_see.is_some() && heard >= self.quorum() && reader.view == *view && is_applied)
            .then_some(longest)
    }
}

impl Model for World {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let view = |view| View {
            ops: (view == 0).then_some(0),
            votes: vec![None; self.replicas],
            acked: vec![0; self.replicas],
            committed: 0,
        };
        let replicas = vec![Replica { view: 0, normal: 0, ops: 0 }; self.replicas];
        vec![Group { replicas, views: (0..self.views).map(view).collect(), has_to_see: None, question: None }]
    }

    fn actions(&self, _: &Group, steps: &mut Vec<Step>) {
        steps.extend([Step::Arrive, Step::Ask]);
        for at in 0..self.replicas {
            steps.extend(
                [Step::Order, Step::Begin, Step::Hear, Step::Leave, Step::Follow, Step::Tell]
                    .map(|step| step(at)),
            );
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.take(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(FRESH, |world: &Self, group: &Group| {
                world.answer(group).is_none_or(|applied| Some(applied) >= group.has_to_see)
            }),
            Property::sometimes("all ops are read in the last view", |world: &Self, group: &Group| {
                world.answer(group) == Some(world.ops)
                    && group.replicas[world.reader()].view == world.views - 1
            }),
        ]
    }
}

const FRESH: &str = "an answer has all that was committed when its read arrived";

const THREE: World = World { replicas: 3, views: 2, ops: 2, broken: Broken::Nothing };

#[test]
fn a_follower_reads_all_that_was_committed() {
    for world in [THREE, World { replicas: 4, ops: 1, ..THREE }] {
        crate::search(world);
    }
}

#[test]
fn each_shortcut_of_a_reader_is_noticed() {
    for broken in [Broken::TooFew, Broken::AskedBefore, Broken::OwnTail] {
        let only = HasDiscoveries::AnyOf([FRESH].into());
        let search = World { broken, ..THREE }.checker().finish_when(only).spawn_bfs().join();
        let story = search.discovery(FRESH).unwrap_or_else(|| panic!("{broken:?} is not noticed"));
        println!("{broken:?}: {:?}", story.into_actions());
    }
}
