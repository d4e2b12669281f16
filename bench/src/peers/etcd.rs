//! etcd as Debian packs it (package `etcd-server`), in the same namespaces, under the same requests.
//!
//! It does other work than our replica, and more of it: gRPC over TCP with its clients and HTTP between its members,
//! versions of every key, and a log with fsync. The log is on a private tmpfs, or with durability `disk` on the same disk
//! as ours. The client asks the leader, as ours does; its reads are linearizable, which is etcd's default.

mod rpc;

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use paxos_demo::cli::LinkArgs;
use paxos_demo::stop::Stop;

pub use super::server::ServerError as EtcdError;
use super::server::{self, ClientError, Server};
use super::{Checked, PeerRun, Shape, System};

/// The server's program.
const PROGRAM: &str = "etcd";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// Mounts a tmpfs where only this process sees it, and becomes the server. `/dev/shm` is there on any Linux, and what
/// lies in it elsewhere is not touched: the mount is in a mount namespace of its own, and goes with the process.
const ON_TMPFS: &str = "mount -t tmpfs tmpfs /dev/shm && exec \"$@\"";

/// Why etcd cannot be measured here.
pub fn obstacle() -> Option<String> {
    let path = std::env::var_os("PATH")?;
    let installed = std::env::split_paths(&path).any(|directory| directory.join(PROGRAM).is_file());
    (!installed).then(|| "it is not installed (Debian's package etcd-server)".to_owned())
}

/// The first line of `etcd --version`.
pub fn version() -> Option<String> {
    let output = Command::new(PROGRAM).arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned)
}

/// Calls [`server::measure`] with a log on tmpfs and plain links.
pub fn measure(shape: &Shape, repeat: usize, stop: &Stop) -> Result<(PeerRun, Checked), EtcdError> {
    server::measure(&Etcd { on_disk: false }, shape, &LinkArgs::default(), repeat, stop)
        .map(|(run, checked, _)| (run, checked))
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
        // What the caller's environment says of another etcd is not for this one.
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
