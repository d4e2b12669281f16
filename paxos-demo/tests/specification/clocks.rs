//! The group's time (L15): a world of its own, in which one clock shows anything, again and again, and anybody leads next.

use stateright::{Checker, Model, Property};

/// Where true time ends, and what a clock shows that is far ahead.
const END: u8 = 3;
const AHEAD: u8 = 100;
/// Whose clock is wrong.
const WRONG: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// A leader goes by its own clock (P25).
    OwnClock,
    /// It goes by those that it knows, however few.
    NoQuorum,
    /// Of two in the middle it takes the later one.
    Later,
}

struct World {
    members: usize,
    broken: Broken,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    now: u8,
    /// What the wrong clock shows.
    wrong: u8,
    leader: usize,
    /// The clocks as the leader has heard them. They run on there.
    heard: Vec<Option<u8>>,
    stamped: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tick,
    Turn(u8),
    Hear(usize),
    Lead(usize),
    Stamp,
}

impl Group {
    fn hear(&mut self, member: usize) {
        self.heard[member] = Some(if member == WRONG { self.wrong } else { self.now });
    }
}

impl World {
    fn time(&self, group: &Group) -> Option<u8> {
        let mut known: Vec<u8> = group.heard.iter().flatten().copied().collect();
        known.sort_unstable();
        let middle = known[(known.len() - usize::from(self.broken != Broken::Later)) / 2];
        match self.broken {
            Broken::OwnClock => group.heard[group.leader],
            Broken::NoQuorum => Some(middle),
            _ => (known.len() > self.members / 2).then_some(middle),
        }
    }
}

const NOT_AHEAD: &str = "the group's time is not ahead";

impl Model for World {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        vec![Group { now: 0, wrong: 0, leader: 0, heard: vec![None; self.members], stamped: 0 }]
    }

    fn actions(&self, group: &Group, steps: &mut Vec<Step>) {
        steps.extend((group.now < END).then_some(Step::Tick));
        steps.extend([Step::Stamp, Step::Turn(0), Step::Turn(group.now), Step::Turn(AHEAD)]);
        steps.extend((0..self.members).flat_map(|member| [Step::Hear(member), Step::Lead(member)]));
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        match step {
            Step::Tick => group
                .heard
                .iter_mut()
                .flatten()
                .chain([&mut group.now, &mut group.wrong])
                .for_each(|time| *time += 1),
            Step::Turn(to) => group.wrong = to,
            Step::Hear(member) => group.hear(member),
            Step::Lead(member) => (group.leader, group.heard) = (member, vec![None; self.members]),
            Step::Stamp => {
                group.hear(group.leader);
                group.stamped = group.stamped.max(self.time(&group)?);
            }
        }
        Some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOT_AHEAD, |_, group: &Group| group.stamped <= group.now),
            Property::sometimes("the time goes on", |_, group: &Group| group.stamped == END),
        ]
    }
}

#[test]
fn one_wrong_clock_carries_no_group_away() {
    for members in 2..=5 {
        World { members, broken: Broken::Nothing }.checker().spawn_bfs().join().assert_properties();
    }
}

#[test]
fn each_other_way_to_choose_does() {
    for broken in [Broken::OwnClock, Broken::NoQuorum, Broken::Later] {
        let search = World { members: 3, broken }.checker().spawn_bfs().join();
        assert!(search.discovery(NOT_AHEAD).is_some(), "{broken:?} is not noticed");
    }
}
