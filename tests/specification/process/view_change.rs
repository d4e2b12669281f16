//! View change. Each replica freezes its kernel fast path, drains the kernel log and votes. The new leader
//! counts the votes, and all replicas *install* its log: they replace their own with it.

use super::{acknowledge_log, persist};
use crate::bounds::Bounds;
use crate::kernel;
use crate::network::{LogMessage, LogMessageKind, Vote};
use crate::planted_bugs::Bug;
use crate::state::{GateState, Id, Log, State, Status, View};

/// Moves a replica to a later view, because it suspects the leader or has received a vote.
///
/// Rule U3 requires this order: freeze (U1, or L8 for a leader), drain (U2), persist the view (D3), set the
/// view and status, and only then vote. The model does all this in one step. A crash in between is equivalent
/// to a crash before or after, and a preempted eBPF program cannot complete its append after the freeze.
pub fn change_view(bounds: &Bounds, state: &mut State, at: Id, to: View) {
    let process = &state.at(at).process;
    let has_vote = state.network.votes().iter().any(|vote| vote.view == to);
    // U5: no vote while recovering.
    let may_vote = process.status != Status::Recovering || bounds.bug == Some(Bug::B3VotesInRecovery);
    if to <= process.view || !(has_vote || to == process.view + 1) || !may_vote {
        return;
    }
    if bounds.bug != Some(Bug::A4VoteWithoutFreeze) {
        kernel::freeze(&mut state.at_mut(at).kernel);
    }
    kernel::drain(bounds, state, at);
    let replica = state.at_mut(at);
    if bounds.bug != Some(Bug::P3ViewNotPersisted) {
        replica.disk.view = to;
    }
    replica.process.view = to;
    replica.process.status = Status::ViewChange;
    let vote = own_vote(bounds, state, at);
    state.network.send_vote(vote);
}

/// Returns a replica's current vote. U4: the last normal view is stored, not derived from the log.
fn own_vote(bounds: &Bounds, state: &State, at: Id) -> Vote {
    let process = &state.at(at).process;
    let last_entry_view = process.log.last().map_or(0, |value| value.view);
    let last_normal_view =
        if bounds.bug == Some(Bug::B1ViewFromLog) { last_entry_view } else { process.last_normal_view };
    Vote {
        from: at,
        incarnation: process.incarnation,
        view: process.view,
        last_normal_view,
        log: process.log,
    }
}

/// Returns each set of peers' votes with which a replica can become the leader of its view.
pub fn winning_vote_sets(bounds: &Bounds, state: &State, at: Id) -> Vec<Vec<Vote>> {
    let process = &state.at(at).process;
    // L11: only the incarnation that voted for a view can lead it, and only once.
    let candidate = process.status == Status::ViewChange
        && state.leader(process.view) == at
        && state.network.votes().contains(&own_vote(bounds, state, at))
        && kernel::may_open(bounds, &state.at(at).kernel);
    if !candidate {
        return Vec::new();
    }
    let others: Vec<Vote> =
        state.network.votes().iter().filter(|v| v.view == process.view && v.from != at).copied().collect();
    choose(&others, state.quorum() - 1)
}

/// Returns all combinations of `count` votes from distinct replicas.
fn choose(votes: &[Vote], count: usize) -> Vec<Vec<Vote>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let mut combinations = Vec::new();
    for (index, vote) in votes.iter().enumerate() {
        for mut combination in choose(&votes[index + 1..], count - 1) {
            if combination.iter().all(|other| other.from != vote.from) {
                combination.push(*vote);
                combinations.push(combination);
            }
        }
    }
    combinations
}

/// Starts a view with the longest log of the latest normal view among the votes. Inherited ops commit only
/// through acks in the new view (L10).
pub fn lead(bounds: &Bounds, state: &mut State, at: Id, others: &[Vote]) {
    let own = own_vote(bounds, state, at);
    let votes = others.iter().chain([&own]);
    let best = votes.max_by_key(|vote| (vote.last_normal_view, vote.log.last_op())).expect("its own vote");
    let process = &mut state.at_mut(at).process;
    process.log = best.log;
    process.last_normal_view = process.view;
    process.status = Status::Normal;
    process.leader_epoch = process.incarnation;
    let message = LogMessage {
        kind: LogMessageKind::StartView,
        view: process.view,
        leader_epoch: process.leader_epoch,
        log: process.log,
    };
    persist(bounds, state, at);
    kernel::open(bounds, state, at, GateState::Lead);
    state.network.send_log(message);
}

/// Installs the log of a StartView or NewState.
pub fn install(bounds: &Bounds, state: &mut State, at: Id, message: LogMessage) -> bool {
    let process = state.at(at).process;
    // U5: a recovering replica accepts only recovery responses.
    let accepts = state.leader(message.view) != at && process.status != Status::Recovering;
    if !accepts || !kernel::may_open(bounds, &state.at(at).kernel) {
        return false;
    }
    // U6: install a log only for a higher view, or for the current view if this replica has not started it yet.
    let starts_view =
        message.view > process.view || (message.view == process.view && process.status != Status::Normal);
    let is_current_view = message.view == process.view && process.status == Status::Normal;
    let reinstalls = match message.kind {
        LogMessageKind::StartView => bounds.bug == Some(Bug::P4RepeatsStartView),
        LogMessageKind::NewState => bounds.bug == Some(Bug::P5NewStateTruncates),
    };
    let append = is_current_view && message.kind == LogMessageKind::NewState;
    if !(starts_view || append || (is_current_view && reinstalls)) {
        return false;
    }
    kernel::freeze(&mut state.at_mut(at).kernel);
    kernel::drain(bounds, state, at);
    let own = state.at(at).process.log;
    let mut log = message.log;
    if starts_view && bounds.bug == Some(Bug::P7TruncatesEarly) && own.last_op() > 0 {
        let process = &mut state.at_mut(at).process;
        (process.log, process.view, process.status) = (Log::default(), message.view, Status::ViewChange);
        return true;
    }
    if append && !reinstalls && log.last_op() <= own.last_op() {
        // A NewState of the same view only appends.
        return false;
    }
    if starts_view && bounds.bug == Some(Bug::B2KeepsStaleTail) && message.kind == LogMessageKind::NewState {
        log = own;
        message.log.iter().skip(own.last_op().into()).for_each(|value| log.append(value));
    }
    // U6: log, status and last normal view change together.
    let process = &mut state.at_mut(at).process;
    process.log = log;
    process.view = message.view;
    process.last_normal_view = message.view;
    process.leader_epoch = message.leader_epoch;
    process.status = Status::Normal;
    if bounds.bug == Some(Bug::P6ViewSyncedFirst) {
        // The bug persists the view now, but the log only at the next sync.
        let disk = &mut state.at_mut(at).disk;
        (disk.view, disk.last_normal_view) = (message.view, message.view);
        kernel::open(bounds, state, at, GateState::Follow);
        return true;
    }
    persist(bounds, state, at);
    kernel::open(bounds, state, at, GateState::Follow);
    acknowledge_log(state, at);
    true
}
