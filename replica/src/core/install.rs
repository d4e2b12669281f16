//! A new log takes the place of the old one, in one step (U6).

use super::fetch::Fetched;
use super::{Action, Fatal, News, Replica, Role, StartError, Stored};
use crate::core::plant::Plant;
use crate::core::service::Service;
use crate::machine::StateMachine;
use bytes::Bytes;
use electrode::types::{OpNumber, View};

/// Snapshots in a row that may be useless: bytes may be bent on their way, those of a faulty donor always are.
const SNAPSHOT_TRIES: u32 = 3;

/// A snapshot could not be used.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// It is to be fetched again.
    Again,
    /// It was not the first one: the replica stopped.
    Stopped,
}

impl<M: StateMachine> Replica<M> {
    /// Keeps the log up to `fetched.keep` (all of it is in the new log too), puts what was fetched behind it,
    /// and enters normal operation in `view` as far as storage is concerned: the log is on disk before
    /// `last_normal_view` says so (D3, P6). Returns false if it could not be used.
    pub(super) fn install(&mut self, fetched: Fetched, view: View) -> bool {
        let Fetched { keep, snapshot, entries } = fetched;
        assert!(keep >= self.commit, "committed ops must never be truncated");
        if let Some((op, bytes)) = &snapshot {
            match self.take_fetched(*op, bytes) {
                Ok(()) => {}
                Err(Refused::Again) => {
                    match &mut self.role {
                        Role::ViewChange(change) => change.start = None,
                        Role::Recovering(recovery) => recovery.begin(self.now, &self.config),
                        _ => {}
                    }
                    return false;
                }
                Err(Refused::Stopped) => return false,
            }
        } else {
            let mut new = entries.iter().map(|entry| &entry.payload);
            if let Some(lost) =
                self.log.entries_from(keep.next()).find(|old| new.next() != Some(&old.payload))
            {
                self.outbox.push(Action::Say(News::GivesUp { first: lost.first }));
            }
            self.log.truncate_suffix(keep);
        }
        for entry in &entries {
            if let Err(error) = self.log.append(entry.clone()) {
                self.stop(error.into());
                return false;
            }
        }
        // D3: the view was saved when it was left for. Without a log `last_normal_view` may lag: the next life recovers before it
        // votes, and owes its leader a new vow from then on (L12).
        let is_saved = !self.config.durable && matches!(self.role, Role::ViewChange(_)) && view == self.view;
        self.go_to(view);
        if self.planted(Plant::P6) {
            self.last_normal_view = view;
            self.save_state();
        }
        self.outbox.push(Action::InstallLog { view, keep, snapshot, entries });
        if self.config.durable {
            self.durable = self.log.last_op();
            self.stored = Stored::of(self.log.payload_bytes());
        }
        self.last_normal_view = view;
        if !is_saved {
            self.save_state();
        }
        true
    }

    /// The one way in for a state, be it from the own disk or from a member: its snapshot takes the place of all up to `op`, and of
    /// the log.
    pub(super) fn take_state(&mut self, op: OpNumber, bytes: &Bytes) -> Result<(), StartError> {
        let (service, restored) =
            Service::restore_into(self.machines.make(), bytes, self.config.client_sessions_max)?;
        if restored != op {
            return Err(StartError::Misnamed(restored));
        }
        self.service = service;
        self.note_electorate();
        self.note_places();
        self.diverged = None;
        (self.applied, self.commit) = (op, self.commit.max(op));
        self.log.reset(op);
        Ok(())
    }

    /// The same for one from a member, which may be asked for again.
    pub(super) fn take_fetched(&mut self, op: OpNumber, bytes: &Bytes) -> Result<(), Refused> {
        let reason = match (op > self.applied).then(|| self.take_state(op, bytes)) {
            Some(Ok(())) => {
                self.bad_snapshots = 0;
                return Ok(());
            }
            Some(Err(StartError::Snapshot(error))) => error.to_string(),
            Some(Err(_)) => format!("it does not end at the declared op {op}"),
            None => format!("it ends at op {op}, which is already applied"),
        };
        self.counters.snapshots_refused += 1;
        self.bad_snapshots += 1;
        if self.bad_snapshots < SNAPSHOT_TRIES {
            return Err(Refused::Again);
        }
        self.stop(Fatal::Snapshot { reason });
        Err(Refused::Stopped)
    }

    /// D3: the driver goes on only when this is on disk.
    pub(super) fn save_state(&mut self) {
        let (view, last_normal_view) = (self.view, self.last_normal_view);
        self.outbox.push(Action::SaveState { view, last_normal_view });
    }
}
