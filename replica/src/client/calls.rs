//! A pool of sessions that runs concurrent calls. It is sans-IO: a node feeds it from its driver, and a client from its socket.
//!
//! A session has one request in flight, so each call occupies one session, which is reused afterwards. An
//! ordered write carries the session ID and request number of the previous write, if that write is still in flight (W1).

mod cluster;
mod stop;
mod sync;
mod watches;

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use electrode::internal::abi::HEADER_BYTES;

use self::cluster::ClusterChanges;
use super::packets::Packets;
use super::requests::check_response;
use super::session::{CommandTooLong, Group, LocalMessage, RequestError, Session, Step};
use super::submission::{Mode, Outcome, Request, complete_all};
use super::sync::UnsyncedWrites;
use super::waiting::WaitQueue;
use super::watches::Watches;
use super::{Reason, WriteError};
use crate::util::lock;
use crate::wire::message::{AppliedAt, ClientReply, Conditions, Packet, ReplyStatus, TAG_FRAGMENT_ACK};
use crate::wire::stamp;
use crate::wire::sync::{SyncRequest, TimelineTag};

const QUEUED_TOO_LONG: &str = "it was queued behind other requests and never sent";

/// One session, and the call that it serves.
#[derive(Debug)]
struct Slot {
    session: Session,
    /// The key in `by_session`. It can be outdated, because a session changes its ID when a request fails.
    id: u64,
    call: Option<Request>,
    /// The writer's sync requests, which start when this write has completed.
    syncs: Vec<Request>,
    /// For a sync request, the number of writes that it covers.
    writes: u64,
    /// Why the leader has refused the call, if its reply says so. A write keeps this until its refusal is final (W3).
    refusal: Option<Reason>,
    /// The slots of the same writer's previous and next write, while those are in flight.
    predecessor: Option<usize>,
    successor: Option<usize>,
}

/// The calls that are in flight or queued.
#[derive(Debug)]
pub(crate) struct Calls {
    group: Group,
    slots: Vec<Slot>,
    free: Vec<usize>,
    requests_max: usize,
    waiting: WaitQueue,
    by_session: HashMap<u64, usize, ahash::RandomState>,
    /// The member to which new requests go first.
    target: usize,
    /// The member in this process.
    pub in_process: Option<usize>,
    /// The earliest timer of any session.
    next_timer: Option<Instant>,
    /// Payloads to send, tagged with the recipient's index.
    outgoing: Packets,
    /// Messages for the member in this process.
    local_messages: Vec<LocalMessage>,
    /// Completed calls whose callers have not been woken yet.
    completed: Vec<(Request, Outcome)>,
    unsynced: UnsyncedWrites,
    /// The timeline of the last completed write.
    write_timeline: TimelineTag,
    /// The timeline of the member in this process.
    pub local_timeline: TimelineTag,
    /// Sync requests whose earlier writes have just completed.
    ready_syncs: VecDeque<Request>,
    /// Set when a call is still waiting after its first retry, or times out.
    pub has_stalled: bool,
    cluster_changes: ClusterChanges,
    /// The cluster that has acknowledged the recent writes, or 0 if it is unknown.
    pub cluster_id: u64,
    pub has_written: bool,
    /// Set if a write may still be asking for its number (W6).
    has_asked: bool,
    /// It exists from the first watcher on.
    watches: Option<Box<Watches>>,
}

impl Calls {
    pub(crate) fn new(group: Group, target: usize, requests_max: usize) -> Self {
        Self {
            group,
            slots: Vec::new(),
            free: Vec::new(),
            requests_max: requests_max.max(1),
            waiting: WaitQueue::default(),
            by_session: HashMap::default(),
            target,
            in_process: None,
            next_timer: None,
            outgoing: Packets::default(),
            local_messages: Vec::new(),
            completed: Vec::new(),
            unsynced: UnsyncedWrites::default(),
            write_timeline: TimelineTag::default(),
            local_timeline: TimelineTag::default(),
            ready_syncs: VecDeque::new(),
            has_stalled: false,
            cluster_changes: ClusterChanges::default(),
            cluster_id: 0,
            has_written: false,
            has_asked: false,
            watches: None,
        }
    }

    /// Returns when to call [`Self::on_time`].
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if let Some(sync) = self.ready_syncs.front() {
            return sync.queued_at;
        }
        let start_at = |since| if self.has_room() { since } else { since + self.queue_timeout() };
        let poll_at = self.watches.as_ref().and_then(|watches| watches.deadline());
        [self.waiting.oldest_queued_at().map(start_at), self.next_timer, poll_at].into_iter().flatten().min()
    }

    fn has_room(&self) -> bool {
        self.slots.len() - self.free.len() < self.requests_max
    }

    /// Returns how long a call may stay queued. This is less than the timeout, because a write sent just
    /// before its deadline would fail with an unknown outcome.
    fn queue_timeout(&self) -> Duration {
        self.group.timeout() - self.group.retry().min(self.group.timeout() / 4)
    }

    /// Starts a call, or queues it behind earlier ones.
    pub(crate) fn submit(&mut self, call: Request, now: Instant) {
        if matches!(call.mode, Mode::Watch(..))
            || self.has_room() && self.waiting.oldest_queued_at().is_none()
        {
            self.start(call, now)
        } else {
            self.waiting.push(call, now)
        }
    }

    fn start_waiting(&mut self, now: Instant, may_send: bool) {
        while let Some(since) = self.waiting.oldest_queued_at()
            && (may_send && self.has_room() || now >= since + self.queue_timeout())
            && let Some(call) = self.waiting.pop()
        {
            self.start(call, now);
        }
    }

    fn start(&mut self, mut call: Request, now: Instant) {
        match call.mode {
            _ if call.is_abandoned() => {}
            Mode::Placeholder => {}
            Mode::ResetSync => self.unsynced.reset(),
            Mode::Watch(id, ref mut registration) => self.set_watcher(id, registration.take()),
            Mode::Sync(_) => return self.submit_sync(call, now),
            _ => return self.start_session(call, now),
        }
        self.completed.push((call, Ok(Vec::new())));
    }

    fn start_session(&mut self, mut call: Request, now: Instant) {
        let is_ordered = matches!(call.mode, Mode::Ordered(..));
        let queued = call.queued_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        if let Some(reason) = self.refusal(&call, queued) {
            if let Mode::Ordered(sequence, _) = &call.mode {
                lock(sequence).has_failed = true;
            }
            return self.completed.push((call, Err(WriteError::NotApplied(reason))));
        }
        self.stop_asking(now);
        let index = self.free.pop().unwrap_or_else(|| {
            let mut session = Session::new(self.target).with_discovery();
            if let Some(first) = self.slots.first() {
                session = session.with_response_times_of(&first.session);
            }
            self.slots.push(Slot {
                session,
                id: 0,
                call: None,
                syncs: Vec::new(),
                writes: 0,
                refusal: None,
                predecessor: None,
                successor: None,
            });
            self.slots.len() - 1
        });
        if let Mode::Ordered(sequence, _) = &call.mode
            && let Some(tail) = lock(sequence).tail.replace(index)
        {
            (self.slots[tail].successor, self.slots[index].predecessor) = (Some(index), Some(tail));
        }
        let slot = &mut self.slots[index];
        let own_session = match call.mode {
            Mode::OpenSession => Some(Session::new(self.target)),
            Mode::Ticket(ticket) => Some(Session::of_ticket(ticket)),
            _ => None,
        };
        if let Some(session) = own_session {
            slot.session = session.with_discovery().with_response_times_of(&slot.session);
        }
        let headroom = if is_ordered { Conditions::BYTES } else { 0 };
        slot.session.configure(queued, headroom, self.in_process);
        slot.session.set_target(self.target);
        if let Mode::Sync(sequence) = &call.mode {
            slot.writes =
                sequence.as_ref().map_or(self.unsynced.count(), |sequence| lock(sequence).unsynced.count());
            // A member's own process does not outlive its cluster.
            let is_remote = self.in_process.is_none();
            let request = if is_remote { SyncRequest::SYNCED_WITH_CLUSTER_ID } else { SyncRequest::SYNCED };
            slot.session.begin_sync(&self.group, request, now);
        } else {
            slot.session.begin_owned(&self.group, call.kind, std::mem::take(&mut call.bytes).into(), now);
        }
        (slot.call, slot.refusal) = (Some(call), None);
        self.has_asked |= slot.session.is_asking();
        self.send(index);
    }

    /// Resends the writes that ask for their numbers, as soon as one answer is known. All get their new session IDs
    /// before any is sent, because an ordered write names that of its predecessor.
    fn stop_asking(&mut self, now: Instant) {
        if self.has_asked && self.group.first_request.get().is_some() {
            self.has_asked = false;
            let is_asking = |slot: &Slot| slot.call.is_some() && slot.session.is_asking();
            let asking: Vec<_> =
                (0..self.slots.len()).filter(|index| is_asking(&self.slots[*index])).collect();
            for &index in &asking {
                self.slots[index].session.stop_asking(&self.group, now);
            }
            asking.into_iter().for_each(|index| self.send(index));
        }
    }

    /// Returns the reason why a call must not be sent, if any.
    fn refusal(&self, call: &Request, queued: Duration) -> Option<Reason> {
        if let Err(CommandTooLong { bytes, max }) = self.group.check(&call.bytes) {
            return Some(Reason::TooLong { bytes, max });
        }
        if matches!(&call.mode, Mode::Ordered(sequence, _) if lock(sequence).has_failed) {
            return Some(Reason::EarlierWriteFailed);
        }
        if matches!(&call.mode, Mode::Ordered(sequence, _) if !self.cluster_changes.admits(&mut lock(sequence)))
        {
            return Some(Reason::OtherCluster);
        }
        (call.queued_at.is_some() && queued >= self.queue_timeout())
            .then_some(Reason::NotServed(QUEUED_TOO_LONG))
    }

    fn conditions(&self, slot: &Slot) -> Option<Conditions> {
        let Mode::Ordered(_, view) = slot.call.as_ref()?.mode else { return None };
        let predecessor = slot.predecessor.map(|index| &self.slots[index].session);
        Some(Conditions { view, after: predecessor.map(|session| (session.id(), session.request())) })
    }

    /// Queues the packets of a slot's session.
    fn send(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if slot.id != slot.session.id() {
            let old = std::mem::replace(&mut slot.id, slot.session.id());
            self.unmap_session(old, index);
            self.by_session.insert(self.slots[index].id, index);
        }
        let slot = &self.slots[index];
        let conditions = self.conditions(slot);
        queue_packets(&slot.session, &self.group, conditions, &mut self.outgoing, &mut self.local_messages);
        let at = slot.session.resend_at();
        self.schedule_timer(at);
    }

    /// Unmaps a slot's previous session ID, unless a reused ticket has mapped it to another slot since.
    fn unmap_session(&mut self, session: u64, index: usize) {
        if self.by_session.get(&session) == Some(&index) {
            self.by_session.remove(&session);
        }
    }

    fn schedule_timer(&mut self, at: Instant) {
        self.next_timer = Some(self.next_timer.map_or(at, |next_timer| next_timer.min(at)));
    }

    /// Handles a response. Returns whether it was for one of these sessions.
    pub(crate) fn on_packet(&mut self, packet: &Packet<'_>, now: Instant) -> bool {
        let session = match packet {
            Packet::Reply(reply) => reply.client,
            Packet::Fragment(fragment) => fragment.client,
            _ => return false,
        };
        let Some(&index) = self.by_session.get(&session) else {
            return self.on_watch_packet(session, packet, now);
        };
        let Slot { session, call, refusal, .. } = &mut self.slots[index];
        if let (Packet::Reply(reply), Some(call)) = (packet, call)
            && reply.request == session.request()
        {
            match (&call.mode, reply.status) {
                (Mode::Ordered(sequence, _), ReplyStatus::Ok | ReplyStatus::Large)
                    if let AppliedAt::Op(op) = reply.applied_at(true) =>
                {
                    let last_op = &mut lock(sequence).last_op;
                    *last_op = op.0.max(*last_op);
                    if let Some(first) =
                        stamp::first_after(*last_op).filter(|_| stamp::time_of(reply.request) > 0)
                    {
                        self.group.first_request.advance(first);
                    }
                }
                // Unlike other rejections, this one also holds for all retransmissions of the write.
                (Mode::Ordered(..), ReplyStatus::BadRequest) if reply.result == ClientReply::FENCED => {
                    self.finish(index, Err(WriteError::NotApplied(Reason::Fenced)));
                    return true;
                }
                (_, ReplyStatus::BadRequest) => {
                    if let Some(cause) = reply.result.strip_prefix(ClientReply::READ_FAILED) {
                        *refusal = Some(Reason::ReadFailed(String::from_utf8_lossy(cause).into()));
                    } else if let Some(members) = reply.result.strip_prefix(ClientReply::NOT_UPGRADED) {
                        *refusal = Some(Reason::NotUpgraded { members: members.to_vec() });
                    }
                }
                _ => {}
            }
        }
        match session.on_packet(&self.group, packet, now) {
            Step::Send => {
                self.stop_asking(now);
                self.send(index);
            }
            Step::Wait(at) => self.schedule_timer(at),
            Step::Done => {
                self.target = session.target();
                let result = session.take_result(packet);
                let (result, changes) = (check_response(&result).map(|()| result), self.cluster_changes);
                self.finish(index, result.map_err(WriteError::Applied));
                if self.cluster_changes != changes {
                    // A sync has found another cluster.
                    self.end_sessions();
                }
            }
            Step::Failed(error) => {
                let reason = refusal
                    .take()
                    .filter(|_| matches!(error, RequestError::Refused | RequestError::NotUpgraded));
                self.finish(index, Err(reason.map_or(error.into(), WriteError::NotApplied)))
            }
        }
        self.start_ready_syncs(now);
        true
    }

    /// Starts queued calls and fires the timers that are due.
    pub(crate) fn on_time(&mut self, now: Instant) {
        self.start_ready_syncs(now);
        self.start_waiting(now, true);
        self.step_watches(|watches| watches.on_time(now));
        if self.next_timer.is_none_or(|at| now < at) {
            return;
        }
        self.next_timer = None;
        for index in 0..self.slots.len() {
            if self.slots[index].call.is_some() {
                let session = &mut self.slots[index].session;
                self.has_stalled |= now >= session.started() + 2 * self.group.retry();
                match session.on_time(&self.group, now) {
                    Step::Send => self.send(index),
                    Step::Wait(at) => self.schedule_timer(at),
                    Step::Failed(error) => self.time_out(index, error),
                    Step::Done => unreachable!("only a response completes a request"),
                }
            }
        }
    }

    /// Queues the `new` calls without starting any, and fails those that have waited too long for a response from the group.
    pub(crate) fn hold(&mut self, new: impl IntoIterator<Item = Request>, now: Instant) {
        new.into_iter().for_each(|call| self.waiting.push(call, now));
        while self.queue_deadline().is_some_and(|at| now >= at)
            && let Some(call) = self.waiting.pop()
        {
            if let Mode::Ordered(sequence, _) = &call.mode {
                lock(sequence).has_failed = true;
            }
            self.completed.push((call, Err(WriteError::NotApplied(Reason::NotServed("no response")))));
        }
    }

    /// Returns when the oldest queued call times out.
    pub(crate) fn queue_deadline(&self) -> Option<Instant> {
        self.waiting.oldest_queued_at().map(|since| since + self.queue_timeout())
    }

    /// Queues the `new` calls and fails all calls that have timed out, without sending anything.
    pub(crate) fn expire(&mut self, new: impl IntoIterator<Item = Request>, now: Instant) {
        new.into_iter().for_each(|call| self.waiting.push(call, now));
        self.start_waiting(now, false);
        // These calls have no effect, so their sessions may start. They then time out like all others.
        self.start_ready_syncs(now);
        self.step_watches(|watches| watches.on_time(now));
        for index in 0..self.slots.len() {
            let Slot { session, call, .. } = &mut self.slots[index];
            if call.is_some()
                && now >= session.deadline(&self.group)
                && let Step::Failed(error) = session.on_time(&self.group, now)
            {
                self.time_out(index, error);
            }
        }
    }

    fn time_out(&mut self, index: usize, error: RequestError) {
        self.has_stalled = true;
        let error = match (error, self.slots[index].session.refusal()) {
            (RequestError::Unknown { .. }, Some(reason)) => WriteError::Unknown(Reason::NotServed(reason)),
            (error, _) => error.into(),
        };
        self.finish(index, Err(error));
    }

    /// Resends all calls in flight to a new leader.
    pub(crate) fn on_new_leader(&mut self, leader: usize, now: Instant) {
        self.target = leader;
        for index in 0..self.slots.len() {
            let Slot { session, call, .. } = &mut self.slots[index];
            if call.is_some() && session.redirect(&self.group, leader, now) {
                self.send(index);
            }
        }
    }

    /// Ends a call. If it failed, so do the writes that are ordered after it.
    fn finish(&mut self, index: usize, result: Outcome) {
        let is_not_applied = matches!(result, Err(WriteError::NotApplied(_)));
        let mut next = self.release(index, result);
        while let Some(index) = next {
            let error = if is_not_applied { WriteError::NotApplied } else { WriteError::Unknown };
            next = self.release(index, Err(error(Reason::EarlierWriteFailed)));
        }
    }

    /// Frees a slot and completes its call. Returns the successor of a write that may not have been applied.
    fn release(&mut self, index: usize, mut result: Outcome) -> Option<usize> {
        let slot = &mut self.slots[index];
        let call = slot.call.take()?;
        let applied_in = slot.session.applied_in().map(|tag| self.cluster_changes.qualify(tag));
        if let Some(timeline) = applied_in {
            self.unsynced.on_write(timeline);
            (self.write_timeline, self.has_written) = (timeline, true);
            result = result.map_err(|error| WriteError::Applied(error.into_reason()));
        }
        let has_failed = result.is_err() && applied_in.is_none();
        let (predecessor, successor) = (slot.predecessor.take(), slot.successor.take());
        let ends_session = match &call.mode {
            Mode::Independent | Mode::Placeholder | Mode::ResetSync | Mode::Watch(..) => false,
            Mode::Sync(sequence) => {
                let writes = slot.writes;
                let timeline = self.synced_timeline(result);
                let mut sequence = sequence.as_deref().map(lock);
                let unsynced =
                    sequence.as_mut().map_or(&mut self.unsynced, |sequence| &mut sequence.unsynced);
                let synced = timeline.and_then(|timeline| unsynced.on_synced(writes, timeline));
                result = synced.map(|()| Vec::new()).map_err(WriteError::Unknown);
                false
            }
            // The session belongs to the ticket's holder.
            Mode::OpenSession => {
                let ticket = rmp_serde::to_vec(&slot.session.next_ticket()).expect("a ticket is two numbers");
                result = result.map(|_| ticket);
                true
            }
            Mode::Ticket(_) => true,
            Mode::Ordered(sequence, _) => {
                let mut sequence = lock(sequence);
                sequence.tail.take_if(|tail| *tail == index);
                sequence.has_failed |= has_failed;
                applied_in.into_iter().for_each(|timeline| sequence.unsynced.on_write(timeline));
                for sync in slot.syncs.drain(..) {
                    match has_failed {
                        true => {
                            self.completed.push((sync, Err(WriteError::Unknown(Reason::EarlierWriteFailed))))
                        }
                        false => self.ready_syncs.push_back(sync),
                    }
                }
                // If the session were reused, the leader would take its next write as proof that this write
                // succeeded, and would admit the successor.
                result.is_err()
            }
        };
        if ends_session {
            let slot = &mut self.slots[index];
            slot.session = Session::new(self.target).with_discovery().with_response_times_of(&slot.session);
            let old = std::mem::take(&mut slot.id);
            self.unmap_session(old, index);
        }
        predecessor.into_iter().for_each(|other| self.slots[other].successor = None);
        successor.into_iter().for_each(|other| self.slots[other].predecessor = None);
        self.free.push(index);
        self.completed.push((call, result));
        successor.filter(|_| has_failed)
    }

    /// Takes the payloads to send. Return the buffer with [`Self::recycle`].
    pub(crate) fn take_outgoing(&mut self) -> Option<Packets> {
        (!self.outgoing.is_empty()).then(|| std::mem::take(&mut self.outgoing))
    }

    /// Takes the messages for the member in this process.
    pub(crate) fn swap_local_messages(&mut self, empty: &mut Vec<LocalMessage>) {
        std::mem::swap(&mut self.local_messages, empty);
    }

    /// Takes back a buffer for reuse.
    pub(crate) fn recycle(&mut self, mut buffer: Packets) {
        buffer.clear();
        if self.outgoing.is_empty() {
            self.outgoing = buffer;
        }
    }

    /// Wakes the callers of completed calls.
    pub(crate) fn wake_callers(&mut self) {
        complete_all(&mut self.completed);
    }

    /// Takes the completed calls, so that their callers can be woken after `self` is unlocked.
    pub(crate) fn swap_completed(&mut self, empty: &mut Vec<(Request, Outcome)>) {
        std::mem::swap(&mut self.completed, empty);
    }
}

/// Queues what a session has to send, for the network or for the member in this process.
fn queue_packets(
    session: &Session,
    group: &Group,
    conditions: Option<Conditions>,
    outgoing: &mut Packets,
    local_messages: &mut Vec<LocalMessage>,
) {
    if let Some(message) = session.local_message(group, conditions) {
        return local_messages.push(message);
    }
    for payload in session.packets().map(|packet| &packet[HEADER_BYTES..]) {
        outgoing.push_with(session.target(), |out| {
            if let Some(conditions) = conditions.filter(|_| payload[0] != TAG_FRAGMENT_ACK) {
                conditions.encode(out);
            }
            out.extend_from_slice(payload);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::client::Ticket;
    use crate::client::queue::Consumer;
    use crate::machine::RequestKind;
    use electrode::types::{ReplicaId, View};

    #[test]
    fn queueing_counts_towards_the_timeout() {
        let group = Group::new(&crate::config::Group::loopback(3).unwrap());
        for (queued, is_sent) in [(group.timeout() / 2, true), (group.timeout(), false)] {
            let (mut calls, mut consumer) = (Calls::new(group.clone(), 0, 1), Consumer::new(1).unwrap());
            let mut context = Context::from_waker(Waker::noop());
            let mut call = Box::pin(consumer.queue.clone().submit(RequestKind::Write, vec![1], None));
            assert!(call.as_mut().poll(&mut context).is_pending());
            let mut request = consumer.take().0.next().unwrap();
            let start = *request.queued_at.insert(Instant::now());
            calls.submit(request, start + queued);
            while let Some(now) = calls.deadline() {
                assert!(now <= start + group.timeout());
                calls.on_time(now);
            }
            calls.wake_callers();
            assert_eq!(calls.take_outgoing().is_some(), is_sent);
            let expected = match is_sent {
                true => WriteError::Unknown(Reason::TimedOut { waited_ms: 5000 }),
                false => WriteError::NotApplied(Reason::NotServed(QUEUED_TOO_LONG)),
            };
            assert_eq!(pollster::block_on(call), Err(expected));
        }
    }

    /// W1: reusing the session could make the leader accept a delayed successor of the refused write.
    #[test]
    fn session_of_refused_ordered_write_is_not_reused() {
        let (mut calls, now) =
            (Calls::new(Group::new(&crate::config::Group::loopback(3).unwrap()), 0, 2), Instant::now());
        let mut consumer = Consumer::new(2).unwrap();
        calls.in_process = Some(0);
        calls.group.first_request.advance(stamp::UNSTAMPED);
        let writer = crate::Writer::raw(&consumer.queue);
        let sent = [1, 2].map(|n| writer.send(vec![n]).wait().unwrap());
        consumer.take().0.for_each(|request| calls.submit(request, now));
        let (client, status, leader, view) =
            (calls.slots[0].id, ReplyStatus::BadRequest, ReplicaId(0), View(0));
        let reply = ClientReply { status, leader, view, client, request: 1, attempt: 1, result: b"" };
        calls.on_packet(&Packet::Reply(reply), now);
        calls.wake_callers();
        let errors = [Reason::Refused, Reason::EarlierWriteFailed].map(WriteError::NotApplied);
        assert_eq!(sent.map(|call| call.wait().unwrap_err()), errors);
        assert_ne!(calls.slots[0].session.id(), client);
    }

    #[test]
    fn idle_writer_does_not_continue_in_another_cluster() {
        let (mut calls, now) =
            (Calls::new(Group::new(&crate::config::Group::loopback(3).unwrap()), 0, 2), Instant::now());
        let mut consumer = Consumer::new(2).unwrap();
        let writer = crate::Writer::raw(&consumer.queue);
        for expected in [Ok(vec![]), Err(WriteError::NotApplied(Reason::OtherCluster))] {
            let sent = writer.send(vec![1]).wait().unwrap();
            consumer.take().0.for_each(|request| calls.submit(request, now));
            calls.finish(0, Ok(vec![]));
            calls.wake_callers();
            assert_eq!(sent.wait(), expected);
            calls.leave_cluster();
        }
    }

    /// The other cluster may have fewer members, and so none with the index of the watchers' member.
    #[test]
    fn watchers_leave_their_member_with_the_cluster() {
        let (mut calls, now) =
            (Calls::new(Group::new(&crate::config::Group::loopback(3).unwrap()), 2, 2), Instant::now());
        let mut consumer = Consumer::new(2).unwrap();
        consumer.queue.busy_poll.set_slice(Duration::ZERO);
        let mut watcher = crate::Watcher::raw(&consumer.queue, vec![1]);
        for member in [2, 0] {
            let next = std::pin::pin!(watcher.next());
            assert!(next.poll(&mut Context::from_waker(Waker::noop())).is_pending());
            consumer.take().0.for_each(|request| calls.submit(request, now));
            calls.on_time(now);
            assert_eq!(Vec::from_iter(calls.take_outgoing().unwrap().iter().map(|(to, _)| to)), [member]);
            calls.leave_cluster();
        }
    }

    #[test]
    fn watcher_times_out_only_if_its_process_has_kept_polling() {
        let group = Group::new(&crate::config::Group::loopback(3).unwrap());
        let (mut calls, start) = (Calls::new(group.clone(), 0, 2), Instant::now());
        let mut consumer = Consumer::new(2).unwrap();
        consumer.queue.busy_poll.set_slice(Duration::ZERO);
        let mut watcher = crate::Watcher::raw(&consumer.queue, vec![1]);
        let mut has_failed =
            || std::pin::pin!(watcher.next()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(!has_failed());
        consumer.take().0.for_each(|request| calls.submit(request, start));
        [start, start + 3 * group.timeout()].into_iter().for_each(|now| calls.on_time(now));
        assert!(!has_failed());
        while let Some(now) = calls.deadline() {
            assert!(now <= start + 4 * group.timeout());
            calls.on_time(now);
        }
        assert!(has_failed());
    }

    /// A ticket's next write may run in another slot while its previous slot is reused.
    #[test]
    fn reused_ticket_receives_response() {
        let group = Group::new(&crate::config::Group::loopback(3).unwrap());
        group.first_request.advance(stamp::UNSTAMPED);
        let (mut calls, now) = (Calls::new(group, 0, 10), Instant::now());
        let mut consumer = Consumer::new(10).unwrap();
        let ticket = Ticket { session: 7, number: 1 };
        let mut submit = |calls: &mut Calls, ticket| {
            let mut call = Box::pin(consumer.queue.clone().submit(RequestKind::Write, vec![1], ticket));
            let mut context = Context::from_waker(Waker::noop());
            assert!(call.as_mut().poll(&mut context).is_pending());
            let request = consumer.take().0.next().unwrap();
            calls.submit(request, now);
            call
        };
        let respond = |calls: &mut Calls, session, request| {
            let (status, leader, view) = (ReplyStatus::Ok, ReplicaId(0), View(0));
            let reply =
                ClientReply { status, leader, view, client: session, request, attempt: 1, result: b"" };
            assert!(calls.on_packet(&Packet::Reply(reply), now));
            calls.wake_callers();
        };
        let first = submit(&mut calls, Some(ticket));
        let other = submit(&mut calls, None);
        let other_id = calls.slots[1].id;
        respond(&mut calls, 7, 1);
        respond(&mut calls, other_id, 1);
        let second = submit(&mut calls, Some(ticket.next()));
        let third = submit(&mut calls, None);
        respond(&mut calls, 7, 2);
        assert_eq!(pollster::block_on(first), Ok(vec![]));
        assert_eq!(pollster::block_on(other), Ok(vec![]));
        assert_eq!(pollster::block_on(second), Ok(vec![]));
        assert!(!calls.by_session.contains_key(&7), "the slot has a new session");
        drop(third);
    }
}
