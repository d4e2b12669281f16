//! Starts the servers that the benchmark measures.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use electrode_replica::Durability;
use electrode_server::server::choices::BackendChoice;
use paxos_demo::lab::cluster::{Cluster, Spec};
use paxos_demo::lab::stop::Stop;
use tokio::runtime::Runtime;

use crate::Result;
use crate::resp::Connection;

/// The Redis port of the group's first member.
const GROUP_PORT: u16 = 17_300;
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The options with which Redis syncs each write before it replies.
pub const SYNCED: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

pub fn beside_this_program(name: &str) -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}

/// Starts three members with the settings of a deployment. The first one leads.
pub fn group(program: &Path, stop: &Stop) -> Result<Cluster> {
    let spec = Spec {
        backend: BackendChoice::Ebpf,
        durability: Durability::Disk,
        authenticated: true,
        encrypted: true,
        resp_port: Some(GROUP_PORT),
        program: program.into(),
        ..Spec::new(3)?
    };
    Ok(Cluster::start(spec, stop)?)
}

/// Polls until `check` succeeds, and returns its last error after a minute.
pub fn wait_until(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    loop {
        match check() {
            Err(_) if start.elapsed() < READY_TIMEOUT => std::thread::sleep(Duration::from_millis(2)),
            result => return result,
        }
    }
}

/// Runs a program to its end. Its messages are shown only if it fails.
pub fn run(program: impl AsRef<OsStr>, arguments: &[&dyn AsRef<OsStr>]) -> Result<()> {
    let name = program.as_ref().display();
    let output = Command::new(&program).args(arguments).output();
    let output = output.map_err(|error| format!("cannot run {name}: {error}"))?;
    let failure = || format!("{name} failed: {}", String::from_utf8_lossy(&output.stderr)).into();
    output.status.success().then_some(()).ok_or_else(failure)
}

/// A redis-server on loopback, which is killed on drop.
pub struct Redis {
    process: Child,
    pub address: SocketAddr,
}

impl Redis {
    /// Starts a server in `dir`, and waits until it has this many keys.
    pub fn start(runtime: &Runtime, dir: &Path, options: &[&str], keys: usize) -> Result<Self> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""]);
        command.args(["--repl-diskless-sync-delay", "0", "--rdbcompression", "no"]).args(options);
        let process = command.current_dir(dir).stdout(Stdio::null()).spawn();
        let redis =
            Self { process: process.map_err(|error| format!("cannot run redis-server: {error}"))?, address };
        wait_until(|| expect_keys(runtime, address, keys))?;
        Ok(redis)
    }

    pub fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Fails unless the server's own copy has this many keys.
pub fn expect_keys(runtime: &Runtime, server: SocketAddr, keys: usize) -> Result<()> {
    runtime.block_on(async {
        let mut connection = Connection::open(server).await?;
        let found = connection.run("DBSIZE", 0, 0).await?;
        (found == format!(":{keys}")).then_some(()).ok_or_else(|| format!("{found} keys, not {keys}").into())
    })
}
