//! Runs Debian's etcd (package `etcd-server`) in the same namespaces and under the same load as Electrode.
//!
//! etcd does more work: gRPC to clients, HTTP between members, versioned keys and a log with fsync. The log
//! is on a private tmpfs, or on Electrode's disk with durability `disk`. Clients connect to the leader, and
//! reads are linearizable.

mod rpc;
pub mod watch;

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use super::System;
use super::server::{ClientError, Server};

const PROGRAM: &str = "etcd";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// A shell script that mounts a tmpfs and executes the server. `/dev/shm` exists on any Linux. The mount is
/// in a private namespace, so it affects no other process and disappears with the server.
const ON_TMPFS: &str = "mount -t tmpfs tmpfs /dev/shm && exec \"$@\"";

/// Returns the reason if etcd cannot run on this host.
pub fn unavailable_reason() -> Option<String> {
    let path = std::env::var_os("PATH")?;
    let installed = std::env::split_paths(&path).any(|directory| directory.join(PROGRAM).is_file());
    (!installed).then(|| "it is not installed (Debian's package etcd-server)".to_owned())
}

/// Returns the first line of `etcd --version`.
pub fn version() -> Option<String> {
    let output = Command::new(PROGRAM).arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned)
}

/// The settings of an etcd group.
pub struct Etcd {
    /// Whether the log is on disk instead of tmpfs.
    pub on_disk: bool,
}

impl Server for Etcd {
    const SYSTEM: System = System::Etcd;
    type Session = rpc::Client;

    fn command(&self, hosts: &[IpAddr], id: usize, data: &Path) -> Command {
        let cluster: Vec<_> =
            (0..).zip(hosts).map(|(id, host)| format!("m{id}={}", url(*host, PEER_PORT))).collect();
        let mut command = Command::new(if self.on_disk { PROGRAM } else { "unshare" });
        if self.on_disk {
            command.arg("--data-dir").arg(data);
        } else {
            command.args(["--mount", "--propagation", "private", "sh", "-c", ON_TMPFS, "sh", PROGRAM]);
            command.arg("--data-dir=/dev/shm/etcd");
        }
        command.arg(format!("--name=m{id}"));
        for (option, port) in [("client", CLIENT_PORT), ("peer", PEER_PORT)] {
            command.arg(format!("--listen-{option}-urls={}", url(hosts[id], port)));
        }
        command.arg(format!("--advertise-client-urls={}", url(hosts[id], CLIENT_PORT)));
        command.arg(format!("--initial-advertise-peer-urls={}", url(hosts[id], PEER_PORT)));
        command.arg(format!("--initial-cluster={}", cluster.join(",")));
        command.args(["--initial-cluster-state=new", "--logger=zap", "--log-level=warn"]);
        // The caller's `ETCD_*` variables must not affect this server.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        command
    }

    async fn leader(hosts: &[IpAddr]) -> Result<IpAddr, ClientError> {
        Ok(rpc::leader(hosts).await?)
    }

    async fn connect(leader: IpAddr, sessions: usize) -> Result<Vec<rpc::Client>, ClientError> {
        Ok(rpc::connect(leader, sessions).await?)
    }

    async fn execute(
        session: &mut rpc::Client,
        command: &[u8],
        result: &mut Vec<u8>,
    ) -> Result<(), ClientError> {
        Ok(session.execute(command, result).await?)
    }
}

fn url(host: IpAddr, port: u16) -> String {
    format!("http://{host}:{port}")
}
