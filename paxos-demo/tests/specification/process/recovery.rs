//! Crash, restart and recovery (D4, D7).

use super::{acknowledge_log, persist};
use crate::bounds::{Bounds, Durability};
use crate::kernel;
use crate::network::RecoveryResponse;
use crate::planted_bugs::Bug;
use crate::state::{Disk, GateState, Id, Incarnation, Kernel, Log, Process, State, Status};

/// Crashes a replica and starts its next incarnation.
///
/// This is one step, because a crashed replica is indistinguishable from an unscheduled one. That also covers
/// programs that briefly outlive their process, since the next incarnation waits for them (D4).
pub fn restart(bounds: &Bounds, state: &mut State, at: Id) {
    if state.restarts_left == 0 {
        return;
    }
    state.restarts_left -= 1;
    let leader = state.leader(state.at(at).disk.view) == at;
    let replica = state.at_mut(at);
    replica.disk.incarnation += 1;
    if bounds.bug != Some(Bug::P9) {
        replica.kernel = Kernel::default();
    }
    let disk = replica.disk;
    let entered = disk.view == disk.last_normal_view;
    let resumes = match bounds.bug {
        Some(Bug::A17) => true,
        Some(Bug::P11) => leader,
        // `disk` mode loses nothing that was acked, so a follower resumes. A leader does not (L11).
        _ => bounds.durability == Durability::Disk && entered && !leader,
    };
    let status = match bounds.durability {
        _ if resumes => Status::Normal,
        Durability::Disk => Status::ViewChange,
        Durability::Memory => Status::Recovering,
    };
    let log = match bounds.durability {
        Durability::Disk => disk.log,
        Durability::Memory => Log::default(),
    };
    let leader_epoch = if leader { disk.incarnation } else { replica.process.leader_epoch };
    replica.process = Process {
        status,
        view: disk.view,
        last_normal_view: disk.last_normal_view,
        incarnation: disk.incarnation,
        leader_epoch,
        log,
    };
    if resumes {
        kernel::open(bounds, state, at, if leader { GateState::Lead } else { GateState::Follow });
    }
}

/// Restarts a replica from a copy of its disk that was taken just after bootstrap.
///
/// Its peers know an incarnation that the copy lacks, so it must recover in a view above all in which it may
/// have voted or acked (D7). The model uses its last view.
pub fn restore(bounds: &Bounds, state: &mut State, at: Id) {
    let (last_view, disk) = (bounds.views - 1, state.at(at).disk);
    if state.restarts_left == 0 || disk.view >= last_view {
        return;
    }
    state.at_mut(at).disk =
        Disk { view: 0, last_normal_view: 0, incarnation: disk.incarnation, log: Log::default() };
    restart(bounds, state, at);
    if bounds.bug != Some(Bug::P15) {
        let replica = state.at_mut(at);
        kernel::freeze(&mut replica.kernel);
        replica.disk.view = last_view;
        (replica.process.status, replica.process.view) = (Status::Recovering, last_view);
    }
}

/// Sends a recovery response. From then on the sender counts only acks of the new incarnation
/// ([`State::fence`]). The request is not modelled, because it is repeated to all peers.
pub fn respond(state: &mut State, from: Id, to: Id) {
    let (process, requester) = (state.at(from).process, state.at(to).process);
    if process.status != Status::Normal || requester.status != Status::Recovering || from == to {
        return;
    }
    let leads = state.leader(process.view) == from;
    let response = RecoveryResponse {
        from,
        to,
        incarnation: requester.incarnation,
        view: process.view,
        leader_epoch: process.leader_epoch,
        log: leads.then_some(process.log),
    };
    state.network.send_response(response);
}

/// Completes recovery, given f+1 responses that include the leader of their highest view. That view must be
/// at least the persisted one.
pub fn recover(bounds: &Bounds, state: &mut State, at: Id, response: RecoveryResponse) {
    let replica = state.at(at);
    let is_for_us =
        |other: &&RecoveryResponse| (other.to, other.incarnation) == (at, replica.process.incarnation);
    let Some(log) = response.log.filter(|_| is_for_us(&&response)) else { return };
    if replica.process.status != Status::Recovering || response.view < replica.disk.view {
        return;
    }
    let mut others: Vec<Id> = state
        .network
        .responses()
        .iter()
        .filter(is_for_us)
        .filter(|other| other.from != response.from && other.view <= response.view)
        .map(|other| other.from)
        .collect();
    others.dedup();
    if others.len() + 1 < state.quorum() {
        return;
    }
    let process = &mut state.at_mut(at).process;
    process.log = log;
    process.view = response.view;
    process.last_normal_view = response.view;
    process.leader_epoch = response.leader_epoch;
    process.status = Status::Normal;
    persist(bounds, state, at);
    kernel::open(bounds, state, at, GateState::Follow);
    acknowledge_log(state, at);
}

impl State {
    /// Returns the lowest incarnation of `replica` whose acks `leader` counts: the last whose Recovery it answered (D4).
    pub fn fence(&self, leader: Id, replica: Id) -> Incarnation {
        let responses = self.network.responses().iter();
        responses.filter(|a| (a.from, a.to) == (leader, replica)).map(|a| a.incarnation).max().unwrap_or(1)
    }
}
