//! A client session: numbered requests that are applied at most once over lossy datagrams. It is sans-IO, and
//! is shared by the command line client, the load generator and the Redis front end.
//!
//! A request goes to the presumed leader, is retried after a timeout, and follows redirects. All copies carry
//! the same number, so the group applies the command at most once. When the client gives up on a write, its
//! outcome is unknown. The session then takes a new ID ([`Session::renew`]), so that a delayed copy never
//! matches a reused number.
//!
//! A command that does not fit a datagram goes out in fragments (`upload`), within a congestion window (`flow`). Nothing can have
//! been applied until the last fragment is sent. A result that does not fit is requested in blocks (`download`); if the leader no
//! longer has it, the session repeats the request.
//!
//! Reads have no effect, so they may be executed any number of times. They are numbered separately from writes ([`READ`]).

mod addresses;
mod attempts;
mod credential;
mod cutting;
mod discovery;
mod download;
mod error;
mod flow;
mod group;
mod refusal;
mod responses;
mod timer;
mod transfer;
mod upload;

use std::marker::PhantomData;
use std::time::{Duration, Instant};

use self::attempts::Attempts;
use self::discovery::Discovery;
use self::download::{Download, Prefix};
use self::refusal::Cancelling;
use self::timer::ResponseTime;
use self::upload::Upload;
use super::Ticket;
use super::packets::Packets;
use crate::machine::RequestKind;
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{ClientRequest, LOCAL, Packet, READ, WINDOW_FRAGMENTS, part_bytes_max};
use electrode::abi::HEADER_BYTES;
use electrode::types::View;

pub use crate::util::random_id;
pub use error::RequestError;
pub(crate) use group::MIN_MTU_PAYLOAD_BYTES;
pub use group::{CommandTooLong, Group};

/// The longest command or fragment in one packet to the member in this process.
const LOCAL_PACKET_BYTES_MAX: usize = 16 * 1024;

/// The action that the caller must take next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send [`Session::packets`] to [`Session::target`], before the next step replaces them.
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
    id: u64,
    /// Writes and reads begun so far.
    writes: u64,
    reads: u64,
    /// Its caller knows the id: it must not change.
    is_kept: bool,
    /// [`LOCAL`], if its reads are.
    local: u64,
    /// Number of the request under way.
    request: u64,
    busy: bool,
    target: usize,
    /// The target of before, while a read is at [another member](Group::reading_at) that has not sent it on.
    left: Option<usize>,
    /// The member that is reached without a network.
    near: Option<usize>,
    /// Like `near`, but without its longer packets.
    pub(super) in_process: Option<usize>,
    /// Whom the request under way went to last.
    asked: usize,
    /// Whom it went to first.
    first_asked: usize,
    /// The request, if it fits a datagram.
    packet: Vec<u8>,
    /// Its authenticated or encrypted copy. Empty if it is sent as it is.
    sealed: Vec<u8>,
    /// The request was left unencrypted for the member in this process, so it must not go to another.
    must_stay_local: bool,
    /// What the upload or download sends next.
    burst: Packets,
    upload: Option<Box<Upload>>,
    download: Option<Box<Download>>,
    /// Of a download that timed out.
    prefix: Option<Box<Prefix>>,
    /// What came in parts.
    pulled: Vec<u8>,
    started: Instant,
    /// How much of the timeout the request spent before it started.
    pub(super) queued: Duration,
    /// Bytes that the caller puts in front of each packet of the request.
    pub(super) headroom: usize,
    resend_at: Instant,
    pause: Duration,
    /// The first retry interval of this request.
    retry: Duration,
    /// Of writes and of reads that cross the network.
    response_times: [ResponseTime; 2],
    /// When the request started or last followed a rejection. `None` once its response time is measured.
    waits_since: Option<Instant>,
    /// When a request that fits a datagram is repeated to the same member before the first retry.
    probe_at: Option<Instant>,
    copies: Attempts,
    cancelling: Option<Box<Cancelling>>,
    /// Sends since there was progress, whole or not.
    tries: u32,
    /// Times that it was sent on at once to somebody who was said to lead.
    redirects: u32,
    /// The newest view that somebody was said to lead.
    led: View,
    /// Something came back after the last send.
    heard: bool,
    /// So many more requests go out in short datagrams.
    short_for: u32,
    /// Somebody who leads, or did, does not know the session.
    is_forgotten: bool,
    reason: &'static str,
    /// Leader discovery is enabled.
    discovers: bool,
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
        let now = Instant::now();
        Self {
            commands: PhantomData,
            id,
            writes: 0,
            reads: 0,
            local: 0,
            is_kept: false,
            request: 0,
            busy: false,
            target,
            first_asked: target,
            left: None,
            near: None,
            in_process: None,
            cancelling: None,
            packet: Vec::new(),
            sealed: Vec::new(),
            must_stay_local: false,
            burst: Packets::default(),
            upload: None,
            download: None,
            prefix: None,
            pulled: Vec::new(),
            started: now,
            queued: Duration::ZERO,
            headroom: 0,
            resend_at: now,
            pause: Duration::ZERO,
            retry: Duration::ZERO,
            response_times: Default::default(),
            waits_since: None,
            probe_at: None,
            copies: Attempts::default(),
            tries: 0,
            redirects: 0,
            asked: target,
            led: View(0),
            heard: false,
            short_for: 0,
            is_forgotten: false,
            reason: "no response",
            discovers: false,
            discovery: None,
        }
    }

    /// Makes any member serve reads from its own state. Such reads need no leader, but may be stale.
    #[must_use]
    pub fn with_local_reads(self) -> Self {
        Self { local: LOCAL, ..self }
    }

    /// Declares that `member` runs in this process. Packets to it are unencrypted and may exceed the datagram size.
    #[must_use]
    pub fn with_local_member(self, member: usize) -> Self {
        Self { near: Some(member), ..self }
    }

    /// Resumes the session of a ticket, which the caller must own exclusively.
    pub fn of_ticket(ticket: Ticket) -> Self {
        let mut session = Self::with_id(ticket.session, 0);
        (session.writes, session.is_kept) = (ticket.number - 1, true);
        session
    }

    /// Returns the session's ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the number of the current request.
    pub fn request(&self) -> u64 {
        self.request
    }

    /// Returns the index of the member to send to.
    pub fn target(&self) -> usize {
        self.query().map_or(self.target, |(member, _)| *member)
    }

    /// Sets the presumed leader, such as one that another session has discovered.
    pub fn set_target(&mut self, target: usize) {
        (self.target, self.left) = (target, None);
    }

    /// Returns the datagrams to send.
    pub fn packets(&self) -> impl Iterator<Item = &[u8]> {
        let single = match self.query() {
            Some((_, query)) => Some(&query[..]),
            None if self.must_stay_local && !self.is_near() && self.download.is_none() => Some(&[][..]),
            None if self.cancelling.is_some() && self.download.is_none() => {
                self.cancelling.as_ref().map(|it| &it.datagram[..])
            }
            None if self.upload.is_some() || self.download.is_some() => None,
            None => Some(if self.sealed.is_empty() { &self.packet[..] } else { &self.sealed[..] }),
        };
        let burst = self.burst.iter().take_while(move |_| single.is_none()).map(|(_, packet)| packet);
        single.filter(|packet| !packet.is_empty()).into_iter().chain(burst)
    }

    /// Returns the total length of [`Self::packets`].
    pub fn bytes(&self) -> usize {
        self.packets().map(<[u8]>::len).sum()
    }

    /// Returns the result of the request that `packet` completed.
    pub fn result<'a>(&'a self, packet: &Packet<'a>) -> &'a [u8] {
        match packet {
            Packet::Reply(reply) => reply.result,
            _ => &self.pulled,
        }
    }

    /// Like [`Self::result`], but returns an owned result.
    pub fn take_result(&mut self, packet: &Packet<'_>) -> Vec<u8> {
        match packet {
            Packet::Reply(reply) => reply.result.to_vec(),
            _ => std::mem::take(&mut self.pulled),
        }
    }

    /// Returns the length of the result that is being downloaded, if any.
    pub fn download_bytes(&self) -> Option<usize> {
        self.download.as_ref().map(|download| download.total_bytes())
    }

    /// Returns whether a request is in flight.
    pub fn is_busy(&self) -> bool {
        self.busy
    }

    /// Returns when the current request started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Returns when to call [`Session::on_time`].
    pub fn resend_at(&self) -> Instant {
        let at = self
            .probe_at
            .or_else(|| self.retransmit_at())
            .map_or(self.resend_at, |at| at.min(self.resend_at));
        self.discovery.as_ref().map_or(at, |discovery| discovery.due.min(at))
    }

    /// Returns when the current request times out.
    pub fn deadline(&self, group: &Group) -> Instant {
        self.started + group.timeout().saturating_sub(self.queued)
    }

    /// Returns how many complete copies of the current request have been sent.
    pub fn sends(&self) -> u32 {
        self.copies.sent()
    }

    /// Returns why the last request was refused, if all its copies were.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        (!self.copies.has_outstanding()).then_some(self.reason)
    }

    /// Starts a request. Send [`Session::packets`] next.
    ///
    /// # Panics
    /// Panics if a request is in flight, or if the command fails [`Group::check`].
    pub fn begin_as(&mut self, group: &Group, kind: RequestKind, command: &[u8], now: Instant) {
        assert!(!self.busy, "one request at a time");
        assert!(group.check(command).is_ok(), "the command was checked");
        self.request = match kind {
            RequestKind::Read => {
                self.left = group
                    .reads_at()
                    .filter(|member| *member != self.target)
                    .map(|member| std::mem::replace(&mut self.target, member));
                self.reads += 1;
                READ | self.local | self.reads
            }
            RequestKind::Write => {
                self.writes += 1;
                self.writes
            }
        };
        self.pulled = Vec::new();
        (self.busy, self.first_asked) = (true, self.target);
        (self.started, self.waits_since) = (now, Some(now));
        let (is_near, response_time) = (self.is_near(), self.response_times[usize::from(self.is_read())]);
        self.retry = if is_near { group.retry() } else { response_time.retry(group) };
        self.pause = self.retry;
        self.resend_at = now + self.pause;
        self.copies = Attempts::default();
        (self.tries, self.redirects) = (1, 0);
        self.is_forgotten = false;
        self.reason = "no response";
        self.short_for = self.short_for.saturating_sub(1);
        let payload_bytes = group.payload_bytes(self.short_for > 0) - self.headroom;
        if command.len() <= if is_near { LOCAL_PACKET_BYTES_MAX } else { part_bytes_max(payload_bytes) } {
            let request = ClientRequest { client: self.id, request: self.request, attempt: 0, command };
            group.prepare_request(&request, &mut self.packet);
        } else {
            let upload = Upload::new(
                command,
                if is_near { LOCAL_PACKET_BYTES_MAX } else { payload_bytes },
                self.target,
            );
            self.upload.insert(Box::new(upload)).start(group, !is_near, now);
            if let Some(at) = self.retransmit_at() {
                // The path has been measured, perhaps by another session.
                self.retry = self.retry.max(timer::bounded(group, (at - now) * 2));
                (self.pause, self.resend_at) = (self.retry, now + self.retry);
            }
        }
        if self.queued + self.pause > group.timeout() {
            self.postpone_retry(group, now);
        }
        self.write_packets(group, now);
        self.restart_discovery(group, now);
        if !is_near
            && self.upload.is_none()
            && let Some(timeout) = response_time.probe(group)
        {
            self.schedule_probe(group, now + timeout);
        }
    }

    fn is_near(&self) -> bool {
        self.near == Some(self.target)
    }

    /// Records the first response to a request that crossed the network. Returns when the wait for it began.
    ///
    /// Time spent on an unreachable member is not sampled. It is a multiple of the retry interval, which
    /// would then grow with every request.
    fn measure(&mut self, leader: usize, now: Instant) -> Option<Instant> {
        let since = self.waits_since.take().filter(|_| !self.is_near())?;
        if [leader, self.target].contains(&self.first_asked) {
            self.response_times[usize::from(self.is_read())].record(now - self.started, self.tries > 1);
        }
        Some(since)
    }

    /// Starts with the response times that another session has measured.
    pub(super) fn with_response_times_of(self, other: &Self) -> Self {
        Self { response_times: other.response_times, ..self }
    }

    fn schedule_probe(&mut self, group: &Group, at: Instant) {
        self.probe_at = (at < self.resend_at && at + group.retry() <= self.deadline(group)).then_some(at);
    }

    /// Encodes the next packets, and counts an attempt if they complete the request.
    fn write_packets(&mut self, group: &Group, now: Instant) {
        (self.heard, self.asked, self.probe_at) = (false, self.target, None);
        if let Some(discovery) = &mut self.discovery {
            discovery.on_request_sent(now);
        }
        let (attempt, is_local) = (self.copies.next_attempt(), self.is_near());
        self.must_stay_local = is_local && group.encrypts();
        if let Some(Cancelling { datagram, .. }) = self.cancelling.as_deref_mut() {
            datagram.clear();
            return group
                .append(datagram, is_local, |out| Cancellation::request(self.id, self.request).encode(out));
        }
        let whole = match &mut self.upload {
            None => {
                ClientRequest::set_attempt(&mut self.packet[HEADER_BYTES..], attempt);
                group.seal_copy(&self.packet, is_local, &mut self.sealed);
                true
            }
            Some(upload) => upload.write(group, (self.id, self.request), attempt, is_local, &mut self.burst),
        };
        // Without its last fragment, the command cannot be applied.
        if whole {
            self.copies.on_sent(is_local || self.in_process == Some(self.target));
        }
    }

    /// Fires the timers that are due.
    pub fn on_time(&mut self, group: &Group, now: Instant) -> Step {
        if self.probe_at.take_if(|at| now >= *at).is_some() && now < self.resend_at && !self.heard {
            self.write_packets(group, now);
            // Each interval is twice as long as all before it.
            self.schedule_probe(group, now + 2 * now.saturating_duration_since(self.started));
            return Step::Send;
        }
        if now < self.resend_at && self.retransmit_at().is_some_and(|at| now >= at) {
            return self.retransmit(group, now);
        }
        if !self.busy || now < self.resend_at {
            return self.discover(group, now);
        }
        let waited = now.saturating_duration_since(self.started) + self.queued;
        if waited >= group.timeout() {
            let nothing_was_done = self.is_read() || self.copies.is_settled();
            let error = if nothing_was_done && !(self.is_forgotten && self.is_kept) {
                RequestError::TryAgain { reason: self.reason }
            } else if self.is_forgotten {
                RequestError::SessionLost
            } else {
                RequestError::Unknown { waited_ms: waited.as_millis() as u64, sends: self.sends() }
            };
            // Otherwise a client whose timeout allows only one attempt would never leave a dead or removed member.
            self.target = self.next_target(group);
            if self.is_read() {
                self.end();
            } else {
                self.renew();
            }
            return Step::Failed(error);
        }
        // A download is retried once. After that, the session repeats the request.
        if self.download.as_mut().is_some_and(|download| download.retry()) {
            self.postpone_retry(group, now);
            return self.flush(group, now);
        }
        if let Some(download) = self.download.take() {
            self.prefix = Some(Box::new(download.into_prefix()));
        }
        self.pause_upload();
        let deadline = self.deadline(group);
        if now + group.retry() > deadline && self.copies.is_settled() && !self.is_read() {
            // Another attempt could not be refused before the deadline, so it would only make the outcome unknown.
            self.resend_at = deadline;
            return Step::Wait(self.resend_at());
        }
        // An unresponsive leader may be slow or dead, so it gets two attempts before the next member is
        // tried. A member that refuses the request gets four: it may be a busy leader, or a replica that
        // never finds one.
        let silent = self.copies.has_outstanding() || !self.heard;
        if self.tries.is_multiple_of(if silent { 2 } else { 4 }) {
            self.turn_to(self.next_target(group));
        }
        // The last fragment is short, and may be the only one that gets through.
        let lacks_parts = self.upload.as_ref().is_some_and(|upload| upload.is_stalled);
        if (!self.heard || lacks_parts) && self.tries.is_multiple_of(2) {
            self.send_short(group);
        }
        self.send(group, now)
    }

    fn is_read(&self) -> bool {
        self.request & READ != 0
    }

    fn turn_to(&mut self, target: usize) {
        self.set_target(target);
        self.pause_upload();
    }

    fn pause_upload(&mut self) {
        if let Some(upload) = &mut self.upload {
            upload.pause();
        }
    }

    /// Resends the current request to a new leader without waiting for the retry timer. Returns whether there
    /// are packets to send.
    pub fn redirect(&mut self, group: &Group, leader: usize, now: Instant) -> bool {
        if !self.busy || (!self.is_read() && now + group.retry() > self.deadline(group)) {
            return false;
        }
        (self.download, self.heard) = (None, true);
        self.turn_to(leader);
        self.pause = self.retry;
        self.send(group, now);
        true
    }

    /// Resends the request under a new ID after the session was evicted. No earlier copy may still be applicable.
    fn resend_in_new_session(&mut self, group: &Group, now: Instant) -> Step {
        self.id = random_id();
        (self.writes, self.reads, self.request) = (1, 0, 1);
        if self.upload.is_none()
            && let Ok(Packet::Request(request)) = Packet::parse(&self.packet[HEADER_BYTES..])
        {
            let command = request.command.to_vec();
            let request = ClientRequest { client: self.id, request: 1, attempt: 0, command: &command };
            group.prepare_request(&request, &mut self.packet);
        }
        self.copies = Attempts::default();
        self.is_forgotten = false;
        self.turn_to(self.target);
        self.send(group, now)
    }

    fn send(&mut self, group: &Group, now: Instant) -> Step {
        self.tries += 1;
        if self.heard {
            self.waits_since = self.waits_since.and(Some(now));
        }
        if self.discovery.is_none() {
            // A download was abandoned, or the client has learned of more members.
            self.restart_discovery(group, now);
        }
        if !self.is_near() {
            self.cut(group.payload_bytes(self.short_for > 0) - self.headroom);
        }
        if let Some(upload) = self.upload.as_mut().filter(|_| self.cancelling.is_none()) {
            upload.retry(group, self.target, self.copies.has_outstanding(), now);
        }
        self.write_packets(group, now);
        self.postpone_retry(group, now);
        self.pause = (self.pause * 2).min(group.retry() * 8).max(self.retry);
        Step::Send
    }

    /// Releases the state of the current request.
    fn end(&mut self) {
        (self.busy, self.prefix, self.cancelling) = (false, None, None);
        if self.upload.is_some() {
            // An idle session keeps only enough memory for an initial window.
            self.burst.clear_to(
                2 * WINDOW_FRAGMENTS
                    * if self.is_near() { LOCAL_PACKET_BYTES_MAX } else { MIN_MTU_PAYLOAD_BYTES },
            );
        }
        self.target = self.left.take().unwrap_or(self.target);
        (self.upload, self.download, self.discovery, self.probe_at) = (None, None, None, None);
    }

    /// Abandons the current request and takes a new session ID. This is required when a write's outcome is unknown.
    pub fn renew(&mut self) {
        self.id = random_id();
        (self.writes, self.reads, self.request) = (0, 0, 0);
        self.end();
    }
}

#[cfg(test)]
mod tests;
