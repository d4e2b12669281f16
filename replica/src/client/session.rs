//! A client session: numbered requests that are applied at most once over lossy datagrams. It is sans-IO, and
//! is shared by the command line client, the load generator and the Redis front end.
//!
//! A request goes to the presumed leader, is retried after a timeout, and follows redirects. All copies carry
//! the same number, so the group applies the command at most once. When the client gives up on a write, its
//! outcome is unknown. The session then takes a new ID ([`Session::renew`]), so that a delayed copy never
//! matches a reused number.
//!
//! The number of a session's first write carries a stamp from the group, by which the leader recognises a late copy
//! even after it has evicted the session (W6).
//!
//! Reads have no effect, so they may be executed any number of times. They are numbered separately from writes.

mod addresses;
mod attempts;
mod credential;
mod discovery;
mod download;
mod error;
mod first_request;
mod flow;
mod group;
mod local;
mod numbering;
mod refusal;
mod responses;
mod route;
mod timer;
mod transfer;
mod upload;

use std::marker::PhantomData;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::attempts::Attempts;
use self::discovery::Discovery;
use self::numbering::Numbering;
use self::route::Route;
use self::timer::RetryTimer;
use self::transfer::Transfer;
use self::upload::Upload;
use super::Ticket;
use crate::ambient;
use crate::machine::RequestKind;
use crate::wire::message::{Conditions, FragmentAck, Packet, READ};
use crate::wire::sync::{SYNC, SyncRequest, TimelineTag};
use crate::wire::watch::WATCH;

pub use crate::util::random_id;
pub use error::RequestError;
pub(crate) use group::MIN_MTU_PAYLOAD_BYTES;
pub use group::{CommandTooLong, Group};
pub use local::LocalMessage;

/// The action that the caller must take next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send [`Session::local_message`], or else [`Session::packets`] to [`Session::target`], before the next step replaces them.
    /// The session's ID may have changed, so callers that index sessions by ID must check it.
    Send,
    /// Wait for a reply, at most until this time.
    Wait(Instant),
    /// The request has completed. See [`Session::result`].
    Done,
    /// The request has failed. If its outcome is unknown, the session has a new ID.
    Failed(RequestError),
}

/// A command encoding that distinguishes reads from writes.
pub trait Commands {
    /// Returns whether a command is a read or a write.
    fn verb(command: &[u8]) -> RequestKind;
}

/// A session with at most one request in flight. `C` may implement [`Commands`] to classify requests.
#[derive(Debug)]
pub struct Session<C = ()> {
    commands: PhantomData<fn() -> C>,
    is_busy: bool,
    numbering: Numbering,
    route: Route,
    timer: RetryTimer,
    attempts: Attempts,
    transfer: Transfer,
    applied_in: Option<TimelineTag>,
    /// Leader discovery is enabled.
    discovery_enabled: bool,
    discovery: Option<Discovery>,
}

impl<C: Commands> Session<C> {
    /// Like [`Self::begin_as`], but derives the request kind from the command.
    ///
    /// # Panics
    /// As for [`Self::begin_as`].
    pub fn begin(&mut self, group: &Group, command: &[u8], now: Instant) {
        self.begin_as(group, C::verb(command), command, now);
    }
}

impl<C> Session<C> {
    /// Creates a session with a random ID that contacts member `target` first.
    pub fn new(target: usize) -> Self {
        Self::with_id(random_id(), target)
    }

    /// Creates a session with the given ID, which must never have been used before.
    pub fn with_id(id: u64, target: usize) -> Self {
        Self {
            commands: PhantomData,
            is_busy: false,
            numbering: Numbering::new(id),
            route: Route::new(target),
            timer: RetryTimer::new(ambient::now()),
            attempts: Attempts::default(),
            transfer: Transfer::default(),
            applied_in: None,
            discovery_enabled: false,
            discovery: None,
        }
    }

    /// Makes any member serve reads from its own state. Such reads need no leader, but may be stale.
    #[must_use]
    pub fn with_local_reads(mut self) -> Self {
        self.numbering.has_local_reads = true;
        self
    }

    /// Declares that `member` runs in this process. It gets [`Self::local_message`] instead of datagrams.
    #[must_use]
    pub fn with_local_member(mut self, member: usize) -> Self {
        self.route.local = Some(member);
        self
    }

    /// Enables leader discovery: while a request waits, the session asks every member who leads. This keeps
    /// failover fast in a group that lists removed members.
    ///
    /// [`Self::target`] then changes with each [`Step::Send`], so the caller needs an unconnected socket. It
    /// must call [`Self::on_time`] at [`Self::resend_at`], which every step can change.
    #[must_use]
    pub fn with_discovery(self) -> Self {
        Self { discovery_enabled: true, ..self }
    }

    pub(super) fn with_response_times_of(mut self, other: &Self) -> Self {
        self.timer.copy_response_times(&other.timer);
        self
    }

    /// Resumes the session of a ticket, which the caller must own exclusively.
    pub fn of_ticket(ticket: Ticket) -> Self {
        Self { numbering: Numbering::from_ticket(ticket), ..Self::with_id(ticket.session, 0) }
    }

    /// Returns the session's ID.
    pub fn id(&self) -> u64 {
        self.numbering.current().0
    }

    /// Returns the number of the current request.
    pub fn request(&self) -> u64 {
        self.numbering.current().1
    }

    /// Returns the index of the member to send to.
    pub fn target(&self) -> usize {
        self.query().map_or(self.route.target(), |(member, _)| member)
    }

    /// Sets the presumed leader, such as one that another session has discovered.
    pub fn set_target(&mut self, target: usize) {
        self.route.set_leader(target);
    }

    /// Returns the datagrams to send.
    pub fn packets(&self) -> impl Iterator<Item = &[u8]> {
        self.transfer.packets(self.query().map(|(_, datagram)| datagram))
    }

    /// Returns the message to send, if the target is the member in this process. A write gets these `conditions`.
    pub fn local_message(&self, group: &Group, conditions: Option<Conditions>) -> Option<LocalMessage> {
        (self.route.local == Some(self.target())).then(|| match self.query() {
            Some(_) => LocalMessage::Ask(FragmentAck::leader_query(self.id(), group.members().len())),
            None => self.transfer.local_message(self.numbering.current(), conditions),
        })
    }

    /// Returns the total length of [`Self::packets`].
    pub fn bytes(&self) -> usize {
        self.packets().map(<[u8]>::len).sum()
    }

    /// Returns the result of the request that `packet` completed.
    pub fn result<'a>(&'a self, packet: &Packet<'a>) -> &'a [u8] {
        match packet {
            Packet::Reply(reply) => reply.result,
            _ => &self.transfer.result,
        }
    }

    /// Like [`Self::result`], but returns an owned result.
    pub fn take_result(&mut self, packet: &Packet<'_>) -> Vec<u8> {
        match packet {
            Packet::Reply(reply) => reply.result.to_vec(),
            _ => std::mem::take(&mut self.transfer.result),
        }
    }

    /// Returns the length of the result that is being downloaded, if any.
    pub fn download_bytes(&self) -> Option<usize> {
        self.transfer.download().map(|download| download.total_bytes())
    }

    /// Reports that the caller sends the download's first request only now, so that the delay counts neither as a
    /// loss nor as round-trip time.
    pub fn on_download_delayed(&mut self, group: &Group, now: Instant) {
        self.transfer.on_download_delayed(now);
        self.timer.postpone(group, now);
    }

    /// Returns whether a request is in flight.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Returns when the current request started.
    pub fn started(&self) -> Instant {
        self.timer.started()
    }

    /// Returns when to call [`Session::on_time`].
    pub fn resend_at(&self) -> Instant {
        let at = self.timer.next_at(self.transfer.deadline());
        self.discovery.as_ref().map_or(at, |discovery| discovery.due().min(at))
    }

    /// Returns when the current request times out.
    pub fn deadline(&self, group: &Group) -> Instant {
        self.timer.deadline(group)
    }

    /// Returns how many complete copies of the current request have been sent.
    pub fn sends(&self) -> u32 {
        self.attempts.sent()
    }

    /// Returns why the last request was refused, if all its copies were.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        (!self.attempts.has_outstanding()).then_some(self.attempts.reason())
    }

    /// Configures the next request of a pooled session: how long it was `queued`, the `headroom` that the pool
    /// needs in each packet, and the member that the pool reaches without a network.
    pub(super) fn configure(&mut self, queued: Duration, headroom: usize, local: Option<usize>) {
        (self.timer.queued, self.transfer.headroom, self.route.local) = (queued, headroom, local);
    }

    /// Starts a request. Send [`Session::packets`] next.
    ///
    /// # Panics
    /// Panics if a request is in flight, or if the command fails [`Group::check`].
    pub fn begin_as(&mut self, group: &Group, kind: RequestKind, command: &[u8], now: Instant) {
        self.begin_owned(group, kind, Bytes::copy_from_slice(command), now);
    }

    /// Like [`Self::begin_as`], without a copy of the command.
    pub(super) fn begin_owned(&mut self, group: &Group, kind: RequestKind, command: Bytes, now: Instant) {
        self.numbering.advance(kind, group.first_request.get());
        self.start(group, command, now);
    }

    /// Starts a sync request, like [`Self::begin_as`]. Its result is a [`SyncResponse`](crate::wire::sync::SyncResponse).
    /// A group that cannot sync [refuses](RequestError::Refused) it.
    ///
    /// # Panics
    /// Panics if a request is in flight.
    pub fn begin_sync(&mut self, group: &Group, request: SyncRequest, now: Instant) {
        self.numbering.advance_to(READ | SYNC);
        self.start(group, Bytes::copy_from_slice(&request.encode()), now);
    }

    /// Starts a poll of watchers, like [`Self::begin_as`]. It replaces any poll in flight.
    pub(super) fn begin_poll(&mut self, group: &Group, poll: Bytes, now: Instant) {
        self.end();
        self.numbering.advance_to(WATCH);
        self.start(group, poll, now);
    }

    /// Returns whether the request has needed more than one retry since its last progress.
    pub(super) fn is_stalled(&self) -> bool {
        self.timer.tries() > 2
    }

    /// Returns the timeline in which the current write was applied, once a reply has said so.
    pub fn applied_in(&self) -> Option<TimelineTag> {
        self.applied_in
    }

    fn start(&mut self, group: &Group, command: Bytes, now: Instant) {
        assert!(!self.is_busy, "one request at a time");
        assert!(group.check(&command).is_ok(), "the command was checked");
        let is_read = self.numbering.is_read();
        (self.is_busy, self.attempts, self.applied_in) = (true, Attempts::default(), None);
        self.route.start(group, is_read);
        self.transfer.start(group, &self.route, command, now);
        self.timer.start(group, is_read, self.transfer.retransmit_at(), now);
        self.write_request(group, now);
        self.restart_discovery(group, now);
        if !self.route.is_local() && self.transfer.upload().is_none() {
            // A probe is an early retransmission to the same member, like TCP's tail loss probe.
            self.timer.schedule_first_probe(group);
        }
    }

    /// Fires the timers that are due.
    pub fn on_time(&mut self, group: &Group, now: Instant) -> Step {
        if self.timer.take_due_probe(now) && !self.attempts.has_response {
            self.write_request(group, now);
            self.timer.schedule_next_probe(group, now);
            return Step::Send;
        }
        if self.is_busy && self.timer.is_retry_due(now) {
            let waited = self.timer.waited(now);
            return if waited >= group.timeout() {
                self.time_out(group, waited)
            } else {
                self.retry(group, now)
            };
        }
        if self.transfer.deadline().is_some_and(|at| now >= at) {
            self.transfer.on_deadline(group, now);
            return self.flush(group, now);
        }
        if self.discover(group, now) { Step::Send } else { self.wait() }
    }

    /// Resends the current request to a new leader without waiting for the retry timer. Returns whether there
    /// are packets to send.
    pub fn redirect(&mut self, group: &Group, leader: usize, now: Instant) -> bool {
        if !self.is_busy || (!self.numbering.is_read() && !self.timer.has_time_for_attempt(group, now)) {
            return false;
        }
        self.attempts.has_response = true;
        self.transfer.abort_download();
        self.transfer.pause_upload();
        self.route.set_leader(leader);
        self.timer.reset_backoff();
        self.resend(group, now);
        true
    }

    /// Returns whether the current write has yet to learn its number from the group.
    pub(super) fn is_asking(&self) -> bool {
        self.is_busy && self.numbering.is_asking()
    }

    /// Resends a write that [asks](Self::is_asking) for its number, once the client knows it. Send [`Self::packets`] next.
    pub(super) fn stop_asking(&mut self, group: &Group, now: Instant) -> Step {
        self.transfer.pause_upload();
        self.timer.reset_backoff();
        self.resend_in_new_session(group, now)
    }

    /// Returns the ticket for the write that follows the latest one.
    pub(super) fn next_ticket(&self) -> Ticket {
        Ticket { session: self.id(), number: self.request() }.next()
    }

    /// Abandons the current request and takes a new session ID. This is required when a write's outcome is unknown.
    pub fn renew(&mut self) {
        self.numbering.restart(random_id());
        self.end();
    }

    fn wait(&self) -> Step {
        Step::Wait(self.resend_at())
    }

    fn time_out(&mut self, group: &Group, waited: Duration) -> Step {
        let has_no_effect = self.numbering.is_read() || self.attempts.cannot_be_applied();
        let error = if has_no_effect && !(self.attempts.is_evicted && self.numbering.has_ticket) {
            RequestError::TryAgain { reason: self.attempts.reason() }
        } else if self.attempts.is_evicted {
            RequestError::SessionLost
        } else {
            RequestError::Unknown { waited_ms: waited.as_millis() as u64, sends: self.sends() }
        };
        // Move on to the next member. Otherwise a client whose timeout allows only one attempt would keep
        // contacting a dead or removed member.
        self.route.set_target(self.next_target(group));
        if self.numbering.is_read() {
            self.end();
        } else {
            self.renew();
        }
        Step::Failed(error)
    }

    fn retry(&mut self, group: &Group, now: Instant) -> Step {
        if self.transfer.retry_download() {
            self.timer.postpone(group, now);
            return self.flush(group, now);
        }
        self.transfer.pause_upload();
        if !self.timer.has_time_for_attempt(group, now)
            && self.attempts.cannot_be_applied()
            && !self.numbering.is_read()
        {
            // The write is known not to be applied. Another attempt might get no response before the
            // deadline, which would make the outcome unknown.
            self.timer.stop_retrying(group);
            return self.wait();
        }
        // An unresponsive leader may be slow or dead, so it gets two attempts before the next member is
        // tried. A member that refuses the request gets four, because it may never find a leader.
        let is_unresponsive = self.attempts.has_outstanding() || !self.attempts.has_response;
        if !self.attempts.is_leader_busy()
            && self.timer.tries().is_multiple_of(if is_unresponsive { 2 } else { 4 })
        {
            self.route.set_leader(self.next_target(group));
        }
        // A stalled upload also suggests a path MTU black hole: its last fragment is short, so it may get a
        // response although all others are dropped.
        let is_stalled = self.transfer.upload().is_some_and(|upload| upload.is_stalled);
        if (!self.attempts.has_response || is_stalled) && self.timer.tries().is_multiple_of(2) {
            self.transfer.fall_back_to_min_mtu(group, &self.route);
        }
        self.resend(group, now)
    }

    fn resend(&mut self, group: &Group, now: Instant) -> Step {
        self.timer.on_retry(group, &self.route, self.attempts.has_response, now);
        if self.discovery.is_none() {
            // Discovery may be needed now, if a download was abandoned or the client has learned of more members.
            self.restart_discovery(group, now);
        }
        self.transfer.prepare_retry(group, &self.route, self.attempts.has_outstanding(), now);
        self.write_request(group, now);
        Step::Send
    }

    /// Resends a write under a new ID after the leader has refused its session. The caller must ensure that no earlier
    /// transmission can still be applied.
    fn resend_in_new_session(&mut self, group: &Group, now: Instant) -> Step {
        self.numbering.restart(random_id());
        self.numbering.advance(RequestKind::Write, group.first_request.get());
        self.attempts.restart();
        self.resend(group, now)
    }

    /// Sends what the upload or download has queued.
    fn flush(&mut self, group: &Group, now: Instant) -> Step {
        if self.transfer.write_block_requests(group, self.numbering.current(), now) {
            Step::Send
        } else if self.transfer.upload().is_some_and(Upload::has_output) {
            self.write_request(group, now);
            Step::Send
        } else {
            self.wait()
        }
    }

    /// Encodes the next packets, and counts an attempt if they complete the request.
    fn write_request(&mut self, group: &Group, now: Instant) {
        self.attempts.has_response = false;
        self.route.on_sent();
        self.timer.cancel_probe();
        if let Some(discovery) = &mut self.discovery {
            discovery.on_request_sent(now);
        }
        let attempt = self.attempts.next_attempt();
        if self.transfer.write_request(group, &self.route, self.numbering.current(), attempt) {
            self.attempts.on_sent(self.route.is_local());
        }
    }

    /// Releases the state of the current request.
    fn end(&mut self) {
        (self.is_busy, self.discovery) = (false, None);
        self.transfer.end();
        self.route.end();
        self.timer.cancel_probe();
    }

    fn restart_discovery(&mut self, group: &Group, now: Instant) {
        self.discovery = None;
        if self.discovery_enabled && self.transfer.download().is_none() {
            let has_known_target =
                self.route.local.is_some() || group.reads_at().is_some() || self.attempts.has_response;
            let target_is_guess = self.numbering.is_first_request() && !has_known_target;
            self.discovery = Discovery::start(group, target_is_guess, self.timer.base_interval(), now);
        }
    }

    fn query(&self) -> Option<(usize, &[u8])> {
        self.discovery.as_ref()?.query()
    }

    /// Redirects the request to a newly reported leader, or asks the next member who leads, if that is due.
    /// Returns whether there are packets to send.
    fn discover(&mut self, group: &Group, now: Instant) -> bool {
        if self.discovery.as_ref().is_none_or(|discovery| now < discovery.due()) {
            return false;
        }
        let id = self.id();
        self.follow_hint(group, now)
            || self.discovery.as_mut().is_some_and(|discovery| discovery.write_query(group, id, now))
    }

    fn hinted_leader(&self, group: &Group) -> Option<usize> {
        self.discovery.as_ref()?.hinted_leader(group)
    }

    fn follow_hint(&mut self, group: &Group, now: Instant) -> bool {
        self.hinted_leader(group)
            .is_some_and(|leader| leader != self.route.last_sent_to() && self.redirect(group, leader, now))
    }

    /// Returns the member to try when the current target does not serve the request.
    fn next_target(&self, group: &Group) -> usize {
        self.hinted_leader(group).unwrap_or_else(|| self.route.successor(group))
    }
}

#[cfg(test)]
mod tests;
