//! A key-value store on openraft, with one process per member ([`node`]).

mod client;
pub mod node;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::client::Session;
use super::System;
use super::server::{ClientError, Server};

const CLIENT_PORT: u16 = 7001;
/// Log bytes between two snapshots. The same amount is retained for lagging followers.
const SNAPSHOT_INTERVAL_BYTES: usize = 64 << 20;
/// The approximate memory of a log entry without its value.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// A client request. On the wire, each request and response is preceded by its session number.
#[derive(Serialize, Deserialize)]
enum Request {
    /// Forms the group, and responds once this member leads it.
    Initialize,
    Execute(Bytes),
    /// Returns a checksum of this member's state.
    Digest,
}

type Response = Result<Bytes, String>;

/// The settings of an openraft group.
pub struct Openraft {
    /// The path of `openraft_node`.
    pub program: PathBuf,
    /// Whether members sync their log before they acknowledge it.
    pub on_disk: bool,
    /// The size of the values, which determines the snapshot interval.
    pub payload_bytes: usize,
    /// Whether the leader reads under a lease, instead of with ReadIndex.
    pub read_leases: bool,
    /// The TCP congestion control for replication, or `None` for the host's default.
    pub tcp_congestion: Option<String>,
}

impl Server for Openraft {
    const SYSTEM: System = System::Openraft;
    type Session = Session;

    fn command(&self, hosts: &[IpAddr], id: usize, data: &Path) -> Command {
        let entries = SNAPSHOT_INTERVAL_BYTES / (self.payload_bytes + ENTRY_OVERHEAD_BYTES);
        let mut command = Command::new(&self.program);
        command.args([format!("--id={id}"), format!("--snapshot-entries={entries}")]);
        if self.on_disk {
            command.arg("--wal").arg(data);
        }
        command.args(self.read_leases.then_some("--read-leases"));
        command.args(self.tcp_congestion.iter().map(|name| format!("--tcp-congestion={name}")));
        command.args(hosts.iter().map(IpAddr::to_string));
        command
    }

    async fn leader(hosts: &[IpAddr]) -> Result<IpAddr, ClientError> {
        // The first election succeeds only if the other members are listening.
        for host in hosts {
            client::call(*host, Request::Digest).await?;
        }
        client::call(hosts[0], Request::Initialize).await?;
        Ok(hosts[0])
    }

    async fn connect(leader: IpAddr, sessions: usize) -> Result<Vec<Session>, ClientError> {
        client::connect(leader, sessions).await
    }

    async fn execute(session: &mut Session, command: &[u8], result: &mut Vec<u8>) -> Result<(), ClientError> {
        *result = session.call(Request::Execute(Bytes::copy_from_slice(command))).await?.into();
        Ok(())
    }

    async fn compare_states(hosts: &[IpAddr]) -> Result<(), ClientError> {
        let expected = client::call(hosts[0], Request::Digest).await?;
        for (id, host) in hosts.iter().enumerate().skip(1) {
            if client::call(*host, Request::Digest).await? != expected {
                return Err(format!("the states of members 0 and {id} differ").into());
            }
        }
        Ok(())
    }
}
