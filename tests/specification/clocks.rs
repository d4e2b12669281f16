//! A separate model of cluster time, the timestamp that the leader puts on each batch (rule L15). It is the
//! median of the members' clocks. In the model, one clock jumps arbitrarily and any member can become the
//! leader.

use stateright::{Checker, Model, Property};

/// The last tick of true time.
const END: u8 = 3;
const FAR_AHEAD: u8 = 100;
/// The member with the faulty clock.
const FAULTY: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The leader uses its own clock (P25).
    OwnClock,
    /// The leader takes the median without waiting for a quorum of clocks.
    NoQuorum,
    /// The leader takes the upper median.
    UpperMedian,
}

struct ClockModel {
    members: usize,
    bug: Bug,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    now: u8,
    /// The time on the faulty clock.
    faulty_time: u8,
    leader: usize,
    /// The leader's estimate of each clock, which advances with true time.
    reports: Vec<Option<u8>>,
    cluster_time: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tick,
    SetClock(u8),
    ReportClock(usize),
    BecomeLeader(usize),
    TimestampBatch,
}

impl Group {
    fn receive_report(&mut self, member: usize) {
        self.reports[member] = Some(if member == FAULTY { self.faulty_time } else { self.now });
    }
}

impl ClockModel {
    fn time(&self, group: &Group) -> Option<u8> {
        let mut known: Vec<u8> = group.reports.iter().flatten().copied().collect();
        known.sort_unstable();
        let median = known[(known.len() - usize::from(self.bug != Bug::UpperMedian)) / 2];
        match self.bug {
            Bug::OwnClock => group.reports[group.leader],
            Bug::NoQuorum => Some(median),
            _ => (known.len() > self.members / 2).then_some(median),
        }
    }
}

const NOT_AHEAD: &str = "cluster time is not ahead of true time";

impl Model for ClockModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        vec![Group { now: 0, faulty_time: 0, leader: 0, reports: vec![None; self.members], cluster_time: 0 }]
    }

    fn actions(&self, group: &Group, steps: &mut Vec<Step>) {
        steps.extend((group.now < END).then_some(Step::Tick));
        steps.extend([
            Step::TimestampBatch,
            Step::SetClock(0),
            Step::SetClock(group.now),
            Step::SetClock(FAR_AHEAD),
        ]);
        steps.extend(
            (0..self.members).flat_map(|member| [Step::ReportClock(member), Step::BecomeLeader(member)]),
        );
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        match step {
            Step::Tick => group
                .reports
                .iter_mut()
                .flatten()
                .chain([&mut group.now, &mut group.faulty_time])
                .for_each(|time| *time += 1),
            Step::SetClock(to) => group.faulty_time = to,
            Step::ReportClock(member) => group.receive_report(member),
            Step::BecomeLeader(member) => (group.leader, group.reports) = (member, vec![None; self.members]),
            Step::TimestampBatch => {
                group.receive_report(group.leader);
                group.cluster_time = group.cluster_time.max(self.time(&group)?);
            }
        }
        Some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOT_AHEAD, |_, group: &Group| group.cluster_time <= group.now),
            Property::sometimes("cluster time advances", |_, group: &Group| group.cluster_time == END),
        ]
    }
}

#[test]
fn one_faulty_clock_cannot_advance_cluster_time() {
    for members in 2..=5 {
        ClockModel { members, bug: Bug::None }.checker().spawn_bfs().join().assert_properties();
    }
}

#[test]
fn planted_bugs_are_detected() {
    for bug in [Bug::OwnClock, Bug::NoQuorum, Bug::UpperMedian] {
        let search = ClockModel { members: 3, bug }.checker().spawn_bfs().join();
        assert!(search.discovery(NOT_AHEAD).is_some(), "{bug:?} is not noticed");
    }
}
