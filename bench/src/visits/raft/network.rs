//! How members reach each other: by TCP between virtual hosts, or by a call.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use electrode::fabric::Fabric;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::{Member, Types};
use crate::visits::VisitsError;

const PORT: u16 = 7000;
/// Connections that may wait to be taken.
const BACKLOG: u32 = 64;

/// What lies between members.
#[derive(Clone)]
pub(super) enum Joined {
    /// Nothing.
    ByCalls,
    /// A virtual host for each, and TCP.
    ByTcp(Arc<Fabric>),
}

/// The network as one member sees it.
#[derive(Clone)]
pub(super) struct Network {
    me: usize,
    joined: Joined,
    /// All members, once they are there.
    members: Arc<OnceLock<Vec<Member>>>,
}

impl Network {
    pub fn new(joined: Joined) -> Self {
        Self { me: 0, joined, members: Arc::default() }
    }

    /// The same one, for another member.
    pub fn of(&self, me: usize) -> Self {
        Self { me, ..self.clone() }
    }

    /// From now on members can be reached.
    pub fn open(&self, members: &[Member]) -> Result<(), VisitsError> {
        match &self.joined {
            Joined::ByCalls => assert!(self.members.set(members.to_vec()).is_ok(), "once"),
            Joined::ByTcp(fabric) => {
                for (id, member) in members.iter().enumerate() {
                    let system = |source| VisitsError::System { action: "listen on a virtual host", source };
                    let socket = socket(fabric, id).map_err(system)?;
                    socket.bind(addr(fabric, id)).map_err(system)?;
                    tokio::spawn(take_connections(socket.listen(BACKLOG).map_err(system)?, member.clone()));
                }
            }
        }
        Ok(())
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &()) -> Peer {
        Peer { target, network: self.clone(), wire: None }
    }
}

fn addr(fabric: &Fabric, host: usize) -> SocketAddr {
    (fabric.host(host).addr(), PORT).into()
}

/// A socket of this host: it stays there, whichever thread uses it.
fn socket(fabric: &Fabric, host: usize) -> io::Result<TcpSocket> {
    let socket = fabric.host(host).netns().run(TcpSocket::new_v4).map_err(io::Error::other)??;
    socket.set_nodelay(true)?;
    Ok(socket)
}

async fn take_connections(listener: TcpListener, member: Member) {
    while let Ok((stream, _)) = listener.accept().await {
        let member = member.clone();
        tokio::spawn(async move {
            // Whoever asked connects again if it has more to say.
            let _ = serve(Wire::new(stream), &member).await;
        });
    }
}

async fn serve(mut wire: Wire, member: &Member) -> io::Result<()> {
    wire.stream.get_ref().set_nodelay(true)?;
    loop {
        let question = wire.read().await?;
        wire.write(&answer(member, question).await).await?;
    }
}

/// What members ask each other.
#[derive(Serialize, Deserialize)]
enum Question {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    Install(InstallSnapshotRequest<Types>),
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Append(Result<AppendEntriesResponse<u64>, RaftError<u64>>),
    Vote(Result<VoteResponse<u64>, RaftError<u64>>),
    Install(Result<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>>),
}

async fn answer(member: &Member, question: Question) -> Answer {
    match question {
        Question::Append(request) => Answer::Append(member.append_entries(request).await),
        Question::Vote(request) => Answer::Vote(member.vote(request).await),
        Question::Install(request) => Answer::Install(member.install_snapshot(request).await),
    }
}

/// Another member, as one sees it.
pub(super) struct Peer {
    target: u64,
    network: Network,
    wire: Option<Wire>,
}

impl Peer {
    async fn ask(&mut self, question: Question) -> io::Result<Answer> {
        let target = self.target as usize;
        let fabric = match &self.network.joined {
            Joined::ByCalls => {
                let members = self.network.members.get().ok_or(io::ErrorKind::NotConnected)?;
                return Ok(answer(&members[target], question).await);
            }
            Joined::ByTcp(fabric) => fabric,
        };
        // A question that is given up leaves its answer in the stream: that one is not used again.
        let mut wire = match self.wire.take() {
            Some(wire) => wire,
            None => Wire::new(socket(fabric, self.network.me)?.connect(addr(fabric, target)).await?),
        };
        wire.write(&question).await?;
        let answer = wire.read().await?;
        self.wire = Some(wire);
        Ok(answer)
    }

    /// What the member said, where `pick` finds what was asked for.
    async fn call<T, E: std::error::Error>(
        &mut self,
        question: Question,
        pick: impl FnOnce(Answer) -> Option<Result<T, E>>,
    ) -> Result<T, RPCError<u64, (), E>> {
        let answer = self.ask(question).await.and_then(|answer| {
            pick(answer).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unexpected response type"))
        });
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        answer.map_err(|error| RemoteError::new(self.target, error).into())
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, (), RaftError<u64>>> {
        let pick = |answer| if let Answer::Append(answer) = answer { Some(answer) } else { None };
        self.call(Question::Append(request), pick).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RPCError<u64, (), RaftError<u64, InstallSnapshotError>>> {
        let pick = |answer| if let Answer::Install(answer) = answer { Some(answer) } else { None };
        self.call(Question::Install(request), pick).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, (), RaftError<u64>>> {
        let pick = |answer| if let Answer::Vote(answer) = answer { Some(answer) } else { None };
        self.call(Question::Vote(request), pick).await
    }
}

/// One end of a connection: messages, each after its length.
struct Wire {
    stream: BufReader<TcpStream>,
    /// Memory for the next message.
    bytes: Vec<u8>,
}

impl Wire {
    fn new(stream: TcpStream) -> Self {
        Self { stream: BufReader::new(stream), bytes: Vec::new() }
    }

    async fn write(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.bytes.clear();
        self.bytes.extend([0; 4]);
        encode(message, &mut self.bytes).map_err(io::Error::other)?;
        let length = (self.bytes.len() - 4) as u32;
        self.bytes[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&self.bytes).await
    }

    async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.stream.read_u32().await?;
        self.bytes.resize(length as usize, 0);
        self.stream.read_exact(&mut self.bytes).await?;
        decode(&self.bytes).map_err(io::Error::other)
    }
}

pub(super) fn encode(value: &impl Serialize, into: &mut Vec<u8>) -> Result<(), bincode::error::EncodeError> {
    bincode::serde::encode_into_std_write(value, into, bincode::config::standard()).map(drop)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, bincode::error::DecodeError> {
    bincode::serde::decode_from_slice(bytes, bincode::config::standard()).map(|(value, _)| value)
}
