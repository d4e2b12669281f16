//! Rebuilds the state from the data directory of a stopped member.

use std::path::Path;

use electrode::types::OpNumber;

use super::BackupError;
use crate::core::service::Service;
use crate::core::snapshot::Origin;
use crate::core::{CLIENT_SESSIONS_MAX, StateRecord};
use crate::machine::{StateMachine, catch_app_panic};
use crate::storage::Salvaged;
use crate::wire::batch;

/// Applies the whole log, because only a quorum could tell which of its last ops are committed. Returns the state and its last op.
///
/// Marks `record` as differing if the responses are not those that it expects (H2).
pub(super) fn replay<M: StateMachine>(
    machine: M,
    dir: &Path,
    (snapshot, log): Salvaged,
    record: &mut StateRecord,
) -> Result<(Service<M>, OpNumber), BackupError> {
    let (mut service, mut applied) = match snapshot {
        // A snapshot of another state machine (`NotStore`) could decode as an empty key-value store, so
        // reject it here. Only the key-value store sets `counted`, the item count of its snapshots.
        Some((_, bytes))
            if Origin::read(&bytes[..]) == Some(Origin::NotStore) && machine.image().counted.is_some() =>
        {
            return Err(BackupError::WrongMachine { expected: machine.machine_id() });
        }
        Some((_, bytes)) => {
            Service::restore_into(machine, &bytes, CLIENT_SESSIONS_MAX).map_err(BackupError::Undecodable)?
        }
        None => (Service::of(machine, CLIENT_SESSIONS_MAX), OpNumber(0)),
    };
    let failed = |op: OpNumber, reason: String| BackupError::Replay { op: op.0, reason };
    if let Some(machine) = service.on_disk() {
        machine.open_copy(dir).map_err(|error| failed(applied.next(), error.to_string()))?;
    }
    for logged in log {
        let (time_ms, entries) =
            batch::open(&logged.payload).map_err(|error| failed(logged.first, error.to_string()))?;
        for (op, entry) in (logged.first.0..).map(OpNumber).zip(entries) {
            let entry = entry.map_err(|error| failed(op, error.to_string()))?;
            if op > applied {
                service.follows_outage = op == logged.first && batch::follows_outage(&logged.payload);
                let executed =
                    catch_app_panic(|| service.execute(op, time_ms, entry).map(drop).map_err(|halt| halt.0));
                executed.unwrap_or_else(Err).map_err(|reason| failed(op, reason))?;
                applied = op;
                if record.expected.is_some_and(|at| at.op == op && at.history != service.digest().history) {
                    record.differs_at = Some(op);
                }
            }
        }
    }
    if applied == OpNumber(0) { Err(BackupError::Empty) } else { Ok((service, applied)) }
}
