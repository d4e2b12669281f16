//! Crash, restart and recovery (D4, D7).

use super::{acknowledge_log, persist};
use crate::bounds::{Bounds, Durability};
use crate::kernel;
use crate::network::RecoveryResponse;
use crate::planted_bugs::Bug;
use crate::state::{Disk, GateState, Id, Incarnation, Kernel, Log, Process, State, Status};

/// Crashes a replica and starts its next incarnation.
///
/// This is one step, because peers cannot distinguish a crashed replica from one that takes no steps. It also
/// covers eBPF programs that briefly outlive their process, because the next incarnation waits until they
/// have stopped (D4).
pub fn restart(bounds: &Bounds, state: &mut State, at: Id) {
    if state.restarts_left == 0 {
        return;
    }
    state.restarts_left -= 1;
    let leader = state.leader(state.at(at).disk.view) == at;
    let replica = state.at_mut(at);
    replica.disk.incarnation += 1;
    if bounds.bug != Some(Bug::P9OldProgramsRun) {
        replica.kernel = Kernel::default();
    }
    let disk = replica.disk;
    let view_had_started = disk.view == disk.last_normal_view;
    let resumes = match bounds.bug {
        Some(Bug::A17SkipsRecovery) => true,
        Some(Bug::P11LeaderResumes) => leader,
        // `disk` mode loses nothing that was acked, so a follower resumes. A leader does not (L11).
        _ => bounds.durability == Durability::Disk && view_had_started && !leader,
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
/// Its peers detect the rollback, because they remember an incarnation that the copy does not record. The
/// replica must then recover in a view higher than any in which it may have voted or acked (D7). The model
/// uses the highest view within its bounds.
pub fn restore(bounds: &Bounds, state: &mut State, at: Id) {
    let (last_view, disk) = (bounds.views - 1, state.at(at).disk);
    if state.restarts_left == 0 || disk.view >= last_view {
        return;
    }
    state.at_mut(at).disk =
        Disk { view: 0, last_normal_view: 0, incarnation: disk.incarnation, log: Log::default() };
    restart(bounds, state, at);
    if bounds.bug != Some(Bug::P15MissesRollback) {
        let replica = state.at_mut(at);
        kernel::freeze(&mut replica.kernel);
        replica.disk.view = last_view;
        (replica.process.status, replica.process.view) = (Status::Recovering, last_view);
    }
}

/// Sends a recovery response. From then on, the sender counts only acks of the requester's new incarnation
/// ([`State::fence`]). The request is not modelled, because a recovering replica keeps resending it to all
/// peers.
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

/// Completes recovery once there are f+1 responses, one of them from the leader of the highest view among
/// them. That view must not be lower than the replica's persisted view.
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
    /// Returns the lowest incarnation of `replica` whose acks `leader` counts. That is the latest incarnation
    /// to which `leader` has sent a recovery response (D4).
    pub fn fence(&self, leader: Id, replica: Id) -> Incarnation {
        let responses = self.network.responses().iter();
        responses.filter(|a| (a.from, a.to) == (leader, replica)).map(|a| a.incarnation).max().unwrap_or(1)
    }
}
