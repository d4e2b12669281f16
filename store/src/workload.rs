//! Load: N client sessions over one socket in one thread, every answer checked. In a closed loop each session asks
//! as soon as it was answered; in an open one requests arrive at a fixed rate (`arrivals`).
//!
//! The generator shares two CPUs with the replicas that it measures, so it must be cheap: replies are taken
//! and requests sent in batches, and nothing is allocated per request. It must be right as well: each session
//! owns its keys, so it knows what every answer has to be ([`model`]).

mod arrivals;
pub mod batch_socket;
mod control;
mod keys;
mod link;
mod look;
pub mod model;
mod seconds;
mod unanswered;

use std::collections::HashMap;
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use self::arrivals::Arrivals;
use self::batch_socket::BatchSocket;
pub use self::control::{Control, Phase};
pub use self::keys::{Keys, Skew};
use self::link::Link;
pub use self::look::Look;
use self::model::Model;
use self::seconds::Seconds;
pub use self::unanswered::Unanswered;
use crate::VALUE_BYTES_MAX;
use crate::session::{CommandTooLong, Group, Session, Step, random_id};
use electrode_replica::wire::message::{ClientReply, Packet, ReplyStatus};

/// Slowest answer that the histogram tells apart from slower ones.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// Descriptions of errors kept; their number is counted in full.
const ERROR_SAMPLES: usize = 8;

/// What load to make.
#[derive(Copy, Clone, Debug)]
pub struct Load {
    /// Sessions, each with one request under way.
    pub clients: usize,
    /// Size of the values.
    pub payload_bytes: usize,
    /// Requests that arrive in a second; `None`: a closed loop.
    pub rate: Option<f64>,
    /// Of a hundred requests so many read; `None`: one in eight, and some delete.
    pub reads: Option<u8>,
    /// Each request is a packet of its own.
    pub apart: bool,
    /// In an open loop so many arrive at a time.
    pub together: usize,
    /// `None`: four for each session, in turns.
    pub keys: Option<Keys>,
}

impl Load {
    /// The usual mix of requests, in a closed loop.
    pub fn closed(clients: usize, payload_bytes: usize) -> Self {
        Self { clients, payload_bytes, rate: None, reads: None, apart: false, together: 1, keys: None }
    }

    /// The same load for so many generators, or for as many as there are sessions.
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

    /// Whether a single session asks, and asks again as soon as it was answered.
    fn is_dialogue(&self) -> bool {
        self.clients == 1 && self.rate.is_none()
    }
}

/// What a run found.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Requests answered within the measured window.
    pub requests: u64,
    /// Length of that window.
    pub seconds: f64,
    /// Answers checked in the whole run.
    pub checked: u64,
    /// Wrong and missing answers of the whole run.
    pub errors: u64,
    /// The first few of them, described.
    pub error_samples: Vec<String>,
    /// Requests sent again, in the whole run.
    pub retries: u64,
    /// Nanoseconds from first send to answer, within the window; in an open loop from arrival to answer. Requests that
    /// had no answer when the window ended count with the time until then: in an open loop all of them, in a closed
    /// one those that had waited longer than any answer took.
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

    /// What two generators found in the same window. No percentile of single seconds follows from theirs.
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

/// Why a run could not be made.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Values of this size do not fit.
    #[error("--payload-bytes: {0}")]
    TooLong(#[from] CommandTooLong),
    /// The socket failed.
    #[error("load generator's socket: {0}")]
    Socket(#[from] io::Error),
}

/// A histogram of these latencies in nanoseconds, each with how often it was recorded.
pub fn latencies(counts: &[(u64, u64)]) -> Histogram<u64> {
    let bounds = (1, LATENCY_MAX.as_nanos() as u64);
    let mut histogram = Histogram::new_with_bounds(bounds.0, bounds.1, 3).expect("constant bounds are valid");
    counts.iter().for_each(|(value, count)| histogram.saturating_record_n(*value, *count));
    histogram
}

/// Largest value that fits one datagram of this group.
pub fn payload_bytes_max(group: &Group) -> usize {
    group.part_bytes_max().saturating_sub(model::COMMAND_OVERHEAD_BYTES)
}

/// Runs `load` until `control` says otherwise. `socket` reaches the group and is used by nobody else.
pub fn run(socket: UdpSocket, group: &Group, load: Load, control: &Control) -> Result<Outcome, LoadError> {
    if load.rate.is_some() {
        arrivals::be_punctual()?;
    }
    if load.payload_bytes > VALUE_BYTES_MAX {
        return Err(CommandTooLong { bytes: load.payload_bytes, max: VALUE_BYTES_MAX }.into());
    }
    let mut run = Run::new(group, load, control);
    run.clients.iter_mut().take(1).for_each(|client| client.model.longest_command(&mut run.command));
    group.check(&run.command)?;
    run.work(socket)?;
    Ok(run.outcome)
}

struct Client {
    session: Session,
    model: Model,
    /// When the request under way arrived.
    arrived: Instant,
}

struct Run<'a> {
    group: &'a Group,
    load: Load,
    control: &'a Control,
    /// The member that all sessions send to: the socket is connected to it.
    leader: usize,
    heard_at: Instant,
    clients: Vec<Client>,
    /// None in a closed loop, and none in the end.
    arrivals: Option<Arrivals>,
    by_id: HashMap<u64, usize, ahash::RandomState>,
    /// Sessions whose packet is to be sent.
    outbox: Vec<usize>,
    /// The datagrams of large commands and results. They are copied, because each ack replaces what a session has to send.
    fragments: Vec<Vec<u8>>,
    command: Vec<u8>,
    phase: Phase,
    window_start: Option<Instant>,
    seconds: Option<Seconds>,
    /// Not yet reported to `control`.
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
                model: control.model(id, &load),
                arrived: start,
            });
        }
        Self {
            group,
            load,
            control,
            leader,
            heard_at: start,
            clients,
            arrivals: load.rate.map(|rate| Arrivals::new(start, rate, load.clients).together(load.together)),
            by_id,
            outbox: Vec::with_capacity(load.clients),
            fragments: Vec::new(),
            command: Vec::new(),
            phase: Phase::WarmUp,
            window_start: None,
            seconds: None,
            written_bytes: 0,
            outcome: Outcome::default(),
        }
    }

    fn work(&mut self, socket: UdpSocket) -> Result<(), LoadError> {
        let link = &mut Link::new(socket, self.group, self.leader, &self.load)?;
        let start = Instant::now();
        if self.arrivals.is_none() {
            (0..self.clients.len()).for_each(|index| self.next(index, start));
        }
        let scan_interval = self.group.retry() / 16;
        let mut scan_at = start + scan_interval;
        loop {
            self.send(link)?;
            let received = self.receive(&mut link.socket)?;
            let now = Instant::now();
            // What has come belongs to the phase in which it came.
            for i in 0..received {
                link.replies(self.group, i, now, |packet| self.on_packet(packet, now));
            }
            if let Some(arrivals) = &mut self.arrivals {
                arrivals.advance(now);
            }
            self.follow_phase(now);
            if self.phase == Phase::Abort {
                return Ok(());
            }
            self.assign(now);
            if received > 0 {
                self.heard_at = now;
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

    /// Waits for answers, but not beyond the next arrival.
    fn receive(&self, socket: &mut BatchSocket) -> io::Result<usize> {
        if let Some(arrivals) = &self.arrivals {
            let time = arrivals.next_at().saturating_duration_since(Instant::now());
            if !socket.is_readable_within(time.min(self.group.retry() / 4))? {
                return Ok(0);
            }
        }
        if self.load.is_dialogue() { socket.look_and_receive() } else { socket.receive() }
    }

    /// Lets idle sessions begin what has arrived.
    fn assign(&mut self, now: Instant) {
        while let Some((index, arrived)) = self.arrivals.as_mut().and_then(Arrivals::assign) {
            self.next(index, now);
            self.clients[index].arrived = arrived;
        }
    }

    /// Measures from the first moment at which this thread saw the phase to that at which it saw the next.
    fn follow_phase(&mut self, now: Instant) {
        let phase = self.control.phase();
        if phase == self.phase {
            return;
        }
        match (self.phase, phase) {
            (_, Phase::Measure) => {
                self.window_start = Some(now);
                self.seconds = self.load.rate.map(|_| Seconds::new(now));
            }
            (Phase::Measure, _) => self.end_window(now),
            _ => {}
        }
        self.phase = phase;
        if phase == Phase::Drain && self.arrivals.take().is_some() {
            // As in a closed loop from here on: every key is read once more.
            let idle = (0..self.clients.len()).filter(|index| !self.clients[*index].session.is_busy());
            idle.collect::<Vec<_>>().into_iter().for_each(|index| self.next(index, now));
        }
    }

    fn end_window(&mut self, now: Instant) {
        let start = self.window_start.unwrap_or(now);
        self.outcome.seconds = now.saturating_duration_since(start).as_secs_f64();
        self.outcome.p99_by_second = self.seconds.take().map(|seconds| seconds.p99).unwrap_or_default();
        let busy = self.clients.iter().filter(|client| client.session.is_busy()).map(|client| client.arrived);
        let waiting = busy.chain(self.arrivals.iter().flat_map(Arrivals::waiting));
        let which = if self.arrivals.is_some() { Unanswered::All } else { Unanswered::SlowerThanAnswers };
        which.record(waiting, now, &mut self.outcome.latency);
    }

    /// Lets a session begin what comes next, if anything does.
    fn next(&mut self, index: usize, now: Instant) {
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
            Packet::Have(have) => (have.client, true),
            Packet::Part(part) => (part.client, true),
            _ => return,
        };
        let Some(&index) = self.by_id.get(&id) else { return };
        let client = &mut self.clients[index];
        match client.session.on_packet(self.group, packet, now) {
            Step::Wait(_) => {}
            // The next window of a large command or result is not a retry.
            Step::Send if is_transfer => self.fragments.extend(client.session.packets().map(<[u8]>::to_vec)),
            Step::Send => self.again(index),
            Step::Done => {
                let verdict = client.model.check(client.session.result(packet));
                self.written_bytes += client.model.written_bytes();
                let latency = now.saturating_duration_since(client.arrived);
                self.outcome.checked += 1;
                if self.phase == Phase::Measure {
                    self.outcome.requests += 1;
                    self.seconds.iter_mut().for_each(|seconds| seconds.record(now, latency));
                    self.outcome.latency.saturating_record(latency.as_nanos() as u64);
                }
                if let Err(mut text) = verdict {
                    if let Packet::Reply(reply) = packet {
                        text = format!("{text} (reply {})", describe(reply));
                    }
                    self.failed(index, text, now);
                } else {
                    self.answered(index, now);
                }
            }
            Step::Failed(error) => self.failed(index, error.to_string(), now),
        }
    }

    /// Sends a request once more, perhaps under another name.
    fn again(&mut self, index: usize) {
        self.outcome.retries += 1;
        self.outbox.push(index);
        if self.by_id.get(&self.clients[index].session.id()) != Some(&index) {
            self.rename(index);
        }
    }

    fn rename(&mut self, index: usize) {
        self.by_id.retain(|_, of| *of != index);
        self.by_id.insert(self.clients[index].session.id(), index);
    }

    /// A session is free again.
    fn answered(&mut self, index: usize, now: Instant) {
        match &mut self.arrivals {
            Some(arrivals) => arrivals.is_idle(index),
            None => self.next(index, now),
        }
    }

    fn on_time(&mut self, index: usize, now: Instant) {
        let client = &mut self.clients[index];
        if !client.session.is_busy() {
            return;
        }
        match client.session.on_time(self.group, now) {
            Step::Send => {
                // One lost packet is no reason to leave a leader that answers the other sessions.
                if now.saturating_duration_since(self.heard_at) < self.group.retry() * 2 {
                    client.session.set_target(self.leader);
                }
                self.again(index);
            }
            Step::Failed(error) => self.failed(index, error.to_string(), now),
            Step::Wait(_) | Step::Done => {}
        }
    }

    /// Counts an error. The session goes on, but not in the end: there would be no end of it.
    fn failed(&mut self, index: usize, error: String, now: Instant) {
        self.outcome.errors += 1;
        if self.outcome.error_samples.len() < ERROR_SAMPLES {
            self.outcome.error_samples.push(error);
        }
        self.renew(index);
        if self.phase != Phase::Drain {
            self.answered(index, now);
        }
    }

    /// A session of which it is not known what its keys hold goes on with other keys.
    fn renew(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.session.renew();
        client.model = self.control.model(client.session.id(), &self.load);
        self.rename(index);
    }

    /// What another replica says does not get here any more: its requests go to the leader at once.
    fn follow(&mut self, leader: usize) {
        let (now, mut leaves) = (Instant::now(), vec![false; self.clients.len()]);
        self.outbox.iter().for_each(|index| leaves[*index] = true);
        for (index, leaves) in leaves.into_iter().enumerate() {
            let session = &mut self.clients[index].session;
            if leaves || !session.ask_now(self.group, leader, now) {
                session.set_target(leader);
            } else {
                self.again(index);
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
        // The last session to be sent elsewhere decides; the others learn of it here.
        let moved =
            self.outbox.iter().rev().map(|&i| self.clients[i].session.target()).find(|&t| t != self.leader);
        if let Some(leader) = moved {
            self.leader = leader;
            link.socket.connect(self.group.members()[leader])?;
            self.follow(leader);
        }
        let clients = &self.clients;
        // Packets of one length leave as one.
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
    format!("to request {} of session {:016x} in view {}", reply.request, reply.client, reply.view)
}

#[cfg(test)]
mod tests;
