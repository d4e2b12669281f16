//! Who paces a state that is given away: the device if it can, else the replica.

use super::Driver;
use crate::core::About;
use crate::machine::StateMachine;

impl<M: StateMachine> Driver<M> {
    /// The device is asked once for each transfer.
    pub(super) fn pace_transfer(&mut self) {
        if self.replica.fetchers().next().is_none() {
            if self.device_paces.take() == Some(true) {
                self.endpoint.set_pace(None);
                self.replica.leave_pace_to_device(false);
            }
        } else if self.device_paces.is_none() {
            let paces = *self.device_paces.insert(self.endpoint.can_pace());
            self.replica.leave_pace_to_device(paces);
            if paces {
                self.inbox
                    .events
                    .say(About::default(), "outgoing snapshots are paced by the interface's fq qdisc");
            }
        } else if self.device_paces == Some(true) {
            self.endpoint.set_pace(self.replica.transfer_bytes_per_s());
        }
    }
}
