//! Three etcd members with TLS and a log on disk, and their watches.

use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use electrode::fabric::{Fabric, FabricConfig};
use futures_util::stream::{self, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::client::Grpc;
use tonic::transport::{Certificate, ClientTlsConfig};
use tonic_prost::ProstCodec;

pub use super::rpc::Client;
use super::rpc::{self, KeyRequest, KeyValue};
use super::{CLIENT_PORT, Etcd};
use crate::peers::server::Server;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const MEMBERS: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<KeyRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

/// A running group, whose processes are killed on drop.
pub struct Cluster {
    /// Connections to the leader, from a host of their own.
    pub clients: Vec<Client>,
    processes: Vec<Child>,
    fabric: Fabric,
    _dir: TempDir,
}

impl Cluster {
    /// Starts the members, and opens this many connections on `runtime`. It needs the program openssl.
    pub fn start(runtime: &Runtime, connections: usize) -> Result<Self> {
        let (fabric, dir) = (
            Fabric::new(FabricConfig { hosts: MEMBERS + 1, ..FabricConfig::default() })?,
            tempfile::tempdir()?,
        );
        let (hosts, path) =
            (Vec::from_iter(fabric.hosts()[..MEMBERS].iter().map(|host| host.addr())), dir.path().to_owned());
        let names = Vec::from_iter(hosts.iter().map(|host| format!("IP:{host}"))).join(",");
        let options = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd -keyout key.pem -out cert.pem \
             -addext basicConstraints=critical,CA:FALSE -addext subjectAltName={names}"
        );
        let openssl = Command::new("openssl").args(options.split(' ')).current_dir(&path).output()?;
        if !openssl.status.success() {
            return Err(format!("openssl: {}", String::from_utf8_lossy(&openssl.stderr)).into());
        }
        let mut cluster = Self { clients: Vec::new(), processes: Vec::new(), fabric, _dir: dir };
        for id in 0..MEMBERS {
            let plain = Etcd { on_disk: true }.command(&hosts, id, &path.join(id.to_string()));
            let mut command = Command::new(plain.get_program());
            command.args(
                plain.get_args().map(|argument| argument.to_string_lossy().replace("http://", "https://")),
            );
            command.args([
                "--cert-file=cert.pem",
                "--key-file=key.pem",
                "--peer-cert-file=cert.pem",
                "--peer-key-file=key.pem",
            ]);
            command
                .arg("--peer-trusted-ca-file=cert.pem")
                .current_dir(&path)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command.env_clear().envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
            cluster.processes.push(cluster.fabric.host(id).netns().run(|| command.spawn())??);
        }
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(std::fs::read(path.join("cert.pem"))?));
        let netns = cluster.fabric.host(MEMBERS).netns();
        cluster.clients = netns.run(|| runtime.block_on(connect(&hosts, &tls, connections)))??;
        Ok(cluster)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            _ = process.kill().and_then(|()| process.wait());
        }
    }
}

async fn connect(hosts: &[IpAddr], tls: &ClientTlsConfig, connections: usize) -> Result<Vec<Client>> {
    let endpoint =
        |host| Ok(rpc::endpoint_at(format!("https://{host}:{CLIENT_PORT}"))?.tls_config(tls.clone())?);
    let (start, mut clients) = (Instant::now(), Vec::new());
    let leader = loop {
        match rpc::leader_through(hosts, endpoint).await {
            Ok(leader) => break leader,
            Err(error) if start.elapsed() > START_TIMEOUT => {
                return Err(format!("etcd did not start: {error:?}").into());
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    for _ in 0..connections {
        clients.push(Client { grpc: Grpc::new(endpoint(leader)?.connect().await?) });
    }
    Ok(clients)
}

/// Watchers that share one stream.
pub struct Watchers(tonic::Streaming<WatchResponse>);

impl Watchers {
    /// Creates `count` watchers of a key, and waits until the server has confirmed them.
    pub async fn create(mut client: Client, key: &[u8], count: usize) -> Result<Self> {
        let request = WatchRequest { create: Some(KeyRequest { key: key.to_vec() }) };
        let requests = stream::iter(vec![request; count]).chain(stream::pending());
        client.grpc.ready().await?;
        let (path, codec) = (PathAndQuery::from_static(WATCH), ProstCodec::default());
        let mut watchers =
            Self(client.grpc.streaming(tonic::Request::new(requests), path, codec).await?.into_inner());
        for _ in 0..count {
            watchers.next().await?;
        }
        Ok(watchers)
    }

    /// Waits for the next response to any of them, and returns the total size of its values.
    pub async fn next(&mut self) -> Result<usize> {
        let response = self.0.message().await?.ok_or("etcd has ended the stream")?;
        Ok(response.events.iter().filter_map(|event| event.kv.as_ref()).map(|pair| pair.value.len()).sum())
    }
}
