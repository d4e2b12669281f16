//! A load generator that runs many client sessions on one socket and thread, and checks every response.
//!
//! In a closed loop, each session sends its next request as soon as it has a response. In an open loop,
//! requests arrive at a fixed rate.
//!
//! The generator may share its CPUs with the replicas, so it batches system calls and does not allocate per
//! request. Each session owns its keys and can therefore predict every response ([`model`]).

mod arrivals;
pub mod batch_socket;
mod busy_poll;
mod control;
mod keys;
mod link;
pub mod model;
mod p99_per_second;
mod unanswered;

use std::collections::HashMap;
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

pub use self::arrivals::Arrivals;
use self::batch_socket::BatchSocket;
pub use self::busy_poll::BusyPoll;
pub use self::control::{Control, Phase};
pub use self::keys::{Keys, Skew};
use self::link::Link;
use self::model::Model;
use self::p99_per_second::P99PerSecond;
pub use self::unanswered::Unanswered;
use crate::VALUE_BYTES_MAX;
use crate::session::{CommandTooLong, Group, Session, Step, random_id};
use electrode_replica::internal::wire::message::{ClientReply, Packet, ReplyStatus};

/// The upper bound of the latency histogram.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// How many error messages are kept. All errors are counted.
const ERROR_SAMPLES: usize = 8;

/// The parameters of a workload.
#[derive(Copy, Clone, Debug)]
pub struct Load {
    /// The number of sessions, each with one request in flight.
    pub clients: usize,
    /// Size of the values.
    pub payload_bytes: usize,
    /// Requests per second in an open loop, or `None` for a closed loop.
    pub rate: Option<f64>,
    /// The percentage of reads. With `None`, one request in eight is a read, and a few are deletes.
    pub reads: Option<u8>,
    /// Whether to send each request separately, without GSO or read batches.
    pub no_gso: bool,
    /// The burst size of arrivals in an open loop.
    pub together: usize,
    /// The key distribution. With `None`, each session cycles through four keys.
    pub keys: Option<Keys>,
}

impl Load {
    /// Returns a closed-loop workload with the default mix of requests.
    pub fn closed(clients: usize, payload_bytes: usize) -> Self {
        Self { clients, payload_bytes, rate: None, reads: None, no_gso: false, together: 1, keys: None }
    }

    /// Splits the load among `generators`, each of which gets at least one session.
    pub fn parts(self, generators: usize) -> Vec<Self> {
        let part = |index| {
            let clients = self.clients / generators + usize::from(index < self.clients % generators);
            let rate = self.rate.map(|rate| rate * clients as f64 / self.clients as f64);
            let keys =
                self.keys.map(|keys| Keys { count: keys.share(self.clients).count * clients as u32, ..keys });
            Self { clients, rate, keys, ..self }
        };
        (0..generators.min(self.clients)).map(part).collect()
    }

    fn is_single_closed_loop(&self) -> bool {
        self.clients == 1 && self.rate.is_none()
    }
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Requests answered within the measured window.
    pub requests: u64,
    /// Length of that window.
    pub seconds: f64,
    /// Responses checked in the whole run.
    pub checked: u64,
    /// Wrong and missing responses in the whole run.
    pub errors: u64,
    /// The messages of the first few errors.
    pub error_samples: Vec<String>,
    /// Requests sent again, in the whole run.
    pub retries: u64,
    /// Latencies within the window in nanoseconds, from the first send or, in an open loop, from the
    /// scheduled arrival. See [`Unanswered`] for requests that are still in flight when the window ends.
    pub latency: Histogram<u64>,
    /// In an open loop: the 99th percentile of each whole second of the window, in nanoseconds.
    pub p99_by_second: Vec<f64>,
}

impl Default for Outcome {
    fn default() -> Self {
        Self {
            requests: 0,
            seconds: 0.0,
            checked: 0,
            errors: 0,
            error_samples: Vec::new(),
            retries: 0,
            latency: latencies(&[]),
            p99_by_second: Vec::new(),
        }
    }
}

impl Outcome {
    /// Requests per second in the measured window.
    pub fn rate(&self) -> f64 {
        if self.seconds > 0.0 { self.requests as f64 / self.seconds } else { 0.0 }
    }

    /// Merges the results of two generators for the same window. Per-second percentiles cannot be merged and are dropped.
    pub fn join(mut self, other: Self) -> Self {
        self.requests += other.requests;
        self.seconds = self.seconds.max(other.seconds);
        self.checked += other.checked;
        self.errors += other.errors;
        self.error_samples.extend(other.error_samples);
        self.retries += other.retries;
        self.latency.add(other.latency).expect("their bounds are the same");
        self.p99_by_second.clear();
        self
    }
}

/// An error that stops a run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Values of this size do not fit.
    #[error("--payload-bytes: {0}")]
    TooLong(#[from] CommandTooLong),
    /// The socket failed.
    #[error("load generator's socket: {0}")]
    Socket(#[from] io::Error),
}

/// Builds a histogram from pairs of a latency in nanoseconds and its count.
pub fn latencies(counts: &[(u64, u64)]) -> Histogram<u64> {
    let bounds = (1, LATENCY_MAX.as_nanos() as u64);
    let mut histogram = Histogram::new_with_bounds(bounds.0, bounds.1, 3).expect("constant bounds are valid");
    counts.iter().for_each(|(value, count)| histogram.saturating_record_n(*value, *count));
    histogram
}

/// Largest value that fits one datagram of this group.
pub fn payload_bytes_max(group: &Group) -> usize {
    group.fragment_bytes_max().saturating_sub(model::COMMAND_OVERHEAD_BYTES)
}

/// Runs `load` until `control` ends it. Nothing else may use `socket`.
pub fn run(socket: UdpSocket, group: &Group, load: Load, control: &Control) -> Result<Outcome, LoadError> {
    if load.rate.is_some() {
        arrivals::minimize_timer_slack()?;
    }
    if load.payload_bytes > VALUE_BYTES_MAX {
        return Err(CommandTooLong { bytes: load.payload_bytes, max: VALUE_BYTES_MAX }.into());
    }
    let mut run = Run::new(group, load, control);
    run.clients.iter_mut().take(1).for_each(|client| client.model.longest_command(&mut run.command));
    group.check(&run.command)?;
    run.event_loop(socket)?;
    Ok(run.outcome)
}

struct Client {
    session: Session,
    /// The key in `by_id`.
    id: u64,
    model: Model,
    /// When the request in flight arrived.
    arrived: Instant,
}

struct Run<'a> {
    group: &'a Group,
    load: Load,
    control: &'a Control,
    /// The member that all sessions send to: the socket is connected to it.
    leader: usize,
    last_reply_at: Instant,
    clients: Vec<Client>,
    /// `None` in a closed loop and while draining.
    arrivals: Option<Arrivals>,
    by_id: HashMap<u64, usize, ahash::RandomState>,
    /// Sessions whose packet is to be sent.
    outbox: Vec<usize>,
    /// Outgoing datagrams for fragmented commands and results. They are copied here, because a session
    /// overwrites its outgoing packets whenever it processes an ack.
    fragments: Vec<Vec<u8>>,
    command: Vec<u8>,
    phase: Phase,
    window_start: Option<Instant>,
    p99_per_second: Option<P99PerSecond>,
    /// The bytes of written values that have not been reported to `control` yet.
    written_bytes: u64,
    outcome: Outcome,
}

impl<'a> Run<'a> {
    fn new(group: &'a Group, load: Load, control: &'a Control) -> Self {
        let leader = 0;
        let start = Instant::now();
        let mut clients = Vec::with_capacity(load.clients);
        let mut by_id = HashMap::default();
        for index in 0..load.clients {
            let id = random_id();
            by_id.insert(id, index);
            clients.push(Client {
                session: Session::with_id(id, leader),
                id,
                model: control.model(id, &load),
                arrived: start,
            });
        }
        Self {
            group,
            load,
            control,
            leader,
            last_reply_at: start,
            clients,
            arrivals: load
                .rate
                .map(|rate| Arrivals::new(start, rate, load.clients).with_burst(load.together)),
            by_id,
            outbox: Vec::with_capacity(load.clients),
            fragments: Vec::new(),
            command: Vec::new(),
            phase: Phase::WarmUp,
            window_start: None,
            p99_per_second: None,
            written_bytes: 0,
            outcome: Outcome::default(),
        }
    }

    fn event_loop(&mut self, socket: UdpSocket) -> Result<(), LoadError> {
        let link = &mut Link::new(socket, self.group, self.leader, &self.load)?;
        let start = Instant::now();
        if self.arrivals.is_none() {
            (0..self.clients.len()).for_each(|index| self.start_request(index, start));
        }
        let scan_interval = self.group.retry() / 16;
        let mut scan_at = start + scan_interval;
        loop {
            self.send(link)?;
            let received = self.receive(&mut link.socket)?;
            let now = Instant::now();
            // Process the replies before a phase change, because they arrived in the old phase.
            for i in 0..received {
                link.replies(self.group, i, now, |packet| self.on_packet(packet, now));
            }
            if let Some(arrivals) = &mut self.arrivals {
                arrivals.advance(now);
            }
            self.update_phase(now);
            if self.phase == Phase::Abort {
                return Ok(());
            }
            self.assign(now);
            if received > 0 {
                self.last_reply_at = now;
                self.control.count(self.outcome.checked);
                self.control.add_written_bytes(std::mem::take(&mut self.written_bytes));
            }
            if now >= scan_at {
                scan_at = now + scan_interval;
                (0..self.clients.len()).for_each(|index| self.on_time(index, now));
            }
            if self.phase == Phase::Drain && self.clients.iter().all(|client| !client.session.is_busy()) {
                return Ok(());
            }
        }
    }

    /// Waits for responses until the next arrival at the latest.
    fn receive(&self, socket: &mut BatchSocket) -> io::Result<usize> {
        if let Some(arrivals) = &self.arrivals {
            let time = arrivals.next_at().saturating_duration_since(Instant::now());
            if !socket.is_readable_within(time.min(self.group.retry() / 4))? {
                return Ok(0);
            }
        }
        if self.load.is_single_closed_loop() { socket.receive_busy_polling() } else { socket.receive() }
    }

    /// Assigns arrived requests to idle sessions.
    fn assign(&mut self, now: Instant) {
        while let Some((index, arrived)) = self.arrivals.as_mut().and_then(Arrivals::assign) {
            self.start_request(index, now);
            self.clients[index].arrived = arrived;
        }
    }

    /// Applies a phase change. The measured window starts and ends when this thread observes the change.
    fn update_phase(&mut self, now: Instant) {
        let phase = self.control.phase();
        if phase == self.phase {
            return;
        }
        match (self.phase, phase) {
            (_, Phase::Measure) => {
                self.window_start = Some(now);
                self.p99_per_second = self.load.rate.map(|_| P99PerSecond::new(now));
            }
            (Phase::Measure, _) => self.end_window(now),
            _ => {}
        }
        self.phase = phase;
        if phase == Phase::Drain && self.arrivals.take().is_some() {
            // Verify every key in a closed loop.
            let idle = (0..self.clients.len()).filter(|index| !self.clients[*index].session.is_busy());
            idle.collect::<Vec<_>>().into_iter().for_each(|index| self.start_request(index, now));
        }
    }

    fn end_window(&mut self, now: Instant) {
        let start = self.window_start.unwrap_or(now);
        self.outcome.seconds = now.saturating_duration_since(start).as_secs_f64();
        self.outcome.p99_by_second =
            self.p99_per_second.take().map(|seconds| seconds.p99).unwrap_or_default();
        let busy = self.clients.iter().filter(|client| client.session.is_busy()).map(|client| client.arrived);
        let waiting = busy.chain(self.arrivals.iter().flat_map(Arrivals::waiting));
        let policy = if self.arrivals.is_some() { Unanswered::All } else { Unanswered::SlowerThanAnswers };
        policy.record(waiting, now, &mut self.outcome.latency);
    }

    /// Starts a session's next request, if there is one.
    fn start_request(&mut self, index: usize, now: Instant) {
        let client = &mut self.clients[index];
        self.command.clear();
        let more = match self.phase {
            Phase::WarmUp | Phase::Measure => {
                client.model.next(&mut self.command);
                true
            }
            Phase::Drain => client.model.next_check(&mut self.command),
            Phase::Abort => false,
        };
        if more {
            client.session.begin(self.group, &self.command, now);
            client.arrived = now;
            self.outbox.push(index);
        }
    }

    fn on_packet(&mut self, packet: &Packet<'_>, now: Instant) {
        let (id, is_transfer) = match packet {
            Packet::Reply(reply) => (reply.client, reply.status == ReplyStatus::Large),
            // An ack for fragments of a large command, or a fragment of a large result.
            Packet::Fragment(fragment) => (fragment.client, true),
            _ => return,
        };
        let Some(&index) = self.by_id.get(&id) else { return };
        let client = &mut self.clients[index];
        match client.session.on_packet(self.group, packet, now) {
            Step::Wait(_) => {}
            // Continuing a fragmented transfer does not count as a retry.
            Step::Send if is_transfer => self.fragments.extend(client.session.packets().map(<[u8]>::to_vec)),
            Step::Send => self.retry(index),
            Step::Done => {
                let verdict = client.model.check(client.session.result(packet));
                self.written_bytes += client.model.written_bytes();
                let latency = now.saturating_duration_since(client.arrived);
                self.outcome.checked += 1;
                if self.phase == Phase::Measure {
                    self.outcome.requests += 1;
                    self.p99_per_second.iter_mut().for_each(|seconds| seconds.record(now, latency));
                    self.outcome.latency.saturating_record(latency.as_nanos() as u64);
                }
                if let Err(mut text) = verdict {
                    if let Packet::Reply(reply) = packet {
                        text = format!("{text} (reply {})", describe(reply));
                    }
                    self.on_error(index, text, now);
                } else {
                    self.on_idle(index, now);
                }
            }
            Step::Failed(error) => self.on_error(index, error.to_string(), now),
        }
    }

    /// Resends a request. Its session may have a new ID.
    fn retry(&mut self, index: usize) {
        self.outbox.push(index);
        // The request in a new session is no retry. The first sessions start over once they have learned their numbers.
        if self.clients[index].id == self.clients[index].session.id() {
            self.outcome.retries += 1;
        } else {
            self.update_id(index);
        }
    }

    fn update_id(&mut self, index: usize) {
        let client = &mut self.clients[index];
        self.by_id.remove(&std::mem::replace(&mut client.id, client.session.id()));
        self.by_id.insert(client.id, index);
    }

    fn on_idle(&mut self, index: usize, now: Instant) {
        match &mut self.arrivals {
            Some(arrivals) => arrivals.mark_idle(index),
            None => self.start_request(index, now),
        }
    }

    fn on_time(&mut self, index: usize, now: Instant) {
        let client = &mut self.clients[index];
        if !client.session.is_busy() {
            return;
        }
        match client.session.on_time(self.group, now) {
            Step::Send => {
                // Stay with the current leader if it has recently answered any session. The timeout was then
                // probably a lost packet.
                if now.saturating_duration_since(self.last_reply_at) < self.group.retry() * 2 {
                    client.session.set_target(self.leader);
                }
                self.retry(index);
            }
            Step::Failed(error) => self.on_error(index, error.to_string(), now),
            Step::Wait(_) | Step::Done => {}
        }
    }

    /// Counts an error. The session continues unless the run is draining, which might otherwise never end.
    fn on_error(&mut self, index: usize, error: String, now: Instant) {
        self.outcome.errors += 1;
        if self.outcome.error_samples.len() < ERROR_SAMPLES {
            self.outcome.error_samples.push(error);
        }
        self.renew(index);
        if self.phase != Phase::Drain {
            self.on_idle(index, now);
        }
    }

    /// Gives a session a new ID and new keys, because the state of its old keys is unknown.
    fn renew(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.session.renew();
        client.model = self.control.model(client.session.id(), &self.load);
        self.update_id(index);
    }

    /// Resends pending requests to the new leader at once, because the connected socket no longer receives the old one's replies.
    fn switch_leader(&mut self, leader: usize) {
        let (now, mut is_queued) = (Instant::now(), vec![false; self.clients.len()]);
        self.outbox.iter().for_each(|index| is_queued[*index] = true);
        for (index, is_queued) in is_queued.into_iter().enumerate() {
            let session = &mut self.clients[index].session;
            if is_queued || !session.redirect(self.group, leader, now) {
                session.set_target(leader);
            } else {
                self.retry(index);
            }
        }
    }

    fn send(&mut self, link: &mut Link) -> io::Result<()> {
        if !self.fragments.is_empty() {
            link.socket.send(self.fragments.iter().map(Vec::as_slice))?;
            self.fragments.clear();
        }
        if self.outbox.is_empty() {
            return Ok(());
        }
        // The sessions share one connected socket, so all of them switch to the target of the most recent redirect.
        let new_leader =
            self.outbox.iter().rev().map(|&i| self.clients[i].session.target()).find(|&t| t != self.leader);
        if let Some(leader) = new_leader {
            self.leader = leader;
            link.reconnect(self.group, leader, &self.load)?;
            self.switch_leader(leader);
        }
        let clients = &self.clients;
        // GSO can batch only packets of equal length.
        self.outbox.sort_by_key(|&index| std::cmp::Reverse(clients[index].session.bytes()));
        link.send(
            self.group,
            self.leader,
            self.outbox.iter().flat_map(|&index| clients[index].session.packets()),
        )?;
        self.outbox.clear();
        Ok(())
    }
}

fn describe(reply: &ClientReply<'_>) -> String {
    format!("to request {} of session {:016x}", reply.request, reply.client)
}

#[cfg(test)]
mod tests;
