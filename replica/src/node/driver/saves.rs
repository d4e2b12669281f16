//! Orders the replica's saves, and holds back what depends on them (D3, D33).
//!
//! Most saves hold up all later actions, and the replica gets no input until they end. The driver meanwhile tells the peers
//! that it waits for its disk, and responds to status requests. A save of a member that serves holds up only what concerns one peer.

use std::collections::VecDeque;
use std::time::Duration;

use electrode::GateState;
use electrode::types::ReplicaSet;

use super::{Driver, DriverError, POLL_BUDGET, send_to};
use crate::core::Action;
use crate::storage::{Request, Save, StorageError};
use crate::wire::codec;
use crate::wire::peer::PeerMessage;

/// Further messages are dropped instead of held, which is as safe as losing them.
const HELD_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Saves {
    /// The first one is running, unless it waits for `retry_at`.
    queue: VecDeque<Save>,
    retry_at: Option<u64>,
    has_warned: bool,
    /// Since when the queue holds up all actions.
    blocked_since: Option<u64>,
    /// When the peers were last told of that.
    reported_at: u64,
    /// The members for which the next save holds up actions, if it does not hold up all.
    pub next_concerns: Option<ReplicaSet>,
    concerned: ReplicaSet,
    held: VecDeque<Action>,
}

impl Saves {
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_since.is_some()
    }

    pub(super) fn is_running(&self) -> bool {
        !self.queue.is_empty() && self.retry_at.is_none()
    }

    /// Returns the action, unless it has to wait for the queued saves.
    pub(super) fn pass(&mut self, action: Action) -> Option<Action> {
        match action {
            Action::Send { to, .. } if self.concerned.contains(to) && self.held.len() >= HELD_MAX => {}
            Action::Send { to: peer, .. } | Action::ExpectIncarnation { peer, .. }
                if self.concerned.contains(peer) =>
            {
                self.held.push_back(action);
            }
            Action::Freeze => {
                // A message must leave in the view in which it was created.
                self.held.retain(|held| !matches!(held, Action::Send { .. }));
                return Some(action);
            }
            _ => return Some(action),
        }
        None
    }

    /// Returns the next action whose wait is over.
    pub(super) fn release(&mut self) -> Option<Action> {
        self.held.pop_front_if(|_| self.queue.is_empty())
    }
}

impl Driver {
    /// Returns whether all of the replica's actions were executed. A save can hold them up.
    pub(crate) fn all_actions_executed(&self) -> bool {
        !self.persistence.saves.is_blocked()
    }

    /// Returns whether a save that has not failed holds up the replica's actions. Commands wait for it too.
    pub(crate) fn is_saving(&self) -> bool {
        self.persistence.saves.is_blocked() && self.persistence.saves.is_running()
    }

    pub(super) fn begin_save(&mut self, save: Save) -> Result<(), DriverError> {
        // Send the messages that are already queued, because they do not depend on this write.
        self.endpoint.flush()?;
        let (now, saves) = (self.endpoint.now_ns(), &mut self.persistence.saves);
        match saves.next_concerns.take() {
            Some(members) => saves.concerned = members.iter().fold(saves.concerned, ReplicaSet::with),
            None => (saves.blocked_since, saves.reported_at) = (Some(now), now),
        }
        saves.queue.push_back(save);
        if saves.queue.len() == 1 {
            self.submit_save()?;
        }
        self.poll_completions(now)
    }

    fn submit_save(&mut self) -> Result<(), StorageError> {
        let save = self.persistence.saves.queue.front().cloned();
        save.map_or(Ok(()), |save| self.persistence.storage.submit(Request::Save(save)))
    }

    /// Repeats a failed save as long as the storage is unharmed (D5). That is so if a file did not fit, and always
    /// in `memory` mode, where the group may need this replica's state.
    pub(super) fn on_saved(&mut self, now: u64, result: Result<(), StorageError>) -> Result<(), DriverError> {
        let Self { persistence, replica, events, .. } = self;
        let saves = &mut persistence.saves;
        if let Err(StorageError::Io { what, path, source }) = result {
            if !std::mem::replace(&mut saves.has_warned, true) {
                events.warn(&format!(
                    "{what} {}: {source}. This replica keeps its state and waits until the write succeeds",
                    path.display()
                ));
            }
            saves.blocked_since.get_or_insert(now);
            saves.retry_at = Some(now + replica.config().save_again_ns);
            return Ok(());
        }
        result?;
        saves.has_warned = false;
        if let Some(Save::Meta(meta)) = saves.queue.pop_front() {
            persistence.stored_timeline = meta.timeline.id;
        }
        if saves.queue.is_empty() {
            saves.concerned = ReplicaSet::EMPTY;
            saves
                .blocked_since
                .take()
                .into_iter()
                .for_each(|since| replica.on_saved(now, now.saturating_sub(since)));
        }
        Ok(self.submit_save()?)
    }

    /// Runs the part of a step that a member takes while a save holds up its actions.
    pub(super) fn poll_saves(&mut self) -> Result<(), DriverError> {
        let now = self.begin_step();
        if self.persistence.saves.retry_at.take_if(|at| now >= *at).is_some() {
            self.submit_save()?;
        }
        self.poll_storage(now)?;
        self.execute_actions()?;
        // This may be the reason for the save.
        self.replica.take_failure().into_iter().for_each(|failure| self.events.warn(&failure));
        let (saves, config) = (&mut self.persistence.saves, self.replica.config());
        let Some(since) = saves.blocked_since else { return Ok(()) };
        let is_long = now >= since + config.leader_timeout_ns;
        if now >= saves.reported_at + config.heartbeat_ns && !saves.has_warned {
            saves.reported_at = now;
            for peer in self.replica.syncing_targets().iter() {
                send_to(&mut self.endpoint, &mut self.events, peer, &codec::encode(&PeerMessage::Syncing))?;
            }
        }
        if is_long {
            // Only messages arrive while the gate is frozen. Their senders repeat them, so they need not be kept any longer.
            if self.endpoint.gate().state() == GateState::Frozen {
                self.endpoint.elec_poll_message(POLL_BUDGET, &mut |event| {
                    self.inbox.discard(&mut self.replica, now, &event)
                })?;
            }
            self.serve_status_requests()?;
            self.serve_monitor()?;
        }
        Ok(self.endpoint.flush()?)
    }

    /// Returns how long to sleep while a save holds up the actions. Its end wakes the driver earlier.
    pub(super) fn save_poll_interval(&self) -> Duration {
        let retry_ns = self.persistence.saves.retry_at.map(|at| at.saturating_sub(self.timer.start_ns));
        Duration::from_nanos(retry_ns.unwrap_or(self.replica.config().heartbeat_ns / 2))
    }
}
