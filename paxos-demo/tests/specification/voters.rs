//! Who votes changes (M1, M2, M4): a world of its own, in which logs are whole and no memory is lost.
//!
//! An entry of a log is an op of its leader's view, or names all who vote from there on. Acks and votes may come late or never, and
//! a leader that others have left goes on for as long as it likes.

use stateright::{Checker, HasDiscoveries, Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// A leader changes voters although the change before is not committed.
    TwoAtOnce,
    /// A leader changes voters before an op of its own view is committed.
    TooSoon,
    /// Votes are counted by who founded the group (P21).
    ByFounders,
    /// They are counted by who votes in the log of the next leader, and not in the best one.
    ByOwnLog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    /// Of this view.
    Op(u8),
    /// Who votes, bit by member, as this view's leader says.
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
    /// All that its leader ordered, and how much of it there was when it began.
    log: Vec<Entry>,
    inherited: usize,
    begun: bool,
    /// How much each member acknowledged.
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
    Order(usize),
    /// A view's leader gives a member a vote, or takes it.
    Change(usize, usize),
    Log(usize),
    /// All that a view's leader ordered up to here.
    Commit(usize, usize),
    Leave(usize),
    /// The votes of these members have arrived.
    Begin(usize, u8),
    Enter(usize, usize),
}

struct World {
    members: usize,
    founders: u8,
    /// Who leads each view.
    leaders: &'static [usize],
    entries: usize,
    broken: Broken,
}

fn has(set: u8, member: usize) -> bool {
    set >> member & 1 == 1
}

fn is_quorum(some: u8, of: u8) -> bool {
    2 * (some & of).count_ones() > of.count_ones()
}

impl World {
    /// Who votes by a log.
    fn voters(&self, log: &[Entry]) -> u8 {
        let said = log
            .iter()
            .rev()
            .find_map(|entry| if let Entry::Voters(set, _) = entry { Some(*set) } else { None });
        said.unwrap_or(self.founders)
    }

    fn leads(&self, group: &Group, view: usize) -> bool {
        let leader = &group.members[self.leaders[view]];
        group.views[view].begun && leader.view == view && leader.is_normal
    }

    fn holders(group: &Group, view: usize, entries: usize) -> u8 {
        let acked = group.views[view].acked.iter().enumerate();
        acked.filter(|(_, acked)| **acked >= entries).fold(0, |set, (member, _)| set | 1 << member)
    }

    fn order(&self, group: &mut Group, view: usize, entry: Entry) -> bool {
        let leader = self.leaders[view];
        let can = self.leads(group, view) && group.views[view].log.len() < self.entries;
        group.views[view].log.push(entry);
        group.views[view].acked[leader] = group.views[view].log.len();
        group.members[leader].log.push(entry);
        can
    }

    fn change(&self, group: &mut Group, view: usize, member: usize) -> bool {
        let View { log, committed, inherited, .. } = &group.views[view];
        let last = log.iter().rposition(|entry| matches!(entry, Entry::Voters(..))).map_or(0, |at| at + 1);
        let is_settled = self.broken == Broken::TwoAtOnce || *committed >= last;
        let is_own = self.broken == Broken::TooSoon || committed > inherited;
        let voters = self.voters(log) ^ 1 << member;
        let can = is_settled && is_own && voters != 0 && member != self.leaders[view];
        self.order(group, view, Entry::Voters(voters, view as u8)) && can
    }

    /// Acks are cumulative, so the quorum of a later entry is that of all before.
    fn commit(&self, group: &mut Group, view: usize, upto: usize) -> bool {
        let View { log, inherited, committed, .. } = &group.views[view];
        // L10: what was inherited commits with an op of this view.
        if upto > log.len() || upto <= *committed.max(inherited) || !self.leads(group, view) {
            return false;
        }
        let is_held = is_quorum(Self::holders(group, view, upto), self.voters(&log[..upto]));
        group.views[view].committed = upto;
        is_held
    }

    fn begin(&self, group: &mut Group, view: usize, votes: u8) -> bool {
        let leader = self.leaders[view];
        let has_voted =
            |member: usize| group.members[member].view == view && !group.members[member].is_normal;
        if group.views[view].begun
            || !has(votes, leader)
            || !(0..self.members).all(|m| !has(votes, m) || has_voted(m))
        {
            return false;
        }
        let rank = |member: &usize| (group.members[*member].last_normal, group.members[*member].log.len());
        let best = (0..self.members)
            .filter(|member| has(votes, *member))
            .max_by_key(rank)
            .expect("the leader's own");
        let log = group.members[best].log.clone();
        let voters = match self.broken {
            Broken::ByFounders => self.founders,
            Broken::ByOwnLog => self.voters(&group.members[leader].log),
            _ => self.voters(&log),
        };
        let can = is_quorum(votes, voters) && has(voters, leader);
        let mut acked = vec![0; self.members];
        acked[leader] = log.len();
        group.views[view] = View { inherited: log.len(), log: log.clone(), begun: true, acked, committed: 0 };
        group.members[leader] = Member { view, last_normal: view, is_normal: true, log };
        can
    }

    /// Whether the step is possible; if so it is made.
    fn take(&self, group: &mut Group, step: Step) -> bool {
        match step {
            Step::Order(view) => self.order(group, view, Entry::Op(view as u8)),
            Step::Change(view, member) => self.change(group, view, member),
            Step::Log(at) => {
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
            Step::Leave(at) => {
                let member = &mut group.members[at];
                (member.view, member.is_normal) = (member.view + 1, false);
                member.view < self.leaders.len()
            }
            Step::Begin(view, votes) => self.begin(group, view, votes),
            Step::Enter(at, to) => {
                let (member, view) = (&mut group.members[at], &mut group.views[to]);
                let can = view.begun && (member.view < to || member.view == to && !member.is_normal);
                let log = view.log[..view.inherited.min(view.log.len())].to_vec();
                view.acked[at] = view.acked[at].max(log.len());
                *member = Member { view: to, last_normal: to, is_normal: true, log };
                can && at != self.leaders[to]
            }
        }
    }
}

impl Model for World {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let member = Member { view: 0, last_normal: 0, is_normal: true, log: Vec::new() };
        let view = View { acked: vec![0; self.members], ..View::default() };
        let mut views = vec![view; self.leaders.len()];
        views[0].begun = true;
        vec![Group { members: vec![member; self.members], views }]
    }

    fn actions(&self, _: &Group, steps: &mut Vec<Step>) {
        for view in 0..self.leaders.len() {
            steps.push(Step::Order(view));
            steps.extend((1..=self.entries).map(|upto| Step::Commit(view, upto)));
            steps.extend((0..self.members).flat_map(|at| [Step::Change(view, at), Step::Enter(at, view)]));
            steps.extend((1..1 << self.members).map(|votes| Step::Begin(view, votes)));
        }
        steps.extend((0..self.members).flat_map(|at| [Step::Log(at), Step::Leave(at)]));
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = last.clone();
        (self.take(&mut group, step) && group != *last).then_some(group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEPT, |_: &Self, group: &Group| {
                let views = || group.views.iter().enumerate().filter(|(_, view)| view.begun);
                views().all(|(at, view)| {
                    let committed = &view.log[..view.committed];
                    views()
                        .filter(|(later, _)| *later > at)
                        .all(|(_, later)| later.log.starts_with(committed))
                })
            }),
            Property::sometimes("a change is committed in the last view", |world: &Self, group: &Group| {
                let view = &group.views[world.leaders.len() - 1];
                let own = view.log[..view.committed].iter().skip(view.inherited);
                own.into_iter().any(|entry| matches!(entry, Entry::Voters(..)))
            }),
        ]
    }
}

const KEPT: &str = "what is committed is in the log of every later view";

/// Three founders and one who joins.
const FOUR: World =
    World { members: 4, founders: 0b111, leaders: &[0, 1], entries: 3, broken: Broken::Nothing };

#[test]
fn voters_change_and_nothing_is_lost() {
    crate::search(FOUR);
}

#[test]
fn each_broken_rule_of_a_change_is_noticed() {
    for broken in [Broken::TwoAtOnce, Broken::ByFounders, Broken::ByOwnLog] {
        let only = HasDiscoveries::AnyOf([KEPT].into());
        let search = World { broken, ..FOUR }.checker().finish_when(only).spawn_bfs().join();
        let story = search.discovery(KEPT).unwrap_or_else(|| panic!("{broken:?} is not noticed"));
        println!("{broken:?}, {} states: {:?}", search.unique_state_count(), story.into_actions());
    }
}

/// Changes of two leaders, neither of which is committed, can leave two quorums that share nobody. It takes four founders and three
/// views, which is a world too large to be searched here.
#[test]
fn a_leader_that_changes_voters_too_soon_loses_what_it_commits() {
    use Step::{Begin, Change, Commit, Enter, Leave, Log, Order};
    let mut story = vec![Order(0), Log(1), Log(2), Commit(0, 1), Change(0, 4), Log(4), Log(4)];
    story.extend([Leave(1), Leave(2), Leave(3), Begin(1, 0b01110), Enter(2, 1)]);
    let too_soon = story.len();
    story.extend([Change(1, 0), Log(2), Commit(1, 2)]);
    story.extend([Leave(0), Leave(0), Leave(3), Leave(4), Leave(4), Begin(2, 0b11001)]);
    let play = |broken| {
        let world = World { members: 5, founders: 0b1111, leaders: &[0, 1, 0], entries: 2, broken };
        let (mut group, mut steps) = (world.init_states().remove(0), 0);
        while let Some(next) = story.get(steps).and_then(|step| world.next_state(&group, *step)) {
            (group, steps) = (next, steps + 1);
        }
        (steps, group)
    };
    let (steps, group) = play(Broken::TooSoon);
    assert_eq!(steps, story.len());
    let committed = &group.views[1].log[..group.views[1].committed];
    assert!(committed.len() == 2 && !group.views[2].log.starts_with(committed));
    assert_eq!(play(Broken::Nothing).0, too_soon, "no op of view 1 is committed yet");
}
