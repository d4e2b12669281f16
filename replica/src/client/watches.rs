//! The watchers of one node or client, and the session that polls a member for them (L22). It is sans-IO.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::session::{Group, RequestError, Session, Step};
use super::{Reason, WriteError};
use crate::util::lock;
use crate::wire::message::{Packet, fragment_bytes_max};
use crate::wire::watch::{
    self, Delivery, Edit, Event, History, Outcome, Poll, QUERY_BYTES_MAX, RESPONSE_BYTES_MAX, WATCHERS_MAX,
};

/// Where a watcher continues. It outlives the watcher's registrations.
#[derive(Debug)]
pub(crate) struct Cursor {
    query: Vec<u8>,
    /// The history that the watcher follows, once a member has taken it on.
    history: Option<History>,
    /// The op of the latest state that it has seen.
    op: u64,
}

impl Cursor {
    pub(super) fn new(query: Vec<u8>) -> Self {
        Self { query, history: None, op: 0 }
    }

    /// Records that a member has taken the watcher on. Returns false, now and later, if its state does not follow the last one.
    fn resume(&mut self, Delivery { history, applied, .. }: Delivery) -> bool {
        let own = self.history.get_or_insert(history);
        if own.cluster_id == 0 {
            own.cluster_id = history.cluster_id;
        }
        let is_same_cluster = [0, own.cluster_id].contains(&history.cluster_id);
        let follows = is_same_cluster && own.timeline_id == history.timeline_id && self.op <= applied;
        self.op = if follows { applied } else { u64::MAX };
        follows
    }
}

/// An encoded response, or the reason why a registration has ended.
pub(crate) type Received = Result<Vec<u8>, Reason>;

/// A watcher that waits for responses. Dropping this makes the watcher register again once it has taken those that it has.
#[derive(Debug)]
pub(crate) struct Registration {
    pub cursor: Arc<Mutex<Cursor>>,
    pub sender: mpsc::Sender<Received>,
}

impl Registration {
    fn fail(self, reason: Reason) {
        // If the buffer is full, the next registration meets the same cause, unless that has ended.
        _ = self.sender.try_send(Err(reason));
    }
}

#[derive(Debug)]
pub(super) struct Watches {
    /// A channel stays at its member, so this group sends reads nowhere else first.
    pub group: Group,
    pub session: Session,
    registered: BTreeMap<u64, Registration>,
    channel: Poll,
    /// The watchers that the member has to add or, if they are not registered, to remove.
    edits: VecDeque<u64>,
    /// How many of those the poll in flight carries.
    sent_edits: usize,
}

impl Watches {
    /// `target` is the presumed leader, and `local` the member in this process.
    pub(super) fn new(group: &Group, target: usize, local: Option<usize>) -> Self {
        let mut session = Session::new(group.reads_at().unwrap_or(target)).with_discovery();
        session.configure(Duration::ZERO, 0, local);
        let (registered, channel, edits) = Default::default();
        Self { group: group.clone().reading_at(None), session, registered, channel, edits, sent_edits: 0 }
    }

    /// Adds a watcher, or removes it.
    pub(super) fn set(&mut self, id: u64, registration: Option<Registration>) {
        let was_registered = self.registered.remove(&id).is_some();
        if was_registered || registration.is_some() {
            self.registered.extend(registration.map(|registration| (id, registration)));
            self.edits.push_back(id);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.session.is_busy().then(|| self.session.resend_at())
    }

    /// Sends new edits, and fires the timers that are due. Returns whether the session has packets to send.
    pub(super) fn on_time(&mut self, now: Instant) -> bool {
        // A poll without edits may wait for long, and the member repeats any batch that it has sent in response.
        if self.sent_edits == 0 && !self.edits.is_empty() {
            return self.poll(now);
        }
        let Some(due_at) = self.deadline().filter(|at| now >= *at) else { return false };
        if now >= due_at + self.group.timeout() / 2 {
            // This process has stood still, so the group has had no chance to respond.
            return self.poll(now);
        }
        let step = self.session.on_time(&self.group, now);
        self.on_step(step)
    }

    /// Handles a packet for the session. Returns whether that has packets to send.
    pub(super) fn on_packet(&mut self, packet: &Packet<'_>, now: Instant) -> bool {
        match self.session.on_packet(&self.group, packet, now) {
            Step::Done => {
                let result = self.session.take_result(packet);
                match watch::parse(&result) {
                    Some((delivery, events)) => self.on_delivery(delivery, &events),
                    None if result.is_empty() => {}
                    None => self.fail_all(&Reason::WatchUnsupported),
                }
                self.poll(now)
            }
            step => self.on_step(step),
        }
    }

    fn on_step(&mut self, step: Step) -> bool {
        match step {
            Step::Failed(RequestError::Refused) => self.fail_all(&Reason::WatchUnsupported),
            Step::Failed(error) => self.fail_all(WriteError::from(error).reason()),
            _ => return step == Step::Send,
        }
        false
    }

    fn fail_all(&mut self, reason: &Reason) {
        std::mem::take(&mut self.registered).into_values().for_each(|watcher| watcher.fail(reason.clone()));
        (self.channel, self.edits, self.sent_edits) = Default::default();
    }

    /// Starts the next poll, if there is a need for one. Its edits fit one datagram, which a follower can take too.
    fn poll(&mut self, now: Instant) -> bool {
        if self.registered.is_empty() && self.channel.token == 0 {
            (self.edits, self.sent_edits) = Default::default();
            return false;
        }
        let (mut poll, bytes_max) =
            (watch::begin(self.channel), fragment_bytes_max(self.group.payload_bytes(true)));
        self.sent_edits = 0;
        for &watcher in &self.edits {
            let (end, cursor) =
                (poll.len(), self.registered.get(&watcher).map(|watcher| lock(&watcher.cursor)));
            watch::push(&mut poll, Edit { watcher, query: cursor.as_ref().map(|cursor| &cursor.query[..]) });
            if self.sent_edits > 0 && poll.len() > bytes_max {
                poll.truncate(end);
                break;
            }
            self.sent_edits += 1;
        }
        if let Err(error) = self.group.check(&poll) {
            let id = self.edits.pop_front().expect("only a query can be too long");
            self.fail(id, Reason::TooLong { bytes: error.bytes, max: error.max });
            return self.poll(now);
        }
        self.session.begin_poll(&self.group, poll.into(), now);
        true
    }

    fn fail(&mut self, id: u64, reason: Reason) {
        self.registered.remove(&id).into_iter().for_each(|watcher| watcher.fail(reason.clone()));
    }

    fn on_delivery(&mut self, delivery: Delivery, events: &[Event<'_>]) {
        for id in Vec::from_iter(self.edits.drain(..std::mem::take(&mut self.sent_edits))) {
            if self.registered.get(&id).is_some_and(|watcher| !lock(&watcher.cursor).resume(delivery)) {
                self.fail(id, Reason::StartOver);
                self.edits.push_back(id);
            }
        }
        events.iter().for_each(|event| self.on_event(*event, delivery));
        if usize::from(delivery.member) < self.group.members().len() {
            self.session.set_target(delivery.member.into());
        }
        self.channel = Poll { token: delivery.token, batches: delivery.batches };
        if delivery.token == 0 {
            self.edits = self.registered.keys().copied().collect();
        }
    }

    fn on_event(&mut self, Event { watcher: id, outcome }: Event<'_>, delivery: Delivery) {
        let reason = match outcome {
            Outcome::Ready { response, next } => {
                // The cursor moves only with a response that the watcher will receive.
                let is_delivered = self.registered.get(&id).is_some_and(|watcher| {
                    let Ok(permit) = watcher.sender.try_reserve() else { return false };
                    let mut cursor = lock(&watcher.cursor);
                    next.clone_into(&mut cursor.query);
                    cursor.op = delivery.applied;
                    drop(cursor);
                    permit.send(Ok(response.to_vec()));
                    true
                });
                if !is_delivered {
                    self.registered.remove(&id);
                    self.edits.push_back(id);
                }
                return;
            }
            Outcome::Refused => Reason::WatchRefused,
            Outcome::Failed { cause } => Reason::ReadFailed(cause.into()),
            Outcome::ResponseTooLong { bytes } => Reason::ReadTooLong { bytes, max: RESPONSE_BYTES_MAX },
            Outcome::QueryTooLong { bytes } => Reason::TooLong { bytes, max: QUERY_BYTES_MAX },
            Outcome::TooManyWatchers => Reason::TooManyWatchers { max: WATCHERS_MAX },
        };
        self.fail(id, reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_resumes_only_in_a_later_state_of_its_history() {
        let at = |(cluster_id, timeline_id, applied)| Delivery {
            member: 0,
            token: 1,
            batches: 0,
            history: History { cluster_id, timeline_id },
            applied,
        };
        // A member that was replaced can lead before it has learnt the cluster ID.
        for (last, follows) in
            [((7, 1, 5), true), ((0, 1, 6), true), ((8, 1, 6), false), ((7, 2, 6), false), ((7, 1, 4), false)]
        {
            let mut cursor = Cursor::new(Vec::new());
            assert_eq!([(0, 1, 3), (7, 1, 4), (0, 1, 5)].map(|state| cursor.resume(at(state))), [true; 3]);
            assert_eq!([last, (7, 1, 9)].map(|state| cursor.resume(at(state))), [follows; 2], "{last:?}");
        }
    }
}
