//! Redis clients (RESP2 and RESP3) of the group: any replica serves, each connection is a client session of
//! its own.
//!
//! It runs on a thread of its own and talks to the group like any client, over UDP, and to the replica beside it through a
//! [local transport](electrode_replica::node::local), so no client can stop the replica's loop. Requests of one connection are executed in order, and
//! together as far as they are there.
//!
//! | file | |
//! |---|---|
//! | [`wire`], `reply` | bytes to arguments, replies to bytes; bounded |
//! | [`doors`], [`certificate`] | TCP, TLS and Unix sockets |
//! | [`connection`] | one client's bytes, requests and limits |
//! | `catalog` | every command, and who executes it |
//! | [`local`], `info` | what is answered without the group |
//! | [`passwords`] | who is let in |
//! | `outcome`, `options` | what a request means to the group, errors as Redis words them |
//! | `databases` | SELECT: keys as the store names them |
//! | `keys` | KEYS and RANDOMKEY |
//! | [`pipeline`] | what was sent ahead, in few datagrams |
//! | `transaction` | MULTI: what is executed together |
//! | `optimistic`, `sandbox` | what runs here, on copies of its keys, and of which the group executes the effects |
//! | `composed`, `float` | commands that are made of others |
//! | [`scripts`], `script_cache`, `lua` | EVAL |
//! | [`remote`] | the session of one connection with the group |
//! | `presence` | whether a waiting client has disconnected |

mod catalog;
pub mod certificate;
mod closing;
mod composed;
pub mod connection;
mod databases;
pub mod doors;
mod float;
mod info;
mod keys;
pub mod local;
mod lua;
mod optimistic;
mod options;
mod outcome;
pub mod passwords;
pub mod pipeline;
mod presence;
pub mod remote;
mod reply;
mod sandbox;
mod script_cache;
pub mod scripts;
mod transaction;
pub mod wire;

/// Translates Redis requests into store commands, and their outcomes into replies.
pub mod command {
    pub use super::catalog::translate;
    pub use super::outcome::{Refusal, Shape};
}

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use self::closing::Closing;
use self::connection::{Connection, Socket};
pub use self::doors::{CONNECTIONS_MAX, INPUT_BYTES_MAX};
use self::doors::{Doors, Guest};
use self::local::{Client, Shared};
use self::optimistic::Scheduler;
use self::pipeline::Pipeline;
use self::presence::Presence;
use self::remote::{Remote, Room};
use self::scripts::Scripts;
use crate::store::session::Group;
use electrode_replica::node::local::LocalTransport;

/// Descriptors for everything else: refused connections, those of the metrics listener, and at least half for the replica itself.
const OTHER_DESCRIPTORS: u64 = 256;
/// Connections beyond those that are told so in peace.
const TURNED_AWAY_MAX: usize = 64;
/// Connections that are read before the leader has its turn. With all at once, the clients would have nothing to do meanwhile, and then
/// this thread nothing.
const WAVE: usize = 16;
/// Steps of connections after which the next wave is read all the same: more than one takes.
const POLLS_MAX: u32 = 256;
/// Pause after a failed accept: without descriptors it fails again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Time for a client to agree on how to encrypt.
const GREETING_TIME: Duration = Duration::from_secs(10);
/// After so much silence a client is asked (by TCP) whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// The front-end of one replica; dropping it closes all connections.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    closing: Arc<Closing>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Serves `listener`. The group is reached from the network namespace of the calling thread; member
    /// `target` is asked first.
    pub fn start(listener: std::net::TcpListener, group: Group, target: usize) -> io::Result<Self> {
        Self::open(Doors { tcp: Some(listener), ..Doors::default() }, group, target, None)
    }

    /// The same for whoever comes in by one of these doors. If member `target` is in this process, `transport` leads to it.
    pub fn open(
        doors: Doors,
        group: Group,
        target: usize,
        transport: Option<LocalTransport>,
    ) -> io::Result<Self> {
        let address = doors.address()?.unwrap_or_else(|| SocketAddr::from(([0; 4], 0)));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        if let Some(transport) = transport.clone() {
            runtime.on_thread_park(move || transport.ring());
        }
        runtime.max_io_events_per_tick(WAVE).event_interval(POLLS_MAX);
        let runtime =
            runtime.thread_name("script").thread_stack_size(lua::STACK_BYTES).enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let closing = Arc::<Closing>::default();
        let shared = Arc::clone(&closing);
        let thread = std::thread::Builder::new().name("resp".into()).spawn(move || {
            runtime.block_on(async {
                if let Some(transport) = transport.clone() {
                    tokio::spawn(transport.hand_out(tokio::task::yield_now));
                }
                tokio::select! {
                    result = accept(doors, address, (group, transport), target, shared) => {
                        if let Err(error) = result {
                            tracing::error!("the Redis front-end has stopped: {error}");
                        }
                    }
                    _ = stopped => {}
                }
            });
            // Connections end with the runtime; nobody waits for a script.
            runtime.shutdown_background();
        })?;
        Ok(Self { address, closing, stop: Some(stop), thread: Some(thread) })
    }

    /// Begins no more requests: a connection ends once it has the answers to those before. Whether all of them have; to be asked until then.
    pub fn close(&self) -> bool {
        self.closing.begin();
        self.closing.is_done()
    }

    /// Where it listens; port 0 if that is on no network.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn accept(
    mut doors: Doors,
    address: SocketAddr,
    (group, transport): (Group, Option<LocalTransport>),
    target: usize,
    closing: Arc<Closing>,
) -> io::Result<()> {
    let passwords = std::mem::take(&mut doors.passwords);
    let limits = doors.limits;
    let doors = doors.open()?;
    let connections_max = connections_max(limits.connections);
    let server = Context {
        group: Arc::new(group),
        transport,
        budget: connection::budget(limits.input_bytes),
        pipeline_budget: connection::budget(limits.input_bytes),
        argument_bytes_max: limits.argument_bytes,
        room: Room::default(),
        scheduler: Arc::default(),
        closing,
        shared: Arc::new(Shared {
            clients: AtomicUsize::new(0),
            clients_max: connections_max,
            served: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            errors: Mutex::default(),
            said: Mutex::default(),
            started: Instant::now(),
            replica: target,
            port: address.port(),
            scripts: Scripts::default(),
            passwords,
        }),
    };
    let slots = Arc::new(Semaphore::new(connections_max));
    let turned_away = Arc::new(Semaphore::new(TURNED_AWAY_MAX));
    let mut number = 0;
    loop {
        let Ok(guest) = doors.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        number += 1;
        match Arc::clone(&slots).try_acquire_owned() {
            Ok(slot) => {
                let server = server.clone();
                match guest {
                    Guest::Tcp(stream) => {
                        prepare(&stream);
                        tokio::spawn(serve(
                            stream.as_raw_fd(),
                            stream,
                            Some(AsFd::as_fd),
                            server,
                            number,
                            slot,
                        ));
                    }
                    Guest::Tls(stream, certificate) => {
                        prepare(&stream);
                        let greeting = certificate.acceptor().accept(stream);
                        tokio::spawn(async move {
                            // Whoever does not encrypt, or says nothing, is no client.
                            if let Ok(Ok(stream)) = timeout(GREETING_TIME, greeting).await {
                                serve(stream.get_ref().0.as_raw_fd(), stream, None, server, number, slot)
                                    .await;
                            }
                        });
                    }
                    Guest::Unix(stream) => drop(tokio::spawn(serve(
                        stream.as_raw_fd(),
                        stream,
                        Some(AsFd::as_fd),
                        server,
                        number,
                        slot,
                    ))),
                }
            }
            Err(_) => {
                let Ok(place) = Arc::clone(&turned_away).try_acquire_owned() else { continue };
                match guest {
                    Guest::Tcp(stream) => drop(tokio::spawn(turn_away(stream, place))),
                    Guest::Unix(stream) => drop(tokio::spawn(turn_away(stream, place))),
                    Guest::Tls(..) => {}
                }
            }
        }
    }
}

fn prepare(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(stream).set_tcp_notsent_lowat(connection::UNSENT_BYTES);
    let _ = SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
}

async fn turn_away(mut stream: impl AsyncRead + AsyncWrite + Unpin, _place: OwnedSemaphorePermit) {
    // A few bytes into an empty buffer.
    let _ = stream.write_all(b"-ERR max number of clients reached\r\n").await;
    connection::part(stream).await;
}

/// Takes as many descriptors as this process may have, and says for how many connections they are enough.
fn connections_max(asked: usize) -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let wanted = 2 * asked as u64 + OTHER_DESCRIPTORS;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // `None` is without a limit.
    let possible = maximum.map_or(wanted, |maximum| maximum.min(wanted));
    let current = current.unwrap_or(u64::MAX);
    let raised = current < possible
        && setrlimit(Resource::Nofile, Rlimit { current: Some(possible), maximum }).is_ok();
    let descriptors = if raised { possible } else { current };
    let connections = descriptors.saturating_sub(OTHER_DESCRIPTORS) / 2;
    usize::try_from(connections).unwrap_or(usize::MAX).clamp(1, asked.max(1))
}

/// What a connection needs of its server.
#[derive(Clone)]
struct Context {
    group: Arc<Group>,
    transport: Option<LocalTransport>,
    budget: Arc<Semaphore>,
    /// Apart from `budget`, so that long pipelines do not block large requests.
    pipeline_budget: Arc<Semaphore>,
    argument_bytes_max: usize,
    room: Room,
    scheduler: Arc<Scheduler>,
    closing: Arc<Closing>,
    shared: Arc<Shared>,
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    descriptor: RawFd,
    mut stream: S,
    socket: Option<Socket<S>>,
    server: Context,
    number: u64,
    _slot: OwnedSemaphorePermit,
) {
    let Context {
        group,
        transport,
        budget,
        pipeline_budget,
        argument_bytes_max,
        room,
        scheduler,
        closing,
        shared,
    } = server;
    let mut remote = match Remote::open(group, shared.replica, room).await {
        Ok(remote) => match &transport {
            Some(transport) => remote.beside(shared.replica, transport),
            None => remote,
        },
        Err(error) => {
            let text = format!("-ERR cannot reach the group: {error}\r\n");
            let _ = stream.write_all(text.as_bytes()).await;
            return;
        }
    };
    remote.client = Presence::new(descriptor);
    shared.clients.fetch_add(1, Ordering::Relaxed);
    shared.served.fetch_add(1, Ordering::Relaxed);
    let client = Client::new(Arc::clone(&shared), number);
    // A client that goes away, whenever it does, is no error.
    let connection = Connection::new(stream, client, Pipeline::new(remote), budget).with_closing(closing);
    let _ = connection
        .with_read_ahead(pipeline_budget)
        .with_socket(socket)
        .with_scheduler(scheduler)
        .with_arguments_of(argument_bytes_max)
        .serve()
        .await;
    shared.clients.fetch_sub(1, Ordering::Relaxed);
}
