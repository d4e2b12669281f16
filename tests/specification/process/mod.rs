//! The process half of a replica: the steps that user space takes.

pub mod normal;
pub mod recovery;
pub mod view_change;

use crate::bounds::{Bounds, Durability};
use crate::network::Ack;
use crate::state::{Id, State};

/// U7: acks the whole log from user space.
fn acknowledge_log(state: &mut State, at: Id) {
    let process = state.at(at).process;
    let op = process.log.last_op();
    if op > 0 && at != state.leader(process.view) {
        let (incarnation, view, leader_epoch) = (process.incarnation, process.view, process.leader_epoch);
        state.network.send_ack(Ack { from: at, incarnation, view, leader_epoch, op, genuine: true });
    }
}

/// D3: persists the view state, and the log in `disk` mode, before any message reveals them.
fn persist(bounds: &Bounds, state: &mut State, at: Id) {
    let replica = state.at_mut(at);
    replica.disk.view = replica.process.view;
    replica.disk.last_normal_view = replica.process.last_normal_view;
    if bounds.durability == Durability::Disk {
        replica.disk.log = replica.process.log;
    }
}
