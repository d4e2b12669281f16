//! Paces outgoing snapshots with the interface's fq qdisc, if it has one. Otherwise the replica paces them.

use std::thread::{Builder, JoinHandle};

use electrode::Endpoint;

use super::events::Events;
use crate::core::Replica;
use crate::machine::StateMachine;

#[derive(Default)]
pub(super) struct SnapshotPacer {
    /// Whether the qdisc paces the current transfer. It is checked once per transfer, and is `None` between transfers.
    is_paced_by_qdisc: Option<bool>,
    /// The check runs on a thread of its own, because the kernel lists the qdiscs of all interfaces.
    query: Option<JoinHandle<bool>>,
}

impl SnapshotPacer {
    pub(crate) fn poll(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &mut Replica<impl StateMachine>,
        events: &mut Events,
    ) {
        if replica.snapshot_receivers().next().is_none() {
            if self.is_paced_by_qdisc.take() == Some(true) {
                endpoint.set_pace(None);
                replica.set_device_pacing(false);
            }
        } else if self.is_paced_by_qdisc.is_none() {
            let spawn = |query| Builder::new().name("qdisc-query".into()).spawn(query).ok();
            (self.is_paced_by_qdisc, self.query) = (Some(false), endpoint.pacing_query().and_then(spawn));
        } else if let Some(query) = self.query.take_if(|query| query.is_finished()) {
            if query.join().unwrap_or(false) {
                self.is_paced_by_qdisc = Some(true);
                replica.set_device_pacing(true);
                events.info("outgoing snapshots are paced by the interface's fq qdisc");
            }
        } else if self.is_paced_by_qdisc == Some(true) {
            endpoint.set_pace(replica.transfer_bytes_per_s());
        }
    }
}
