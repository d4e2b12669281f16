//! The clients of one group. Unlike those of [`crate::lab::workload`], they can have a socket each, and they pause between turns.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode_replica::internal::client::ignore_transient;
use electrode_replica::internal::wire::message::Packet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::network::LEADER;
use super::{BenchError, failed};
use crate::lab::cluster::{Cluster, ClusterError};
use crate::lab::stop::Stop;
use crate::lab::workload::model::Model;
use crate::lab::workload::{Load, LoadError, Outcome};
use crate::store::session::{Group, Session, Step};

/// How often the sessions' timers and Ctrl-C are checked.
const TIMER_INTERVAL: Duration = Duration::from_millis(5);
/// After this many packets in a row, the clients yield the CPU, because a veth's receive ring holds only 256.
const BURST_MAX: usize = 128;

pub(super) struct Clients {
    group: Group,
    /// The time between two arrivals in an open loop.
    interval: Option<Duration>,
    /// Session i uses socket i modulo their number.
    sockets: Vec<UdpSocket>,
    /// Each session has a model of its keys, and the time at which its request arrived.
    sessions: Vec<(Session, Model, Instant)>,
    by_id: HashMap<u64, usize>,
    idle: VecDeque<usize>,
    /// The packets sent since the other hosts last ran.
    burst: usize,
    pub written_bytes: u64,
    pub outcome: Outcome,
}

impl Clients {
    pub(crate) fn new(cluster: &Cluster, load: Load, sockets: usize) -> Result<Self, BenchError> {
        // The usual soft limit of 1024 descriptors is too low for a socket per client. If it stays, opening one reports that.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        let keys = load.keys.map(|keys| keys.share(load.clients));
        let model = |id| Model::new(id, load.payload_bytes).with_reads(load.reads).with_keys(keys);
        let (group, mut longest) = (cluster.group(), Vec::new());
        model(0).longest_command(&mut longest);
        group.check(&longest).map_err(LoadError::from)?;
        let sockets = (0..sockets).map(|_| cluster.client_socket()).collect::<Result<Vec<_>, _>>()?;
        sockets.iter().try_for_each(|socket| socket.set_nonblocking(true)).map_err(failed)?;
        let session = |_| (Session::new(LEADER), model(fastrand::u64(..)), Instant::now());
        Ok(Self {
            group,
            interval: load.rate.map(|rate| Duration::from_secs_f64(1.0 / rate)),
            sockets,
            sessions: (0..load.clients).map(session).collect(),
            by_id: HashMap::new(),
            idle: (0..load.clients).collect(),
            burst: 0,
            written_bytes: 0,
            outcome: Outcome::default(),
        })
    }

    /// Starts requests for `duration`, and waits for all their responses. Fails if one is wrong or missing.
    pub(crate) fn run_for(&mut self, duration: Duration, stop: &Stop) -> Result<(), BenchError> {
        let (mut command, mut buffer) = (Vec::new(), vec![0; usize::from(u16::MAX)]);
        let start = Instant::now();
        let (mut now, mut arrival, mut timers_at) = (start, start, start + TIMER_INTERVAL);
        while now < (start + duration).max(arrival) || self.idle.len() < self.sessions.len() {
            if stop.requested() {
                return Err(ClusterError::Interrupted.into());
            }
            while (arrival..start + duration).contains(&now)
                && let Some(index) = self.idle.pop_front()
            {
                let (session, model, arrived) = &mut self.sessions[index];
                command.clear();
                model.next(&mut command);
                session.begin(&self.group, &command, now);
                *arrived = if self.interval.is_some() { arrival } else { now };
                arrival += self.interval.unwrap_or_default();
                self.send(index).map_err(failed)?;
            }
            if now >= timers_at {
                timers_at = now + TIMER_INTERVAL;
                self.on_time(now).map_err(failed)?;
            }
            let wake_at = if arrival > now { arrival.min(timers_at) } else { timers_at };
            self.receive(&mut buffer, wake_at).map_err(failed)?;
            now = Instant::now();
        }
        self.outcome.seconds += (now - start).as_secs_f64();
        Ok(())
    }

    fn send(&mut self, index: usize) -> io::Result<()> {
        let (session, socket) = (&self.sessions[index].0, &self.sockets[index % self.sockets.len()]);
        // A session may take a new ID before any send.
        self.by_id.insert(session.id(), index);
        for packet in session.packets() {
            if self.burst == BURST_MAX {
                self.burst = 0;
                std::thread::yield_now();
            }
            self.burst += 1;
            ignore_transient(socket.send_to(packet, self.group.members()[session.target()]))?;
        }
        Ok(())
    }

    /// Waits until a socket is readable, and handles all queued datagrams.
    fn receive(&mut self, buffer: &mut [u8], deadline: Instant) -> io::Result<()> {
        let timeout = Timespec::try_from(deadline.saturating_duration_since(Instant::now())).ok();
        let mut polled = Vec::from_iter(self.sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN)));
        ignore_transient(poll(&mut polled, timeout.as_ref()).map_err(io::Error::from))?;
        self.burst = 0;
        for index in Vec::from_iter((0..polled.len()).filter(|index| !polled[*index].revents().is_empty())) {
            while let Some(length) = ignore_transient(self.sockets[index].recv(buffer))? {
                if let Some(packet) = self.group.parse(self.group.decrypt(&mut buffer[..length])) {
                    self.on_packet(&packet, Instant::now())?;
                }
            }
        }
        Ok(())
    }

    fn on_packet(&mut self, packet: &Packet<'_>, now: Instant) -> io::Result<()> {
        let id = match packet {
            Packet::Reply(reply) => reply.client,
            Packet::Fragment(fragment) => fragment.client,
            _ => return Ok(()),
        };
        let Some(&index) = self.by_id.get(&id) else { return Ok(()) };
        let (session, model, arrived) = &mut self.sessions[index];
        match session.on_packet(&self.group, packet, now) {
            Step::Wait(_) => {}
            Step::Send => self.send(index)?,
            Step::Failed(error) => return Err(io::Error::other(error)),
            Step::Done => {
                let verdict = model.check(session.result(packet));
                verdict.map_err(|text| io::Error::other(format!("a response was wrong: {text}")))?;
                self.written_bytes += model.written_bytes();
                self.outcome.checked += 1;
                self.outcome.requests += 1;
                self.outcome.latency.saturating_record((now - *arrived).as_nanos() as u64);
                self.idle.push_back(index);
            }
        }
        Ok(())
    }

    fn on_time(&mut self, now: Instant) -> io::Result<()> {
        for index in 0..self.sessions.len() {
            let session = &mut self.sessions[index].0;
            match session.is_busy().then(|| session.on_time(&self.group, now)) {
                Some(Step::Send) => {
                    session.set_target(LEADER);
                    self.outcome.retries += 1;
                    self.send(index)?;
                }
                Some(Step::Failed(error)) => return Err(io::Error::other(error)),
                _ => {}
            }
        }
        Ok(())
    }
}
