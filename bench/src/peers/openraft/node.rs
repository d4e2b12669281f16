//! A member's process. As in Electrode, one thread runs the protocol and the state machine, and another writes the log.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use electrode_store::{Command, Outcome};
use futures_util::{StreamExt, stream};
use openraft::raft::WriteOption;
use openraft::{Config, Raft, ReadPolicy, SnapshotPolicy};
use paxos_demo::lab::sync_delay::SyncDelay;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};

use super::{CLIENT_PORT, ClientError, Request, Response};
use crate::openraft_adapter::log::Log;
use crate::openraft_adapter::network::{self, Network, PORT};
use crate::openraft_adapter::state::{Machine, State};
use crate::openraft_adapter::{self, Member, frames};

/// Run one member of the openraft group of `scripts/bench --peers`.
#[derive(Debug, clap::Parser)]
pub struct Args {
    /// This member's position in HOSTS, from 0.
    #[arg(long)]
    id: usize,
    /// Log entries between two snapshots.
    #[arg(long)]
    snapshot_entries: u64,
    /// Sync the log to this new file.
    #[arg(long, value_name = "FILE")]
    wal: Option<PathBuf>,
    #[command(flatten)]
    sync_delay: SyncDelay,
    /// Read under a lease, instead of with ReadIndex.
    #[arg(long)]
    read_leases: bool,
    /// The TCP congestion control for replication [default: the host's].
    #[arg(long, value_name = "NAME")]
    tcp_congestion: Option<String>,
    /// The addresses of all members.
    hosts: Vec<IpAddr>,
}

/// Serves until the process is terminated.
pub fn run(
    Args { id, snapshot_entries, wal, sync_delay, read_leases, tcp_congestion, hosts }: Args,
) -> Result<Infallible, Box<dyn Error>> {
    let (host, size) =
        (*hosts.get(id).ok_or("--id must be less than the number of hosts")?, hosts.len() as u64);
    let config = Config {
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
        max_in_snapshot_log_to_keep: snapshot_entries,
        ..openraft_adapter::config()
    };
    sync_delay.install();
    let log = wal.map(|path| Log::on_disk(&path)).transpose()?.unwrap_or_default();
    // Fail now if the kernel lacks the algorithm, because openraft would only keep reconnecting.
    socket(tcp_congestion.as_deref())?;
    let network = Network::<Store>::Tcp(Arc::new(move |target| {
        let (socket, address) = (socket(tcp_congestion.as_deref()), (hosts[target], PORT).into());
        Box::pin(async move { socket?.connect(address).await })
    }));
    crate::peers::server::runtime()?.block_on(async {
        let state = State::default();
        let member = Raft::new(id as u64, Arc::new(config.validate()?), network, log, state.clone()).await?;
        tokio::spawn(network::serve(TcpListener::bind((host, PORT)).await?, member.clone()));
        let (reads, waiting) = mpsc::unbounded_channel();
        tokio::spawn(confirm_reads(member.clone(), waiting));
        let node = Arc::new(Node { member, state, size, read_leases, reads });
        let clients = TcpListener::bind((host, CLIENT_PORT)).await?;
        loop {
            tokio::spawn(Arc::clone(&node).serve(clients.accept().await?.0));
        }
    })
}

/// Creates a socket for replication.
fn socket(congestion_control: Option<&str>) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    let Some(name) = congestion_control else { return Ok(socket) };
    let (fd, length) = (socket.as_raw_fd(), name.len() as libc::socklen_t);
    // SAFETY: the pointer and the length describe `name`, which the kernel only reads.
    if unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, libc::TCP_CONGESTION, name.as_ptr().cast(), length) }
        < 0
    {
        return Err(io::Error::other(format!(
            "TCP congestion control {name}: {}",
            io::Error::last_os_error()
        )));
    }
    Ok(socket)
}

/// Runs one ReadIndex at a time, for all the reads that arrived during the previous one. A failure drops their senders.
async fn confirm_reads(member: Member<Store>, mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<()>>) {
    let mut reads = Vec::new();
    while waiting.recv_many(&mut reads, usize::MAX).await > 0 {
        let is_confirmed = member.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok();
        reads.drain(..).filter(|_| is_confirmed).for_each(|read| _ = read.send(()));
    }
}

type Responses = mpsc::UnboundedSender<(usize, Response)>;

fn is_read(command: &[u8]) -> bool {
    matches!(Command::parse(command), Ok(Command::Get { .. }))
}

struct Node {
    member: Member<Store>,
    state: State<Store>,
    size: u64,
    read_leases: bool,
    /// The queue of [`confirm_reads`].
    reads: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Node {
    async fn serve(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        let (mut reader, mut writer) = frames::split(stream)?;
        let (responses, mut queue) = mpsc::unbounded_channel::<(usize, Response)>();
        tokio::spawn(
            async move { writer.send_all(stream::poll_fn(|context| queue.poll_recv(context))).await },
        );
        loop {
            let mut writes = Vec::new();
            while writes.is_empty() || reader.has_message() {
                match reader.receive().await? {
                    (session, Request::Execute(command)) if !is_read(&command) => {
                        writes.push((session, openraft_adapter::Command(command)))
                    }
                    (session, request) => {
                        let (node, responses) = (Arc::clone(&self), responses.clone());
                        tokio::spawn(async move {
                            let response = node.handle(request).await.map_err(|error| error.to_string());
                            responses.send((session, response))
                        });
                    }
                }
            }
            tokio::spawn(Arc::clone(&self).write_all(writes, responses.clone()));
        }
    }

    /// Proposes the writes that arrived together in one call.
    async fn write_all(
        self: Arc<Self>,
        writes: Vec<(usize, openraft_adapter::Command)>,
        responses: Responses,
    ) {
        let (sessions, commands): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
        let results = self.member.client_write_many(commands, WriteOption::default()).await;
        let mut results = results.unwrap_or_else(|error| stream::repeat(error).map(Err).boxed());
        for session in sessions {
            let response = match results.next().await {
                Some(Ok(result)) => result.map(|write| write.response).map_err(|error| error.to_string()),
                Some(Err(error)) => Err(error.to_string()),
                None => Err("openraft has stopped".into()),
            };
            // The client may have left.
            let _ = responses.send((session, response));
        }
    }

    async fn handle(&self, request: Request) -> Result<Bytes, ClientError> {
        // The future of the rare case is boxed, so that it does not enlarge the task that is spawned for every read.
        match request {
            Request::Initialize => Box::pin(self.initialize()).await,
            Request::Digest => Ok(Bytes::copy_from_slice(&self.state.read(Store::digest).to_le_bytes())),
            Request::Execute(command) => match Command::parse(&command) {
                Ok(Command::Get { key }) => self.get(key).await,
                _ => unreachable!("`serve` proposes the writes"),
            },
        }
    }

    async fn initialize(&self) -> Result<Bytes, ClientError> {
        self.member.initialize(BTreeSet::from_iter(0..self.size)).await?;
        self.member.wait(None).applied_index_at_least(Some(1), "the leader's first entry").await?;
        Ok(Bytes::new())
    }

    async fn get(&self, key: &[u8]) -> Result<Bytes, ClientError> {
        if !self.read_leases || self.member.ensure_linearizable(ReadPolicy::LeaseRead).await.is_err() {
            let (read, confirmed) = oneshot::channel();
            self.reads.send(read)?;
            confirmed.await.map_err(|_| "no quorum has confirmed the leader")?;
        }
        Ok(self
            .state
            .read(|store| encode(store.0.get(key).map_or(Outcome::Absent, |value| Outcome::Value(value)))))
    }
}

/// The key-value map. Each value is a zero-copy slice of the command that wrote it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Store(HashMap<Vec<u8>, Bytes>);

impl Store {
    fn digest(&self) -> u64 {
        self.0.iter().map(|(key, value)| u64::from(crc32c::crc32c_append(crc32c::crc32c(key), value))).sum()
    }
}

impl Machine for Store {
    fn execute(&mut self, command: Bytes) -> io::Result<Bytes> {
        match Command::parse(&command) {
            Ok(Command::Set { key, value }) => {
                self.0.insert(key.to_vec(), command.slice_ref(value));
                Ok(encode(Outcome::Done))
            }
            Ok(Command::Del { key }) => {
                Ok(encode(self.0.remove(key).map_or(Outcome::Absent, |_| Outcome::Done)))
            }
            _ => Err(io::Error::other("the load generator makes no such command")),
        }
    }
}

fn encode(outcome: Outcome<'_>) -> Bytes {
    let mut bytes = Vec::with_capacity(1);
    outcome.encode(&mut bytes);
    bytes.into()
}
