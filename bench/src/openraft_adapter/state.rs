//! A member's state machine and its last snapshot, in memory.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, StoredMembership};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Types;
use super::frames::{decode, encode};

/// The replicated service.
pub trait Machine: Clone + Default + Serialize + DeserializeOwned + Send + 'static {
    fn execute(&mut self, command: Bytes) -> io::Result<Bytes>;
}

#[derive(Clone, Default)]
pub struct State<M>(Arc<Mutex<Inner<M>>>);

#[derive(Default)]
struct Inner<M> {
    machine: M,
    applied: SnapshotMetaOf<Types>,
    snapshot: Option<SnapshotOf<Types, Bytes>>,
}

impl<M: Machine> State<M> {
    fn lock(&self) -> MutexGuard<'_, Inner<M>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Reads what this member has applied so far.
    pub fn read<T>(&self, query: impl FnOnce(&M) -> T) -> T {
        query(&self.lock().machine)
    }

    fn apply_entry(&self, entry: EntryOf<Types>) -> io::Result<Bytes> {
        let mut inner = self.lock();
        inner.applied.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Normal(command) => return inner.machine.execute(command.0),
            EntryPayload::Membership(membership) => {
                inner.applied.last_membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            EntryPayload::Blank => {}
        }
        Ok(Bytes::new())
    }
}

impl<M: Machine> RaftStateMachine<Types> for State<M> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.lock().applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let response = self.apply_entry(entry)?;
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, snapshot: Bytes) -> io::Result<()> {
        let machine = decode(&snapshot)?;
        let snapshot = Some(Snapshot { meta: meta.clone(), snapshot });
        *self.lock() = Inner { machine, applied: meta.clone(), snapshot };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        Ok(self.lock().snapshot.clone())
    }
}

impl<M: Machine> RaftSnapshotBuilder<Types> for State<M> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        let (mut inner, mut bytes) = (self.lock(), Vec::new());
        encode(&inner.machine, &mut bytes)?;
        let snapshot = Snapshot { meta: inner.applied.clone(), snapshot: bytes.into() };
        Ok(inner.snapshot.insert(snapshot).clone())
    }
}
