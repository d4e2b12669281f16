//! Connects the session of the [watchers](crate::client::watches) to the pool's packets.

use std::time::Instant;

use super::{Calls, queue_packets};
use crate::client::watches::{Registration, Watches};
use crate::wire::message::Packet;

impl Calls {
    pub(super) fn set_watcher(&mut self, id: u64, registration: Option<Registration>) {
        let new = || Watches::new(&self.group, self.target, self.in_process).into();
        self.watches.get_or_insert_with(new).set(id, registration);
    }

    /// Returns whether the packet, which names `session`, was for the watchers.
    pub(super) fn on_watch_packet(&mut self, session: u64, packet: &Packet<'_>, now: Instant) -> bool {
        let is_own = self.watches.as_ref().is_some_and(|watches| watches.session.id() == session);
        self.step_watches(|watches| is_own && watches.on_packet(packet, now));
        is_own
    }

    /// Runs `step`, and sends the session's packets if that returns true.
    pub(super) fn step_watches(&mut self, step: impl FnOnce(&mut Watches) -> bool) {
        if let Some(watches) = &mut self.watches
            && step(watches)
        {
            self.has_stalled |= watches.session.is_stalled();
            queue_packets(
                &watches.session,
                &watches.group,
                None,
                &mut self.outgoing,
                &mut self.local_messages,
            );
        }
    }
}
