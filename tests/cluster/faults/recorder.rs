//! Clients that record a history for the linearizability checker. All sessions share one thread.
//!
//! Each client has one request in flight, on one of a dozen shared keys. Keys are retired regularly, so that
//! a request with an unknown outcome overlaps few others ([`paxos_demo::simulate::linearize::number`]). Clients also
//! write some write-once keys, which must exist at the end of the run.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use electrode::internal::abi::HEADER_BYTES;
use electrode_replica::internal::client::ReadBatcher;
use electrode_replica::internal::wire::message::{ClientReply, Packet};
use electrode_store::session::{Group, RequestError, Session, Step};
use electrode_store::{Command, Outcome};
use paxos_demo::lab::cluster::Cluster;
use paxos_demo::simulate::linearize::number::{Answer, NumberOperation, Request};

/// Keys in use at a time.
const KEYS: usize = 12;
/// Number of requests after which a shared key is replaced by a new one.
const KEY_REQUESTS: u32 = 600;
/// A request with an unknown outcome counts as this many, because each one can double the checker's work.
const UNKNOWN_WEIGHT: u32 = KEY_REQUESTS / 3;
/// One in this many requests writes a write-once key.
const WRITE_ONCE_EVERY: u32 = 16;

/// The sequence number of a shared key.
pub type Key = u32;

#[derive(Default)]
pub struct History {
    pub keys: BTreeMap<Key, Vec<NumberOperation>>,
    /// Acknowledged write-once keys and their values.
    pub write_once: BTreeMap<String, i64>,
    /// Completed requests of all kinds.
    pub answered: u64,
    /// Requests with an unknown outcome.
    pub unknown: u64,
    /// Requests rejected with the guarantee that they were not applied.
    pub refused: u64,
    /// Retransmissions.
    pub retries: u64,
}

pub fn key_name(key: Key) -> String {
    format!("key{key}")
}

/// A client's current request.
enum Task {
    Shared { key: Key, request: Request },
    WriteOnce { name: String, number: i64 },
}

struct Client {
    session: Session,
    task: Option<Task>,
    invoked_at: u64,
    /// Index into `Run::groups`: 0 for the default request timeout, 1 for the short one.
    group: usize,
    /// The member to which this client first sends its reads. `None` means the leader.
    read_target: Option<usize>,
}

/// The running clients.
pub struct Recorder {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: JoinHandle<History>,
}

impl Recorder {
    /// Starts clients that wait for `pause` between requests. Half of them have a short timeout, to produce
    /// unknown outcomes. Reads are spread over the first `readers` members, or go to the leader if that is 0.
    pub fn start(cluster: &Cluster, readers: usize, clients: usize, pause: Duration, seed: u64) -> Self {
        Self::start_on(1, cluster, readers, clients, pause, seed)
    }

    /// Like [`Self::start`], but spreads the clients over this many sockets.
    pub fn start_on(
        sockets: usize,
        cluster: &Cluster,
        readers: usize,
        clients: usize,
        pause: Duration,
        seed: u64,
    ) -> Self {
        let (sockets, group) =
            ((0..sockets).map(|_| cluster.client_socket().unwrap()).collect(), cluster.group());
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&answered));
        let groups = [group.clone(), group.clone().with_timeout(group.retry() * 5)];
        let thread = std::thread::Builder::new().name("recorder".into()).spawn(move || {
            let mut run = Run::new(sockets, groups, clients, pause, seed);
            for (i, client) in run.clients.iter_mut().enumerate() {
                client.read_target = i.checked_rem(readers);
            }
            run.run(&stopped, &count);
            run.history
        });
        Self { stop, answered, thread: thread.unwrap() }
    }

    /// Returns the number of completed requests.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Waits for the outstanding requests and returns the history.
    pub fn finish(self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

struct Run {
    sockets: Vec<UdpSocket>,
    read_batches: ReadBatcher,
    groups: [Group; 2],
    clients: Vec<Client>,
    by_id: HashMap<u64, usize>,
    /// The pending timers, as (deadline, client index). When an outdated timer fires, the client's current
    /// deadline is inserted again. The set drops the duplicate, so timers do not accumulate.
    timers: BTreeSet<(Instant, usize)>,
    pause: Duration,
    /// The shared keys in use, each with its request count.
    keys: [(Key, u32); KEYS],
    next_key: Key,
    sequence: i64,
    start: Instant,
    rng: fastrand::Rng,
    history: History,
}

impl Run {
    fn new(sockets: Vec<UdpSocket>, groups: [Group; 2], clients: usize, pause: Duration, seed: u64) -> Self {
        sockets.iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
        let now = Instant::now();
        let members = groups[0].members().len();
        let client = |i: usize| Client {
            session: Session::new(i % members),
            task: None,
            invoked_at: 0,
            group: i % 2,
            read_target: None,
        };
        let clients: Vec<_> = (0..clients).map(client).collect();
        Self {
            by_id: clients.iter().enumerate().map(|(i, c)| (c.session.id(), i)).collect(),
            timers: (0..clients.len()).map(|i| (now, i)).collect(),
            sockets,
            read_batches: ReadBatcher::default(),
            groups,
            clients,
            pause,
            keys: std::array::from_fn(|i| (i as Key, 0)),
            next_key: KEYS as Key,
            sequence: 0,
            start: now,
            rng: fastrand::Rng::with_seed(seed),
            history: History::default(),
        }
    }

    fn run(&mut self, stop: &AtomicBool, answered: &AtomicU64) {
        let mut buffer = [0; 2048];
        loop {
            for index in 0..self.sockets.len() {
                while let Ok(length) = self.sockets[index].recv(&mut buffer) {
                    self.on_datagram(self.groups[0].decrypt(&mut buffer[..length]));
                }
            }
            answered.store(self.history.answered, Ordering::Relaxed);
            let stopping = stop.load(Ordering::Relaxed);
            if stopping && self.clients.iter().all(|client| !client.session.is_busy()) {
                return;
            }
            let now = Instant::now();
            while self.timers.first().is_some_and(|(at, _)| *at <= now) {
                let Some((_, i)) = self.timers.pop_first() else { break };
                self.on_timer(i, now, stopping);
            }
            let members = self.groups[0].members();
            self.read_batches.send(&self.groups[0], now, |member, batch| {
                drop(self.sockets[0].send_to(batch, members[member]))
            });
            let until = self.timers.first().map_or(now, |(at, _)| *at);
            self.wait(until.saturating_duration_since(now).min(Duration::from_millis(20)));
        }
    }

    /// Waits for a datagram with `ppoll`, because a socket's read timeout is rounded up to scheduler ticks.
    fn wait(&self, timeout: Duration) {
        let poll =
            |socket: &UdpSocket| libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let mut polls: Vec<_> = self.sockets.iter().map(poll).collect();
        let timeout = libc::timespec { tv_sec: 0, tv_nsec: timeout.as_nanos() as _ };
        // SAFETY: the pointers refer to `polls` and a `timespec`, and both outlive the call.
        unsafe { libc::ppoll(polls.as_mut_ptr(), polls.len() as _, &raw const timeout, std::ptr::null()) };
    }

    /// Returns a timestamp for the history. Callers take one before a request's first send and one after its
    /// response, so that the interval covers the whole operation.
    fn time(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn on_timer(&mut self, i: usize, now: Instant, stopping: bool) {
        let client = &mut self.clients[i];
        if !client.session.is_busy() {
            if !stopping {
                self.start_request(i);
            }
            return;
        }
        let group = &self.groups[client.group];
        let step = client.session.on_time(group, now);
        self.handle_step(i, step);
    }

    fn start_request(&mut self, i: usize) {
        self.sequence += 1;
        let task = if self.rng.u32(0..WRITE_ONCE_EVERY) == 0 {
            Task::WriteOnce { name: format!("kept{}", self.sequence), number: self.sequence }
        } else {
            let slot = &mut self.keys[self.rng.usize(0..KEYS)];
            slot.1 += 1;
            if slot.1 > KEY_REQUESTS {
                *slot = (self.next_key, 1);
                self.next_key += 1;
            }
            let request = match self.rng.u32(0..100) {
                0..45 => Request::Get,
                45..75 => Request::Set(self.sequence << 32),
                // Large random increments make each sum unique in practice.
                75..98 => Request::IncrBy(self.rng.i64(1 << 8..1 << 24)),
                _ => Request::Del,
            };
            Task::Shared { key: slot.0, request }
        };
        let (name, request) = match &task {
            Task::Shared { key, request } => (key_name(*key), *request),
            Task::WriteOnce { name, number } => (name.clone(), Request::Set(*number)),
        };
        let command = encode(name.as_bytes(), request);
        self.clients[i].invoked_at = self.time();
        let client = &mut self.clients[i];
        client.task = Some(task);
        let group = self.groups[client.group].clone().reading_at(client.read_target);
        client.session.begin(&group, &command, Instant::now());
        self.send(i);
    }

    fn send(&mut self, i: usize) {
        let session = &self.clients[i].session;
        // A failed send counts as packet loss, and the timer retransmits.
        for packet in session.packets() {
            if !self.read_batches.try_buffer(session.target(), &packet[HEADER_BYTES..], Instant::now()) {
                let _ = self.sockets[i % self.sockets.len()]
                    .send_to(packet, self.groups[0].members()[session.target()]);
            }
        }
        self.timers.insert((session.resend_at(), i));
    }

    fn on_datagram(&mut self, datagram: &[u8]) {
        let mut replies = Vec::new();
        self.read_batches.receive(&self.groups[0], datagram, Instant::now(), |packet| {
            if let Packet::Reply(reply) = packet {
                replies.push((ClientReply { result: &[], ..*reply }, reply.result.to_vec()));
            }
        });
        replies.iter().for_each(|(reply, result)| self.on_reply(ClientReply { result, ..*reply }));
    }

    fn on_reply(&mut self, reply: ClientReply<'_>) {
        let Some(&i) = self.by_id.get(&reply.client) else { return };
        let client = &mut self.clients[i];
        let step = client.session.on_reply(&self.groups[client.group], &reply, Instant::now());
        if step == Step::Done {
            let response = decode(reply.result);
            self.history.answered += 1;
            self.complete(i, Some(response));
        } else {
            self.handle_step(i, step);
        }
    }

    fn handle_step(&mut self, i: usize, step: Step) {
        match step {
            Step::Send => {
                self.history.retries += 1;
                // The session may have a new ID.
                self.by_id.insert(self.clients[i].session.id(), i);
                self.send(i);
            }
            Step::Wait(until) => _ = self.timers.insert((until, i)),
            Step::Failed(RequestError::TryAgain { .. } | RequestError::Full) => {
                // The request is left out of the history. If it was applied after all, the checker sees an unexplained value.
                self.history.refused += 1;
                self.clients[i].task = None;
                self.schedule_next(i);
            }
            Step::Failed(
                RequestError::Unknown { .. } | RequestError::SessionLost | RequestError::Superseded,
            ) => {
                self.history.unknown += 1;
                self.complete(i, None);
            }
            Step::Failed(error @ (RequestError::NotUpgraded | RequestError::Refused)) => panic!("{error}"),
            Step::Done => unreachable!("only a reply completes a request"),
        }
    }

    fn complete(&mut self, i: usize, response: Option<Answer>) {
        let now = self.time();
        let client = &mut self.clients[i];
        match client.task.take().expect("a busy session has a task") {
            Task::Shared { key, request } => {
                if let Some(slot) = self.keys.iter_mut().find(|slot| slot.0 == key && response.is_none()) {
                    slot.1 += UNKNOWN_WEIGHT;
                }
                let operation = NumberOperation {
                    called: client.invoked_at,
                    request,
                    answered: response.map(|response| (now, response)),
                };
                self.history.keys.entry(key).or_default().push(operation);
            }
            Task::WriteOnce { name, number } => {
                if response == Some(Answer::Done) {
                    self.history.write_once.insert(name, number);
                }
            }
        }
        self.schedule_next(i);
    }

    /// Schedules the client's next request. Its session may have a new ID.
    fn schedule_next(&mut self, i: usize) {
        self.by_id.retain(|_, index| *index != i);
        self.by_id.insert(self.clients[i].session.id(), i);
        self.timers.insert((Instant::now() + self.pause, i));
    }
}

pub fn encode(key: &[u8], request: Request) -> Vec<u8> {
    let text;
    let command = match request {
        Request::Get => Command::Get { key },
        Request::Set(number) => {
            text = number.to_string();
            Command::Set { key, value: text.as_bytes() }
        }
        Request::Del => Command::Del { key },
        Request::IncrBy(delta) => Command::IncrBy { key, delta },
    };
    command.encoded().expect("short keys")
}

pub fn decode(result: &[u8]) -> Answer {
    match Outcome::parse(result).expect("the result is well-formed") {
        Outcome::Absent => Answer::Absent,
        Outcome::Done => Answer::Done,
        Outcome::Integer(number) => Answer::Number(number),
        Outcome::Value(value) => {
            Answer::Number(std::str::from_utf8(value).unwrap().parse().expect("clients write only numbers"))
        }
        other => panic!("{other:?} is an unexpected response"),
    }
}

/// Checks the write-once keys, and appends a final read of each shared key to the history.
pub fn read_all(cluster: &Cluster, history: &mut History) {
    let mut client = cluster.client().unwrap();
    let mut get = |name: &str| decode(&client.request(&encode(name.as_bytes(), Request::Get)).unwrap());
    for (name, number) in &history.write_once {
        assert_eq!(get(name), Answer::Number(*number), "{name} was acknowledged and is lost");
    }
    let last = history.keys.values().flatten().filter_map(|o| o.answered).map(|(at, _)| at).max();
    let end = last.unwrap_or(0) + 1;
    for (key, operations) in &mut history.keys {
        let response = get(&key_name(*key));
        operations.push(NumberOperation {
            called: end,
            request: Request::Get,
            answered: Some((end, response)),
        });
    }
}
