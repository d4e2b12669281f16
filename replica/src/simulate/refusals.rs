//! C20: a write that was reported as not applied never commits, however late its duplicates arrive.

use super::check::{Checked, Violation};
use super::fault_profile::MS;
use super::frame::build;
use super::world::{SimEvent, World};
use crate::wire::message::READ;

/// Each member receives one duplicate within each of these delays.
const DELAYS_NS: [u64; 3] = [5 * MS, 50 * MS, 500 * MS];

impl World {
    /// Schedules late duplicates of a write that its client reported as not applied, or repeats in another session.
    pub(super) fn on_not_applied(&mut self, index: usize) {
        let client = &mut self.clients.all[index];
        let (id, from, datagrams) = (client.request, client.addr, std::mem::take(&mut client.datagrams));
        if id.1 & READ != 0 {
            return;
        }
        trace!(self, "request {}/{} is not applied", id.0, id.1);
        self.clients.not_applied.insert(id);
        for (node, delay) in (0..self.profile.members).flat_map(|node| DELAYS_NS.map(|delay| (node, delay))) {
            let start = self.now + self.rng.u64(1..delay);
            for (at, datagram) in (start..).zip(&datagrams) {
                self.schedule(
                    at,
                    SimEvent::Arrive { node, frame: build(from, self.config.replicas[node], datagram) },
                );
            }
        }
    }

    pub(super) fn check_not_applied(&self) -> Checked {
        // A fragmented command is applied at its last fragment (`part`).
        let mut applied = (1..).zip(self.checker.committed_ops()).filter(|(_, op)| op.part + 1 >= op.parts);
        let found = applied.find(|(_, op)| self.clients.not_applied.contains(&(op.client, op.request)));
        found.map_or(Ok(()), |(number, op): (u64, _)| {
            let detail = format!(
                "request {}/{} is op {number}, but was reported as not applied",
                op.client, op.request
            );
            Err(Violation::new("C20", 0, detail))
        })
    }
}
