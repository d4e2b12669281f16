//! The four calls of etcd's v3 API that the comparison needs, with the field numbers of `rpc.proto` and `kv.proto`.
//!
//! They are defined here because the complete client crates need `protoc` at build time. Unused fields are omitted.

use std::net::IpAddr;
use std::time::Duration;

use electrode_store::{Command, Outcome};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::{CLIENT_PORT, url};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// Timeout for connecting and for each call.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of sessions that share a connection. Neither a single connection nor one per session was faster.
const SESSIONS_PER_CONNECTION: usize = 16;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// The connection failed.
    #[error("{0}")]
    Transport(#[from] tonic::transport::Error),
    /// The server returned an error.
    #[error("{0}")]
    Refused(#[from] Box<tonic::Status>),
    /// A member has no leader, or the members disagree.
    #[error("the members do not agree on a leader")]
    NoLeader,
    /// The command is not SET, GET or DEL.
    #[error("the load generator makes no such command")]
    Command,
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

/// A Range or DeleteRange request for one key.
#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct DeleteRangeResponse {
    #[prost(int64, tag = "2")]
    deleted: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// Returns the leader's host, if all members agree.
pub async fn leader(hosts: &[IpAddr]) -> Result<IpAddr, RpcError> {
    leader_through(hosts, endpoint).await
}

pub(super) async fn leader_through(
    hosts: &[IpAddr],
    endpoint: impl Fn(IpAddr) -> Result<Endpoint, RpcError>,
) -> Result<IpAddr, RpcError> {
    let mut found: Option<(u64, Option<IpAddr>)> = None;
    for &host in hosts {
        let mut grpc = Grpc::new(endpoint(host)?.connect().await?);
        let status: StatusResponse = call(&mut grpc, STATUS, StatusRequest {}).await?;
        let (leader, leader_host) = found.get_or_insert((status.leader, None));
        if status.leader == 0 || status.leader != *leader {
            return Err(RpcError::NoLeader);
        }
        if status.header.is_some_and(|header| header.member_id == *leader) {
            *leader_host = Some(host);
        }
    }
    found.and_then(|(_, host)| host).ok_or(RpcError::NoLeader)
}

/// Opens sessions to one server. They share connections.
pub async fn connect(host: IpAddr, sessions: usize) -> Result<Vec<Client>, RpcError> {
    let mut channels = Vec::new();
    for _ in 0..sessions.div_ceil(SESSIONS_PER_CONNECTION) {
        channels.push(endpoint(host)?.connect().await?);
    }
    Ok(channels
        .into_iter()
        .cycle()
        .take(sessions)
        .map(|channel| Client { grpc: Grpc::new(channel) })
        .collect())
}

fn endpoint(host: IpAddr) -> Result<Endpoint, RpcError> {
    endpoint_at(url(host, CLIENT_PORT))
}

pub(super) fn endpoint_at(url: String) -> Result<Endpoint, RpcError> {
    Ok(Endpoint::from_shared(url)?.tcp_nodelay(true).timeout(TIMEOUT).connect_timeout(TIMEOUT))
}

/// One session.
#[derive(Clone)]
pub struct Client {
    pub(super) grpc: Grpc<Channel>,
}

impl Client {
    /// Stores a value.
    pub async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), RpcError> {
        let request = PutRequest { key: key.to_vec(), value: value.to_vec() };
        call(&mut self.grpc, PUT, request).await.map(|PutResponse {}| ())
    }

    /// Executes a command of Electrode's store, and writes the response in that store's encoding.
    pub async fn execute(&mut self, command: &[u8], result: &mut Vec<u8>) -> Result<(), RpcError> {
        result.clear();
        match Command::parse(command) {
            Ok(Command::Set { key, value }) => {
                self.put(key, value).await?;
                Outcome::Done.encode(result);
            }
            Ok(Command::Get { key }) => {
                let request = KeyRequest { key: key.to_vec() };
                let range: RangeResponse = call(&mut self.grpc, RANGE, request).await?;
                match &range.kvs[..] {
                    [] => Outcome::Absent.encode(result),
                    [pair, ..] => Outcome::Value(&pair.value).encode(result),
                }
            }
            Ok(Command::Del { key }) => {
                let request = KeyRequest { key: key.to_vec() };
                let deletion: DeleteRangeResponse = call(&mut self.grpc, DELETE_RANGE, request).await?;
                (if deletion.deleted > 0 { Outcome::Done } else { Outcome::Absent }).encode(result);
            }
            _ => return Err(RpcError::Command),
        }
        Ok(())
    }
}

async fn call<Req, Resp>(grpc: &mut Grpc<Channel>, path: &'static str, request: Req) -> Result<Resp, RpcError>
where
    Req: Message + Send + Sync + 'static,
    Resp: Message + Default + Send + Sync + 'static,
{
    grpc.ready().await?;
    let codec = ProstCodec::<Req, Resp>::default();
    let response = grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(path), codec).await;
    Ok(response.map_err(Box::new)?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The responses include fields that this module omits.
    #[test]
    fn field_numbers_match_etcd_protocol() {
        let put = PutRequest { key: b"k".to_vec(), value: b"v".to_vec() };
        assert_eq!(put.encode_to_vec(), [0x0a, 1, b'k', 0x12, 1, b'v']);
        // header (1) {}, kvs (2) { key (1), mod_revision (3), value (5) }, count (4).
        let range = [0x0a, 0, 0x12, 8, 0x0a, 1, b'k', 0x18, 9, 0x2a, 1, b'v', 0x20, 1];
        let range = RangeResponse::decode(&range[..]).unwrap();
        assert_eq!(range.kvs, [KeyValue { key: b"k".to_vec(), value: b"v".to_vec() }]);
        // header (1) { member_id (2) }, version (2), leader (4).
        let status = [0x0a, 2, 0x10, 7, 0x12, 1, b'3', 0x20, 7];
        let status = StatusResponse::decode(&status[..]).unwrap();
        assert_eq!((status.header.unwrap().member_id, status.leader), (7, 7));
    }
}
