//! A client for processes that are no members: a thread with a socket of its own.

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::bell::Listener;
use super::calls::Calls;
use super::desk::{Counter, Desk, Job, wait_for};
use super::rows::Rows;
use super::session::Group as Members;
use super::{Call, Reason, Ticket, WriteError, verbs};
use crate::app::App;
use crate::config::group::Group;
use crate::machine::Verb;

/// Requests that are under way at a time.
const REQUESTS_MAX: usize = 1024;
/// Datagrams, and wishes of callers, taken between two looks at the others.
const BURST: usize = 64;

/// A client of a replicated [`App`]: the requests of a [`Node`](crate::Node), from outside the group.
///
/// It can be cloned and shared. The last one that is dropped ends its thread.
pub struct Client<A> {
    raw: RawClient,
    app: PhantomData<fn() -> A>,
}

impl<A> Clone for Client<A> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), app: PhantomData }
    }
}

impl<A> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

impl<A: App> Client<A> {
    /// A client of this group. Opens a socket; nobody is asked yet.
    pub fn connect(group: &Group) -> io::Result<Self> {
        Ok(Self { raw: RawClient::connect(group)?, app: PhantomData })
    }

    /// Has a command executed: exactly once, whoever leads.
    pub fn write(&self, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, None)
    }

    /// [`Self::write`], exactly once also if this process ends and its next life repeats it.
    pub fn write_as(&self, ticket: Ticket, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, Some(ticket))
    }

    /// The first [`Ticket`] of a new session.
    pub fn session(&self) -> Call<Ticket, WriteError> {
        verbs::session(&self.raw.0.desk)
    }

    /// Asks a question. The answer holds everything that was answered before.
    pub fn read(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read::<A>(&self.raw.0.desk, &query)
    }
}

/// A client of a replicated [`StateMachine`](crate::StateMachine).
#[derive(Clone, Debug)]
pub struct RawClient(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    desk: Desk,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.desk.counter.bell.ring();
        if let Some(thread) = self.thread.take() {
            wait_for(thread);
        }
    }
}

impl RawClient {
    /// A client of this group. Opens a socket; nobody is asked yet.
    pub fn connect(group: &Group) -> io::Result<Self> {
        let any: SocketAddr = match group.is_ipv6() {
            true => (Ipv6Addr::UNSPECIFIED, 0).into(),
            false => (Ipv4Addr::UNSPECIFIED, 0).into(),
        };
        let members = Members::with_key_of(group).map_err(io::Error::other)?;
        let socket = UdpSocket::bind(any)?;
        socket.set_nonblocking(true)?;
        let (desk, jobs) = Desk::new(REQUESTS_MAX)?;
        let stop = Arc::new(AtomicBool::new(false));
        let line = Line {
            calls: Calls::new(members.clone(), 0),
            rows: Rows::default(),
            group: members,
            socket,
            jobs,
            counter: Arc::clone(&desk.counter),
            stop: Arc::clone(&stop),
        };
        let thread = std::thread::Builder::new().name("electrode-client".into()).spawn(|| line.run())?;
        Ok(Self(Arc::new(Inner { desk, stop, thread: Some(thread) })))
    }

    /// Has a command executed once.
    pub fn write(&self, command: Vec<u8>) -> Call<Vec<u8>, WriteError> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Write, command, None).await })
    }

    /// Asks a question.
    pub fn read(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Read, query, None).await.map_err(WriteError::into_reason) })
    }
}

/// What the thread has.
struct Line {
    calls: Calls,
    rows: Rows,
    group: Members,
    socket: UdpSocket,
    jobs: Receiver<Job>,
    counter: Arc<Counter>,
    stop: Arc<AtomicBool>,
}

impl Line {
    fn run(mut self) {
        let (mut listener, mut buffer) = (Listener::default(), [0; 2048]);
        let mut packet = Vec::new();
        let reason = loop {
            if self.stop.load(Ordering::Relaxed) {
                break "the client was dropped".to_owned();
            }
            let taken = self.take_jobs();
            let heard = match self.receive(&mut buffer) {
                Ok(heard) => heard,
                Err(error) => break format!("its socket failed: {error}"),
            };
            self.calls.on_time(Instant::now());
            self.send(&mut packet);
            self.calls.wake_callers();
            if taken || heard {
                continue;
            }
            listener.arm(&self.counter.bell);
            if !self.take_jobs() && !self.stop.load(Ordering::Relaxed) {
                self.sleep();
            }
            listener.disarm(&self.counter.bell);
        };
        self.counter.close(&reason);
        self.calls.stop(&reason);
    }

    fn take_jobs(&mut self) -> bool {
        let mut taken = false;
        for job in self.jobs.try_iter().take(BURST) {
            taken = true;
            match job {
                Job::Request(request) => self.calls.begin(request, Instant::now()),
                // Only a member has a state: nobody asks a client.
                Job::Look { .. } => {}
            }
        }
        taken
    }

    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        for count in 0..BURST {
            match self.socket.recv(buffer) {
                Ok(length) => {
                    let now = Instant::now();
                    self.rows.receive(&self.group, &buffer[..length], now, |packet| {
                        self.calls.on_packet(packet, now)
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(count > 0),
                Err(error) if is_passing(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn send(&mut self, packet: &mut Vec<u8>) {
        while let Some(outgoing) = self.calls.take_outgoing() {
            // What does not leave is lost like any datagram, whatever the reason: the timers go on.
            let send = |member: usize, datagram: &[u8]| {
                drop(self.socket.send_to(datagram, self.group.members()[member]))
            };
            let now = Instant::now();
            for (member, payload) in outgoing.iter() {
                if !self.rows.keep(member, payload, now) {
                    self.group.encode_payload(payload, packet);
                    send(member, packet);
                }
            }
            self.rows.send(&self.group, now, send);
            self.calls.sent(outgoing);
        }
    }

    fn sleep(&self) {
        let until = self.calls.deadline().map(|at| at.saturating_duration_since(Instant::now()));
        let time = until.unwrap_or(Duration::from_secs(3600));
        let time = Timespec { tv_sec: time.as_secs() as i64, tv_nsec: time.subsec_nanos().into() };
        let mut fds =
            [PollFd::new(&self.socket, PollFlags::IN), PollFd::new(&self.counter.bell, PollFlags::IN)];
        // A signal ends it early, which does no harm.
        let _ = poll(&mut fds, Some(&time));
    }
}

/// Errors that say something about one packet or one moment and not about the socket: a peer that is down
/// answers with ICMP, a full buffer or an unresolved neighbour drops, a route or a filter forbids. The timers go on.
pub fn is_passing(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::WouldBlock
            | Kind::TimedOut
            | Kind::Interrupted
            | Kind::ConnectionRefused
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
    ) || matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::EINVAL | libc::EACCES | libc::EPERM))
}
