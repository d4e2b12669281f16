//! Applications that request snapshots, whatever else happens to their nodes. The checks of stored data and of space
//! then cover those snapshots too.

use std::collections::BTreeMap;

use super::typed_calls::poll;
use crate::simulate::coverage::Case;
use crate::simulate::fault_profile::MS;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::{Call, SnapshotError};

const SNAPSHOT_INTERVAL_MS: u64 = 67;

/// Returns whether the seed has such applications, and an operator who mistakes a move for an addition. Only a few have,
/// because frequent snapshots hide the faults of long logs.
pub(super) fn steers(world: &World) -> bool {
    matches!(world.seed % 16, 10 | 13)
}

/// The pending request of each process, by its host and its start.
#[derive(Default)]
pub(super) struct SnapshotRequests(BTreeMap<(usize, u32), Option<Call<u64, SnapshotError>>>);

impl SnapshotRequests {
    pub(super) fn poll(&mut self, world: &mut World, host: usize) -> Checked {
        let machine = &world.nodes[host];
        let call = self.0.entry((host, machine.starts)).or_default();
        if call.is_none()
            && steers(world)
            && (world.now / MS + 13 * host as u64).is_multiple_of(SNAPSHOT_INTERVAL_MS)
        {
            *call = machine.admin.as_ref().map(|admin| admin.take_snapshot());
        }
        match poll(call) {
            Some(Ok(op)) if machine.replica().is_some_and(|replica| replica.log().last_op().0 < op) => {
                return Err(Violation::new(
                    "C24",
                    host,
                    format!("reports a snapshot of op {op}, beyond its log"),
                ));
            }
            Some(Ok(_)) => world.checker.coverage[Case::RequestedSnapshot] += 1,
            _ => {}
        }
        Ok(())
    }
}
