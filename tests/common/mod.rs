//! Helpers for tests that run clusters of `paxos-demo` processes.
#![allow(dead_code, unused_imports)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use electrode_replica::Group;
use electrode_replica::internal::client::NodeStatus;
use electrode_replica::{Durability, RoleName};
use electrode_server::server::choices::BackendChoice;
pub use electrode_testkit::KillOnDrop;
use electrode_testkit::by_tier;
use paxos_demo::lab::cluster::{Cluster, Spec};
use paxos_demo::lab::stop::Stop;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// The timeout of every wait. It is long enough for a machine that is busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a path of the program that ends in `paxos-demo`, the name by which the manual's procedures call it.
pub fn program() -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_paxos-demo-for-tests"));
    let dir = built.with_file_name("test-programs");
    let link = dir.join("paxos-demo");
    // Another test may be creating the link too.
    let created = std::fs::create_dir_all(&dir)
        .and_then(|()| std::os::unix::fs::symlink("../paxos-demo-for-tests", &link));
    assert!(link.exists(), "cannot create {}: {created:?}", link.display());
    link
}

/// Runs `paxos-demo` and waits for it to exit.
pub fn run(arguments: &[&str]) -> Output {
    Command::new(program()).args(arguments).stdin(Stdio::null()).output().unwrap()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the configuration of a group without keys, on hosts that only the test can reach.
pub fn unprotected(durability: Durability, members: Vec<SocketAddr>) -> Group {
    let mut group = electrode_replica::Group::new(1, members);
    group.set_durability(durability);
    {
        let mut config = Group::clone(&group);
        config.protected = false;
        config
    }
}

/// Returns the spec of a cluster that uses kernel UDP on loopback.
pub fn loopback(replicas: usize) -> Spec {
    Spec { loopback: true, ..virtual_hosts(replicas, BackendChoice::Udp) }
}

/// Returns the spec of a cluster with one network namespace per replica, and a last one for clients.
pub fn virtual_hosts(replicas: usize, backend: BackendChoice) -> Spec {
    Spec { program: program(), backend, ..Spec::new(replicas).unwrap() }
}

/// Raises the timeouts so that a busy machine causes neither a view change nor a failed request.
pub fn with_long_timeouts(mut spec: Spec) -> Spec {
    spec.timeouts.leader_timeout_ms = 60_000;
    spec.timeouts.request_timeout_ms = 120_000;
    spec
}

/// Like [`with_long_timeouts`], but also disables client retransmissions, so that a test can count requests.
/// Use it only on a lossless network.
pub fn without_retries(mut spec: Spec) -> Spec {
    spec.timeouts.client_retry_ms = 60_000;
    with_long_timeouts(spec)
}

pub fn start(spec: Spec) -> Cluster {
    Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the first of `count` consecutive free ports, and reserves them against other tests until this process exits.
/// They serve for TCP and UDP, because they lie below the ports that `Cluster` and `Group` choose by themselves.
pub fn free_ports(count: u16) -> u16 {
    // An abstract Unix socket holds the reservation. Binding the TCP port itself is unreliable: a child
    // forked by another test would inherit the socket and keep the port bound until it calls `exec`.
    let reserve = |port: u16| {
        let name = unix::SocketAddr::from_abstract_name(format!("electrode-test-port-{port}")).unwrap();
        unix::UnixDatagram::bind_addr(&name).ok().filter(|_| TcpStream::connect(("127.0.0.1", port)).is_err())
    };
    for _ in 0..1000 {
        let first = fastrand::u16(1_100..6_000);
        if let Some(reservations) = (first..first + count).map(reserve).collect::<Option<Vec<_>>>() {
            std::mem::forget(reservations);
            return first;
        }
    }
    panic!("no {count} free ports in a row");
}

#[track_caller]
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    electrode_testkit::wait_for(what, TIMEOUT, poll)
}

/// Returns whether these replicas follow one of them in one view, and have applied the same whole log with the same result.
pub fn have_converged(statuses: &[NodeStatus]) -> bool {
    let (first, mut replicas) = (&statuses[0].replica, statuses.iter().map(|status| &status.replica));
    replicas.clone().any(|replica| replica.id == first.leader)
        && replicas.all(|replica| {
            let role = if replica.id == first.leader { RoleName::Leader } else { RoleName::Follower };
            (replica.role, replica.view, replica.digest) == (role, first.view, first.digest)
                && [replica.last_op, replica.applied] == [first.last_op; 2]
        })
}

/// Sets a stop flag on drop, so that scoped threads end even if the test panics.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sleeps briefly, so that a background writer does not take the CPUs from other tests. In the release tier it does not sleep.
pub fn throttle() {
    std::thread::sleep(by_tier(Duration::from_millis(1), Duration::ZERO));
}

pub fn alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Signals a process that the test started and has not reaped.
pub fn signal(pid: u32, signal: i32) {
    // SAFETY: `kill` takes no pointers.
    assert_eq!(unsafe { libc::kill(pid as i32, signal) }, 0);
}

/// Sends SIGSTOP to a process that the test started, and waits until it has stopped.
pub fn pause(pid: u32) {
    signal(pid, libc::SIGSTOP);
    let pid = Pid::from_raw(pid as i32).unwrap();
    waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED).unwrap();
}

/// Returns the child processes of `pid`.
pub fn children(pid: u32) -> Vec<u32> {
    let listed = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    listed.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

/// A minimal Redis client that returns raw replies.
pub struct Redis {
    stream: BufReader<TcpStream>,
}

impl Redis {
    pub fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream: BufReader::new(stream) }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).unwrap();
    }

    /// Reads one reply. A bulk string is returned without its length line, and nil as `(nil)`.
    pub fn reply(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        let line = line.trim_end_matches(['\r', '\n']).to_owned();
        match line.strip_prefix('$').map(|n| n.parse::<i64>().unwrap()) {
            None => line,
            Some(-1) => "(nil)".to_owned(),
            Some(length) => {
                let mut body = vec![0; length as usize + 2];
                self.stream.read_exact(&mut body).unwrap();
                String::from_utf8_lossy(&body[..length as usize]).into_owned()
            }
        }
    }

    pub fn call(&mut self, arguments: &[&str]) -> String {
        let arguments: Vec<&[u8]> = arguments.iter().map(|a| a.as_bytes()).collect();
        self.send(&request(&arguments));
        self.reply()
    }

    /// Whether the server has closed the connection.
    pub fn is_closed(&mut self) -> bool {
        matches!(self.stream.read(&mut [0; 1]), Ok(0) | Err(_))
    }
}

/// Encodes a Redis command in RESP.
pub fn request(arguments: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
