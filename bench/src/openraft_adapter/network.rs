//! The transport between members: TCP, or function calls within one process.
//!
//! Replication is pipelined: the leader streams AppendEntries requests without waiting for their responses.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};

use super::frames::{self, Reader, Writer};
use super::state::Machine;
use super::{Member, Types};

pub const PORT: u16 = 7000;

/// Connects to the member with the given ID.
type Dial = Arc<dyn Fn(usize) -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>;
type RpcResult<T> = Result<T, RPCError<Types>>;

#[derive(Clone)]
pub enum Network<M: Machine> {
    Tcp(Dial),
    /// Direct function calls within one process. The list of members must be set before the first election.
    InProcess(Arc<OnceLock<Vec<Member<M>>>>),
}

impl<M: Machine> RaftNetworkFactory<Types> for Network<M> {
    type Network = Peer<M>;

    async fn new_client(&mut self, target: u64, _: &()) -> Peer<M> {
        let target = target as usize;
        match self {
            Self::Tcp(dial) => {
                Peer::Remote(Link { dial: Arc::clone(dial), target, connection: None, is_idle: false })
            }
            Self::InProcess(members) => {
                Peer::Local(members.get().expect("the members are set")[target].clone())
            }
        }
    }
}

/// The first message on a connection.
#[derive(Serialize, Deserialize)]
enum FirstMessage {
    /// AppendEntries requests follow.
    Append,
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, Bytes),
}

/// Serves the other members. An error closes one connection, and its peer reconnects.
pub async fn serve<M: Machine>(listener: TcpListener, member: Member<M>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve_connection(stream, member.clone()));
    }
}

async fn serve_connection<M: Machine>(stream: TcpStream, member: Member<M>) -> io::Result<()> {
    let (mut reader, mut writer) = frames::split(stream)?;
    match reader.receive().await? {
        FirstMessage::Append => {
            // The serialisable form lacks only a hint that speeds up the repair of a conflicting log.
            let to_wire =
                |result: AppendResult<Types>| -> StreamAppendResult<Types> { result.map_err(Into::into) };
            let results = member.stream_append(reader.into_stream()).filter_map(|result| ready(result.ok()));
            writer.send_all(results.map(to_wire).boxed()).await
        }
        FirstMessage::Vote(request) => {
            writer.send(member.vote(request).await.map_err(io::Error::other)?).await
        }
        FirstMessage::Snapshot(vote, meta, snapshot) => {
            let response = member.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
            writer.send(response.map_err(io::Error::other)?).await
        }
    }
}

/// A TCP client for one member. openraft creates separate clients for replication and for heartbeats.
pub struct Link {
    dial: Dial,
    target: usize,
    connection: Option<(Reader, Writer)>,
    /// Whether all requests on `connection` succeeded, so that the next stream can reuse it.
    is_idle: bool,
}

impl Link {
    async fn open(&self, message: FirstMessage) -> io::Result<(Reader, Writer)> {
        let (reader, mut writer) = frames::split((self.dial)(self.target).await?)?;
        writer.send(message).await?;
        Ok((reader, writer))
    }

    async fn call<T: DeserializeOwned>(&self, message: FirstMessage) -> io::Result<T> {
        self.open(message).await?.0.receive().await
    }

    async fn append(
        &mut self,
        requests: impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static,
    ) -> io::Result<BoxStream<'_, RpcResult<AppendResult<Types>>>> {
        let connection = match (self.connection.take(), std::mem::take(&mut self.is_idle)) {
            (Some(connection), true) => connection,
            _ => self.open(FirstMessage::Append).await?,
        };
        let (reader, writer) = self.connection.insert(connection);
        // The channel holds one token per request that awaits its response.
        let (sent, pending) = tokio::sync::mpsc::unbounded_channel();
        let requests = requests.take_while(move |_| ready(sent.send(()).is_ok()));
        let send_error =
            writer.send_all(requests).into_stream().filter_map(|result| ready(result.err().map(Err)));
        let state = (reader, pending, &mut self.is_idle, true);
        let responses = stream::try_unfold(state, |(reader, mut pending, is_idle, accepted)| async move {
            if !accepted || pending.recv().await.is_none() {
                *is_idle = accepted;
                return Ok(None);
            }
            let response: StreamAppendResult<Types> = reader.receive().await?;
            let accepted = response.is_ok();
            io::Result::Ok(Some((response.map_err(Into::into), (reader, pending, is_idle, accepted))))
        });
        Ok(stream::select(send_error, responses).map_err(unreachable).boxed())
    }
}

pub enum Peer<M: Machine> {
    Remote(Link),
    Local(Member<M>),
}

fn unreachable<E: From<Unreachable<Types>>>(error: impl std::error::Error + 'static) -> E {
    Unreachable::new(&error).into()
}

impl<M: Machine> NetStreamAppend<Types> for Peer<M> {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        match self {
            Self::Remote(link) => link.append(requests).map(|result| result.map_err(unreachable)).boxed(),
            Self::Local(member) => {
                ready(Ok(member.stream_append(requests).map_err(unreachable).boxed())).boxed()
            }
        }
    }
}

impl<M: Machine> NetVote<Types> for Peer<M> {
    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> RpcResult<VoteResponse<Types>> {
        match self {
            Self::Remote(link) => link.call(FirstMessage::Vote(request)).await.map_err(unreachable),
            Self::Local(member) => member.vote(request).await.map_err(unreachable),
        }
    }
}

impl<M: Machine> NetSnapshot<Types> for Peer<M> {
    type SnapshotData = Bytes;

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Bytes>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        match self {
            Self::Remote(link) => link
                .call(FirstMessage::Snapshot(vote, snapshot.meta, snapshot.snapshot))
                .await
                .map_err(unreachable),
            Self::Local(member) => member.install_full_snapshot(vote, snapshot).await.map_err(unreachable),
        }
    }
}

impl<M: Machine> NetTransferLeader<Types> for Peer<M> {
    async fn transfer_leader(
        &mut self,
        _: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        Err(unreachable(io::Error::from(io::ErrorKind::Unsupported)))
    }
}

impl<M: Machine> NetBackoff<Types> for Peer<M> {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
