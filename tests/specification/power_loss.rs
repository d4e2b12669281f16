//! A separate model of power losses in `process` mode (D4, D10, D13, D19 to D22).
//!
//! Members lose power any number of times and restart at once. A leader commits as soon as the sent acks allow.
//! Acks and votes can outlive their sender's incarnation. A round of log reports, the installation of a log
//! and the operator's recovery each take one step. A torn tail holds no synced op, and fenced members stop.

use stateright::{Model, Property};

use Feature::{Changes, DiskLoss, FlagSteps, Operator, TornTails};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// D19: a member sets its flag before it has synced its log.
    FlagBeforeSync,
    /// D19: a member acknowledges early before it has cleared its flag.
    AckBeforeClear,
    /// D20: a leader commits without its own ack.
    CommitWithoutLeader,
    /// D20: one complete log suffices, on any member.
    AnyCompleteLog,
    /// D20: a replaced log counts as one that lost only unsynced ops.
    ReplacedQualifies,
    /// D20: a member that lost unsynced ops resumes without first fetching the best log.
    ResumeWithOwnLog,
    /// D21: a sync request waits only for the leader's sync.
    SyncWithoutQuorum,
    /// D21: a sync request accepts an op that was sent before it arrived.
    SyncOfEarlierOp,
    /// D21: the client does not compare timelines.
    SyncAcrossTimelines,
    /// D22: early acks commit a change.
    ChangeCommitsEarly,
}

/// The first `len` entries of a view's log. A greater position is a better log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Position {
    view: u8,
    len: u8,
}

/// An op, with the bitmap of the voters from that op onwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Entry {
    view: u8,
    voters: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Status {
    #[default]
    Normal,
    ViewChange,
    Uncertain,
    LostUnsynced,
    Replaced,
    Fenced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    status: Status,
    view: u8,
    written: Position,
    synced: u8,
    acks_after_sync: bool,
    flag: bool,
    /// The leader of `view` still holds a vote of an earlier incarnation.
    old_vote: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct View {
    log: [Entry; 3],
    inherited: u8,
    committed: u8,
    started: bool,
    timeline: u8,
    /// The number of entries that each member acknowledged, and that it reported as synced.
    acked: [u8; 5],
    synced: [u8; 5],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    members: [Member; 5],
    views: [View; 3],
    timeline: u8,
    disk_lost: bool,
    /// The caller's last write, and the op for which its sync request waits.
    request: Option<(Position, Position)>,
    /// The write whose sync request has completed.
    durable: Option<Position>,
}

/// The first field is the member that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Propose(usize),
    /// A leader promotes or demotes a member.
    Change(usize, usize),
    Append(usize),
    Sync(usize),
    ToggleEarlyAcks(usize),
    ToggleFlag(usize),
    LosePower(usize),
    /// A power loss that leaves a torn tail while the flag is set.
    TearTail(usize),
    LoseDisk(usize),
    LeaveView(usize),
    /// A leader starts its view with the votes of these members.
    StartView(usize, u8),
    /// A member installs a view's log, by recovery (D4) if its own is not intact.
    EnterView(usize, u8),
    /// A member resumes on the log reports of these members.
    Resume(usize, u8),
    /// The operator recovers with these members. `auto_recover` is the case in which nobody is absent.
    Recover(usize, u8),
    RequestSync(usize),
}

/// What a search covers in addition to power losses and view changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feature {
    /// Early acks and the flag change in separate steps.
    FlagSteps,
    TornTails,
    DiskLoss,
    /// The operator's recovery and a caller's sync request.
    Operator,
    Changes,
}

#[derive(Clone, Copy, Debug)]
struct PowerLossModel {
    members: usize,
    initial_voters: u8,
    /// The leader of each view.
    leaders: &'static [usize],
    entries: u8,
    features: &'static [Feature],
    bug: Bug,
}

fn has(set: u8, member: usize) -> bool {
    set >> member & 1 == 1
}

fn is_quorum(members: u8, voters: u8) -> bool {
    2 * (members & voters).count_ones() > voters.count_ones()
}

impl Member {
    fn is_intact(&self) -> bool {
        matches!(self.status, Status::Normal | Status::ViewChange)
    }

    fn install(&mut self, written: Position) {
        let Self { acks_after_sync, flag, .. } = *self;
        *self = Self {
            view: written.view,
            written,
            synced: written.len,
            acks_after_sync,
            flag,
            ..Self::default()
        };
    }
}

impl Group {
    fn log(&self, end: Position) -> &[Entry] {
        &self.views[end.view as usize].log[..end.len as usize]
    }

    fn commits(&self) -> impl Iterator<Item = Position> {
        (0..).zip(&self.views).map(|(view, it)| Position { view, len: it.committed }).filter(|it| it.len > 0)
    }

    /// Returns the timelines of the later views that started without these entries.
    fn timelines_without(&self, end: Position) -> impl Iterator<Item = u8> {
        let later = self.views[end.view as usize + 1..].iter().filter(|view| view.started);
        later.filter(move |view| !view.log.starts_with(self.log(end))).map(|view| view.timeline)
    }

    /// D10: an uncertain log ranks by the view of its last entry.
    fn report(&self, at: usize) -> Position {
        let Member { status, written, .. } = self.members[at];
        let view = self.log(written).last().map_or(0, |entry| entry.view);
        if status == Status::Uncertain { Position { view, ..written } } else { written }
    }

    fn best(&self, set: u8) -> Option<(Position, usize)> {
        (0..self.members.len()).filter(|m| has(set, *m)).map(|m| (self.report(m), m)).max()
    }
}

impl PowerLossModel {
    fn covers(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn select(&self, test: impl Fn(usize) -> bool) -> u8 {
        (0..self.members).filter(|m| test(*m)).fold(0, |set, m| set | 1 << m)
    }

    fn voters(&self, group: &Group, end: Position) -> u8 {
        group.log(end).last().map_or(self.initial_voters, |entry| entry.voters)
    }

    /// Returns the end of the leader's log while it leads `view`.
    fn leader_log(&self, group: &Group, view: u8) -> Option<Position> {
        let leader = group.members[self.leaders[view as usize]];
        (leader.view == view && leader.status == Status::Normal).then_some(leader.written)
    }

    fn is_synced(&self, group: &Group, op: Position, voters: u8) -> bool {
        let synced = self.select(|m| group.views[op.view as usize].synced[m] >= op.len);
        has(synced, self.leaders[op.view as usize]) && is_quorum(synced, voters)
    }

    /// Returns whether the leader has ordered a change that is not committed yet.
    fn is_changing(&self, group: &Group, end: Position) -> bool {
        let View { committed, inherited, .. } = group.views[end.view as usize];
        self.voters(group, end) != self.voters(group, Position { len: committed.max(inherited), ..end })
    }

    /// Delivers all acks of `view`, then commits ops and completes the sync request.
    fn settle(&self, group: &mut Group, view: u8) {
        let (index, leader) = (view as usize, self.leaders[view as usize]);
        let Some(end) = self.leader_log(group, view) else {
            (group.views[index].acked, group.views[index].synced) = Default::default();
            group.request.take_if(|(_, op)| op.view == view);
            return;
        };
        let View { acked, synced, committed, inherited, .. } = &mut group.views[index];
        for (m, member) in group.members.iter().enumerate() {
            if member.status == Status::Normal && member.view == view {
                acked[m] =
                    acked[m].max(if member.acks_after_sync { member.synced } else { member.written.len });
                synced[m] = member.synced;
            }
        }
        let latest = (*committed).max(*inherited);
        let voters = self.voters(group, end);
        for op in (latest + 1..=end.len).map(|len| Position { view, len }) {
            let acked = self.select(|m| group.views[index].acked[m] >= op.len);
            let needs_sync = self.is_changing(group, end) && self.bug != Bug::ChangeCommitsEarly;
            if is_quorum(acked, self.voters(group, op))
                && (has(acked, leader) || self.bug == Bug::CommitWithoutLeader)
                && (!needs_sync || self.is_synced(group, op, voters))
            {
                group.views[index].committed = op.len;
            }
        }
        let voters = if self.bug == Bug::SyncWithoutQuorum { 1 << leader } else { voters };
        if let Some((write, op)) = group.request
            && op.view == view
            && self.is_synced(group, op, voters)
        {
            (group.request, group.durable) = (None, Some(write));
        }
    }

    /// Orders an op that promotes or demotes the members in `change`.
    fn propose(&self, group: &mut Group, at: usize, change: u8) -> bool {
        let end = group.members[at].written;
        let (voters, len) = (self.voters(group, end), group.views[end.view as usize].committed);
        let is_synced = self.is_synced(group, Position { len, ..end }, voters);
        let enabled = change == 0 || len > 0 && !self.is_changing(group, end) && is_synced;
        group.views[end.view as usize].log[end.len as usize] =
            Entry { view: end.view, voters: voters ^ change };
        group.members[at].written.len += 1;
        enabled
    }

    /// Returns which of the two conditions of D20 hold.
    fn conditions(&self, group: &Group, best: Position, configurations: [u8; 2]) -> [bool; 2] {
        let with = |status| self.select(|m| group.members[m].status == status);
        let complete = self.select(|m| group.members[m].flag) | with(Status::Uncertain);
        let replaced = if self.bug == Bug::ReplacedQualifies { with(Status::Replaced) } else { 0 };
        let qualified = complete | replaced | with(Status::LostUnsynced) | with(Status::Fenced);
        let (voters, leader) = (configurations[0] | configurations[1], self.leaders[best.view as usize]);
        let by_quorum = configurations.iter().all(|voters| !is_quorum(!complete, *voters));
        let by_leader = has(complete & voters, leader) && group.report(leader).view == best.view;
        let by_bug = self.bug == Bug::AnyCompleteLog && complete != 0;
        [by_quorum || by_bug, by_leader].map(|holds| holds && voters & !qualified == 0)
    }

    /// Resumes a member if it is its turn (D10), and returns the conditions of D20 on which it relied.
    fn resume(&self, group: &mut Group, at: usize, reports: u8) -> Option<[bool; 2]> {
        let newest = group.best(reports)?.0;
        let among_voters = group.best(reports & self.voters(group, newest))?.0;
        let configurations = [newest, among_voters].map(|log| self.voters(group, log));
        let voters = (configurations[0] | configurations[1])
            & self.select(|m| group.members[m].status != Status::Fenced);
        let intact = self.select(|m| group.members[m].is_intact());
        let ((mut written, next), (best, _)) = (group.best(voters & !intact)?, group.best(voters)?);
        if next != at || voters & !reports != 0 || configurations.iter().all(|it| is_quorum(intact, *it)) {
            return None;
        }
        let mut conditions = [false; 2];
        if group.members[at].status != Status::Uncertain {
            conditions =
                Some(self.conditions(group, newest, configurations)).filter(|it| it.contains(&true))?;
            if self.bug != Bug::ResumeWithOwnLog {
                written = best;
            }
        }
        let member = &mut group.members[at];
        (member.status, member.written, member.old_vote) = (Status::ViewChange, written, false);
        (member.view, member.synced) = (member.view.max(written.view), written.len);
        self.drop_old_votes(group, at);
        // D4: a leader that has reported its log has met this incarnation, and no longer counts the old acks.
        for (view, _) in group.views.iter_mut().zip(self.leaders).filter(|(_, it)| has(reports, **it)) {
            (view.acked[at], view.synced[at]) = (0, 0);
        }
        Some(conditions)
    }

    fn drop_old_votes(&self, group: &mut Group, leader: usize) {
        group.members.iter_mut().for_each(|it| it.old_vote &= self.leaders[it.view as usize] != leader);
    }

    fn restart(&self, group: &mut Group, at: usize, status: Status) {
        let member = &mut group.members[at];
        member.old_vote |= member.status == Status::ViewChange && !group.views[member.view as usize].started;
        member.old_vote &= status == Status::LostUnsynced;
        (member.status, member.written.len) = (status, member.synced);
        (member.flag, member.acks_after_sync) = (false, false);
        self.drop_old_votes(group, at);
    }

    /// Starts `view` with the best log among `votes` (M4), and returns that log.
    fn start_view(&self, group: &mut Group, view: u8, votes: u8) -> Option<Position> {
        let (best, leader) = (group.best(votes)?.0, *self.leaders.get(view as usize)?);
        let voters = self.voters(group, best);
        let mut new =
            View { inherited: best.len, started: true, timeline: group.timeline, ..View::default() };
        new.log[..best.len as usize].copy_from_slice(group.log(best));
        let old = std::mem::replace(&mut group.views[view as usize], new);
        group.members[leader].install(Position { view, ..best });
        self.drop_old_votes(group, leader);
        (!old.started && is_quorum(votes, voters) && has(voters & votes, leader)).then_some(best)
    }

    /// Applies a step. Returns `None` if it was not enabled, in which case `group` must be discarded.
    fn try_apply(&self, group: &mut Group, step: Step) -> Option<()> {
        let (members, require) = (group.members, |holds: bool| holds.then_some(()));
        match step {
            Step::Propose(at) => require(self.propose(group, at, 0))?,
            Step::Change(at, member) => require(member != at && self.propose(group, at, 1 << member))?,
            Step::Append(at) => {
                let Position { view, len } = members[at].written;
                require(group.views[view as usize].log.get(len as usize)?.voters != 0)?;
                group.members[at].written.len += 1;
            }
            Step::Sync(at) => group.members[at].synced += 1,
            Step::ToggleEarlyAcks(at) => {
                require(!members[at].flag || self.bug == Bug::AckBeforeClear)?;
                group.members[at].acks_after_sync ^= true;
            }
            Step::ToggleFlag(at) => {
                let member = &mut group.members[at];
                require(
                    member.flag || member.synced == member.written.len || self.bug == Bug::FlagBeforeSync,
                )?;
                member.flag ^= true;
                if self.covers(FlagSteps) {
                    require(member.acks_after_sync)?;
                } else {
                    member.acks_after_sync = member.flag;
                }
            }
            Step::LosePower(at) if members[at].flag => self.restart(group, at, Status::ViewChange),
            Step::LosePower(at) => self.restart(group, at, Status::LostUnsynced),
            Step::TearTail(at) => self.restart(group, at, Status::Uncertain),
            Step::LoseDisk(at) => {
                // D9: the peers tell a replacement in which views it may have made promises.
                group.members[at] = Member { view: members[at].view, ..Member::default() };
                group.disk_lost = true;
                self.restart(group, at, Status::Replaced);
            }
            Step::LeaveView(at) => {
                let member = &mut group.members[at];
                (member.status, member.view, member.synced) =
                    (Status::ViewChange, member.view + 1, member.written.len);
            }
            Step::StartView(at, votes) => _ = self.start_view(group, members[at].view, votes)?,
            Step::EnterView(at, view) => {
                let View { started, inherited, .. } = group.views[view as usize];
                let (member, mut log) = (members[at], Position { view, len: inherited });
                require(started && at != self.leaders[view as usize])?;
                if member.is_intact() {
                    log = log.max(member.written);
                } else {
                    log = self.leader_log(group, view)?;
                    let responses =
                        self.select(|m| members[m].status == Status::Normal && members[m].view <= view);
                    require(!is_quorum(!responses, self.voters(group, log)))?;
                }
                group.members[at].install(log);
            }
            Step::Resume(at, reports) => _ = self.resume(group, at, reports)?,
            Step::Recover(at, present) => {
                let view = members.iter().map(|member| member.view).max()? + 1;
                require(self.leaders.get(view as usize) == Some(&at))?;
                group.timeline += 1;
                let best = self.start_view(group, view, present)?;
                for (m, member) in group.members[..self.members].iter_mut().enumerate() {
                    *member = Member { status: Status::Fenced, ..Member::default() };
                    if has(present, m) {
                        member.install(Position { view, ..best });
                    }
                }
            }
            Step::RequestSync(at) => {
                let (write, mut op) = (group.commits().last()?, members[at].written);
                let [then, now] = [write, op].map(|it| group.views[it.view as usize].timeline);
                require(then == now || self.bug == Bug::SyncAcrossTimelines)?;
                op.len += u8::from(self.bug != Bug::SyncOfEarlierOp);
                group.request = Some((write, op));
            }
        }
        (0..self.leaders.len() as u8).for_each(|view| self.settle(group, view));
        Some(())
    }

    /// Returns whether a member that lacks a commit can resume by exactly these conditions of D20.
    fn resumes_by(&self, group: &Group, conditions: [bool; 2]) -> bool {
        (0..self.members).any(|at| {
            group.members[at].status == Status::LostUnsynced
                && group.commits().any(|commit| commit > group.report(at))
                && self.resume(&mut { *group }, at, self.select(|_| true)) == Some(conditions)
        })
    }
}

impl Model for PowerLossModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let mut group = Group::default();
        group.views[0].started = true;
        vec![group]
    }

    fn actions(&self, group: &Group, steps: &mut Vec<Step>) {
        let (members, views) = (&group.members, self.leaders.len() as u8);
        let present = self.select(|m| members[m].status != Status::Fenced);
        let mut offer = |step, enabled: bool| steps.extend(enabled.then_some(step));
        for (at, member) in members.iter().enumerate().filter(|(at, _)| has(present, *at)) {
            let (is_normal, is_intact) = (member.status == Status::Normal, member.is_intact());
            let is_leader = self.leaders[member.view as usize] == at;
            let can_propose = is_leader && is_normal && member.written.len < self.entries;
            let can_request = self.covers(Operator) && group.request.is_none() && group.durable.is_none();
            offer(Step::Propose(at), can_propose);
            offer(Step::RequestSync(at), can_propose && can_request);
            offer(Step::Append(at), is_normal);
            offer(Step::Sync(at), member.synced < member.written.len);
            offer(Step::ToggleEarlyAcks(at), is_intact && self.covers(FlagSteps));
            offer(Step::ToggleFlag(at), is_intact);
            offer(Step::LosePower(at), is_intact || member.status == Status::Uncertain);
            offer(Step::TearTail(at), member.flag && self.covers(TornTails));
            offer(Step::LoseDisk(at), !group.disk_lost && self.covers(DiskLoss));
            offer(Step::LeaveView(at), is_intact && member.view + 1 < views);
            (0..self.members).for_each(|m| offer(Step::Change(at, m), can_propose && self.covers(Changes)));
            (member.view + u8::from(is_normal)..views)
                .for_each(|view| offer(Step::EnterView(at, view), true));
            let votes = self.select(|m| members[m].status == Status::ViewChange || members[m].old_vote)
                & self.select(|m| members[m].view == member.view);
            for set in (1..=present).filter(|set| has(*set, at) && set & !present == 0) {
                offer(Step::StartView(at, set), is_leader && set & !votes == 0);
                offer(Step::Resume(at, set), !is_intact && (set == present || self.covers(Changes)));
                offer(Step::Recover(at, set), self.covers(Operator));
            }
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut group = *last;
        self.try_apply(&mut group, step).map(|()| group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(COMMITS_KEPT, |_: &Self, group: &Group| {
                let timeline = |op: Position| group.views[op.view as usize].timeline;
                group.commits().all(|op| group.timelines_without(op).all(|later| later != timeline(op)))
            }),
            Property::always(SYNCS_KEPT, |_: &Self, group: &Group| {
                group.disk_lost || group.durable.is_none_or(|op| group.timelines_without(op).count() == 0)
            }),
            Property::sometimes(RESUMES, |model: &Self, group: &Group| {
                // With three voters, two complete logs are a quorum, so the first condition is checked with two.
                let by_quorum = model.initial_voters.count_ones() == 2;
                model.resumes_by(group, [by_quorum, !by_quorum])
            }),
        ]
    }
}

const COMMITS_KEPT: &str = "committed ops are in every later view of their timeline";
const SYNCS_KEPT: &str = "a write whose sync completed is in every later view";
const RESUMES: &str = "a member that lost a commit resumes without the operator";

const fn model(members: usize, entries: u8, features: &'static [Feature]) -> PowerLossModel {
    let initial_voters = (1 << members) - 1;
    PowerLossModel { members, initial_voters, leaders: &[0, 1], entries, features, bug: Bug::None }
}

#[test]
fn power_losses_preserve_committed_ops() {
    crate::search(model(3, 1, &[FlagSteps, TornTails, DiskLoss]));
    crate::search(PowerLossModel { leaders: &[0, 1, 2], ..model(3, 1, &[TornTails]) });
    crate::search(PowerLossModel { leaders: &[0, 3], ..model(4, 1, &[]) });
    crate::search(model(3, 2, &[Operator, TornTails]));
    // Member 2 wins ties between logs, so it resumes first.
    crate::search(PowerLossModel { leaders: &[0, 2], ..model(3, 2, &[Changes]) });
    crate::search(PowerLossModel { initial_voters: 0b11, ..model(3, 2, &[Changes]) });
    crate::search(model(2, 3, &[Changes, Operator, TornTails, DiskLoss]));
}

#[test]
fn either_condition_lets_a_member_resume() {
    for members in [2, 3] {
        assert!(crate::counterexample(model(members, 1, &[]), RESUMES, None).is_some());
    }
}

#[test]
fn planted_bugs_are_detected() {
    for (bug, model, property) in [
        (Bug::FlagBeforeSync, model(2, 1, &[FlagSteps]), COMMITS_KEPT),
        (Bug::AckBeforeClear, model(2, 1, &[FlagSteps]), COMMITS_KEPT),
        (Bug::CommitWithoutLeader, PowerLossModel { leaders: &[0, 2], ..model(3, 1, &[]) }, COMMITS_KEPT),
        (Bug::AnyCompleteLog, model(3, 1, &[]), COMMITS_KEPT),
        (Bug::ReplacedQualifies, model(2, 2, &[Changes, DiskLoss]), COMMITS_KEPT),
        (Bug::ResumeWithOwnLog, model(3, 1, &[TornTails, DiskLoss]), COMMITS_KEPT),
        (Bug::SyncWithoutQuorum, model(3, 2, &[Operator]), SYNCS_KEPT),
        (
            Bug::SyncOfEarlierOp,
            PowerLossModel { leaders: &[0, 1, 2], ..model(3, 1, &[Operator]) },
            SYNCS_KEPT,
        ),
        (Bug::SyncAcrossTimelines, model(2, 1, &[Operator]), SYNCS_KEPT),
        (Bug::ChangeCommitsEarly, model(2, 2, &[Changes]), COMMITS_KEPT),
    ] {
        let path = crate::counterexample(PowerLossModel { bug, ..model }, property, None);
        println!("{bug:?}: {:?}", path.unwrap_or_else(|| panic!("{bug:?} is not detected")));
    }
}

/// A vote from before a power loss can complete a quorum that omits the best log. Five voters are too many
/// to search, so this replays the counterexample.
#[test]
fn resuming_with_own_log_loses_ops_to_an_old_vote() {
    use Step::{Append, LeaveView, LosePower, Propose, Resume, StartView, Sync, ToggleFlag};
    let mut path = vec![Propose(0), Append(3), Append(4), LeaveView(1), LeaveView(2)];
    path.extend([LosePower(2), LosePower(3), LosePower(4), Sync(0), ToggleFlag(0), ToggleFlag(1)]);
    path.extend([Resume(4, 0b11111), LeaveView(4), StartView(1, 0b10110)]);
    for (bug, inherited) in [(Bug::ResumeWithOwnLog, 0), (Bug::None, 1)] {
        let model = PowerLossModel { bug, ..model(5, 1, &[]) };
        let group = path.iter().fold(model.init_states()[0], |group, step| {
            model.next_steps(&group).into_iter().find(|(it, _)| it == step).expect("the step is enabled").1
        });
        assert_eq!((group.views[0].committed, group.views[1].inherited), (1, inherited));
    }
}
