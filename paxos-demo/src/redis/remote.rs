//! The session of one connection with the group, asynchronously.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;

use super::presence::Presence;
use crate::store::KvStore;
use crate::store::session::{Group, RequestError, Session, Step, random_id};
use electrode_replica::Verb;
use electrode_replica::client::session::Commands;
use electrode_replica::client::socket::{is_passing, open_socket};
use electrode_replica::node::local::{LocalClient, LocalTransport};
use electrode_replica::node::process::NodeStatus;
use electrode_replica::wire::message::Packet;

/// Longest datagram that is read: more than an MTU of 1500 carries.
const DATAGRAM_BYTES: usize = 2048;

/// Longest result that takes no room of the long ones.
const SHORT_BYTES: usize = 64 * 1024;
/// What all connections together may hold of short results that come in parts. A few copies of each are made.
const SHORT_BYTES_MAX: usize = 4 << 20;
/// What all connections together may hold of long ones.
const LONG_BYTES_MAX: usize = 16 << 20;
/// Unit of the budget.
pub(super) const PERMIT_BYTES: usize = 1024;

const DISCONNECTED: RequestError = RequestError::TryAgain { reason: "the client has disconnected" };

/// What so many bytes take of a budget.
pub fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX)
}

/// The budget of all connections of a server.
pub fn budget(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes / PERMIT_BYTES))
}

/// Room for results that come in parts, shared by all connections of a server. The long ones have theirs apart: a few
/// of them are all that there is room for, and the many short ones do not wait behind them.
#[derive(Clone, Debug)]
pub struct Room {
    short: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl Default for Room {
    fn default() -> Self {
        Self { short: budget(SHORT_BYTES_MAX), long: budget(LONG_BYTES_MAX) }
    }
}

impl Room {
    async fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit, AcquireError> {
        let budget = if bytes <= SHORT_BYTES { &self.short } else { &self.long };
        Arc::clone(budget).acquire_many_owned(permits(bytes)).await
    }
}

/// A session and its ways to the group.
#[derive(Debug)]
pub struct Remote {
    group: Arc<Group>,
    session: Session,
    /// Asks the own replica what it has, once somebody wants that.
    local: Option<(usize, Session)>,
    socket: UdpSocket,
    /// The member that is in this process, and the way to it.
    near: Option<(usize, LocalClient)>,
    buffer: Box<[u8; DATAGRAM_BYTES]>,
    /// One for all requests: putting it off costs nothing, while a new one wakes the runtime.
    timer: Pin<Box<Sleep>>,
    room: Room,
    /// For the last result.
    permit: Option<OwnedSemaphorePermit>,
    /// A request is abandoned once this client and the others have left.
    pub(super) client: Presence,
    pub(super) other_clients: Vec<Presence>,
}

// Released as unwind safe. The timer and the local transport would remove these auto traits.
impl std::panic::UnwindSafe for Remote {}
impl std::panic::RefUnwindSafe for Remote {}

impl Remote {
    /// Opens a socket in the namespace of the calling thread.
    pub async fn open(group: Arc<Group>, target: usize, room: Room) -> io::Result<Self> {
        let socket = open_socket(&group)?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            group,
            session: Session::new(target).with_discovery(),
            local: None,
            socket: UdpSocket::from_std(socket)?,
            near: None,
            buffer: Box::new([0; DATAGRAM_BYTES]),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            room,
            permit: None,
            client: Presence::default(),
            other_clients: Vec::new(),
        })
    }

    /// The same, that reaches `member` through the local transport.
    #[must_use]
    pub fn beside(self, member: usize, transport: &LocalTransport) -> Self {
        Self { session: self.session.beside(member), near: Some((member, transport.place())), ..self }
    }

    /// Whether reads are answered by a member from what it has, however old.
    pub fn read_from(&mut self, member: Option<usize>) {
        if member != self.local.as_ref().map(|(member, _)| *member) {
            self.local = member.map(|member| {
                let session = Session::new(member).with_local_reads().with_discovery();
                (member, self.near.iter().fold(session, |session, (near, _)| session.beside(*near)))
            });
        }
    }

    /// The group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Whether the last result takes room that others may wait for.
    pub fn holds_room(&self) -> bool {
        self.permit.is_some()
    }

    /// How long to look out for the next request, if this client has a leader in this process to itself.
    pub(super) fn look_time(&self) -> Option<Duration> {
        self.near.as_ref().filter(|(member, _)| *member == self.session.target())?.1.look_time()
    }

    /// The last result was handed on: others may have its memory.
    pub fn release(&mut self) {
        self.permit = None;
    }

    /// What a member says of itself, unless question or answer is lost.
    pub async fn status(&mut self, member: usize) -> Option<NodeStatus> {
        let Self { group, socket, buffer, .. } = self;
        let (asked, mut question) = (random_id(), Vec::new());
        group.encode_status_request(asked, &mut question);
        socket.send_to(&question, group.members().get(member)?).await.ok()?;
        let until = Instant::now() + group.retry();
        loop {
            let length =
                tokio::time::timeout_at(until.into(), socket.recv(&mut buffer[..])).await.ok()?.ok()?;
            if let Some(Packet::StatusReply { nonce, json }) =
                group.parse(group.decrypt(&mut buffer[..length]))
                && nonce == asked
            {
                return serde_json::from_slice(json).ok();
            }
        }
    }

    /// Has a checked command executed once and returns its result.
    pub async fn request(&mut self, command: &[u8]) -> Result<Vec<u8>, RequestError> {
        self.request_as(KvStore::verb(command), command).await
    }

    /// The same for whoever knows what the command wants.
    pub(super) async fn request_as(&mut self, verb: Verb, command: &[u8]) -> Result<Vec<u8>, RequestError> {
        self.release();
        let Self { group, session, local, socket, near, buffer, timer, room, permit, client, other_clients } =
            self;
        let is_abandoned =
            |waited| client.has_left(waited) && other_clients.iter().all(|other| other.has_left(waited));
        if is_abandoned(Duration::ZERO) {
            return Err(DISCONNECTED);
        }
        let session = match local {
            Some((member, local)) if verb == Verb::Read => {
                local.set_target(*member);
                local
            }
            _ => session,
        };
        let mut now = Instant::now();
        session.begin_as(group, verb, command, now);
        let mut step = Step::Send;
        loop {
            let waited = now.saturating_duration_since(session.started());
            let until = match step {
                Step::Send if is_abandoned(waited) => {
                    let unknown = RequestError::Unknown {
                        waited_ms: waited.as_millis() as u64,
                        sends: session.sends(),
                    };
                    session.renew();
                    return Err(if verb == Verb::Read { DISCONNECTED } else { unknown });
                }
                // A long result is not asked for before there is room for it.
                Step::Send if permit.is_none() && session.pull_bytes().is_some() => {
                    let bytes = session.pull_bytes().unwrap_or_default();
                    let taken = tokio::time::timeout_at(session.deadline(group).into(), room.take(bytes));
                    match taken.await {
                        Ok(Ok(taken)) => *permit = Some(taken),
                        Ok(Err(_)) | Err(_) => step = session.on_time(group, Instant::now()),
                    }
                    continue;
                }
                Step::Send => {
                    match near {
                        Some((member, place)) if *member == session.target() => {
                            session.packets().for_each(|packet| place.send(packet));
                            if let Some(reply) = place.receive_at_once()
                                && let Ok(packet) = Packet::parse(&reply)
                            {
                                // A client that is always answered so must not keep the thread to itself.
                                tokio::task::consume_budget().await;
                                step = session.on_packet(group, &packet, now);
                                if let Step::Done = step {
                                    return Ok(session.take_result(&packet));
                                }
                                now = Instant::now();
                                continue;
                            }
                        }
                        _ => {
                            let target = group.members()[session.target()];
                            for packet in session.packets() {
                                // Lost like any datagram; the timer sends again.
                                let _ = socket.send_to(packet, target).await;
                            }
                        }
                    }
                    session.resend_at()
                }
                Step::Wait(until) => until,
                Step::Failed(error) => return Err(error),
                Step::Done => unreachable!("returned where the reply is"),
            };
            timer.as_mut().reset(until.into());
            let reply;
            let heard = tokio::select! {
                biased;
                payload = near_reply(near) => {
                    reply = payload;
                    Packet::parse(&reply).ok()
                }
                received = socket.recv(&mut buffer[..]) => match received {
                    Ok(length) => group.parse(group.decrypt(&mut buffer[..length])),
                    Err(error) => {
                        if !is_passing(&error) {
                            tokio::time::sleep_until(until.into()).await;
                        }
                        None
                    }
                },
                () = timer.as_mut() => None,
            };
            now = Instant::now();
            step = match heard {
                Some(packet) => match session.on_packet(group, &packet, now) {
                    Step::Done => {
                        // The requests behind this one have stalled too.
                        client.has_left(now.saturating_duration_since(session.started()));
                        return Ok(session.take_result(&packet));
                    }
                    step => step,
                },
                None => session.on_time(group, now),
            };
        }
    }
}

/// The next reply of the member that is in this process.
async fn near_reply(near: &mut Option<(usize, LocalClient)>) -> Vec<u8> {
    match near {
        Some((_, place)) => place.receive().await,
        None => std::future::pending().await,
    }
}
