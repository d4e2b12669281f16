//! Adapts a toy Raft library to `Transport`, and takes three members through the cases that make an adapter's five
//! duties necessary. It needs no privileges:
//!
//! ```sh
//! cargo run -p electrode --example adapter
//! ```
//!
//! `library.rs` is the library, `adapter.rs` is the code to copy, `service.rs` serves clients, and this file is the
//! scenario. The members share the loopback interface, so they use UDP sockets.
//! On separate hosts, the same adapter uses eBPF.
//! The scenario decides which member runs and when an election starts, so its result does not depend on timing.
//! The toy library has no timers, disk, snapshots or membership changes.
//!
//! To copy the example into a project of your own, run this in the directory that contains the clone:
//!
//! ```sh
//! cargo new my-adapter && cd my-adapter
//! cp ../electrode/electrode/examples/adapter/*.rs src/
//! cargo add electrode --path ../electrode/electrode --no-default-features
//! cargo add serde --features derive
//! cargo add serde_json tempfile
//! cargo run
//! ```
//!
//! `--no-default-features` leaves out eBPF, so this build needs only a C compiler.

mod adapter;
mod library;
mod service;

use std::io::Write;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::WakePolicy;
use electrode::config::EndpointConfig;
use electrode::transport::{Config, Durability, PeerState};
use electrode::types::ReplicaId;
use tempfile::TempDir;

use self::adapter::Adapter;
use self::library::{MEMBERS, Storage};
use self::service::Service;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
/// A step that takes this long has failed.
const DEADLINE: Duration = Duration::from_secs(60);

#[cfg_attr(test, allow(dead_code, reason = "the test calls `run`"))]
fn main() -> Result<()> {
    run(&mut std::io::stdout())
}

/// Runs the scenario, and panics if a member breaks a duty.
pub fn run(out: &mut dyn Write) -> Result<()> {
    let mut group = Group::open()?;

    group.members[A].campaign()?;
    group.run_until(&[A, B, C], &[], |m| has_joined(m, A, B) && has_joined(m, A, C))?;
    group.commit_everywhere(A, 10)?;
    writeln!(out, "duty 1: A leads term 1, and commits 10 with one broadcast")?;

    group.commit_unseen(A, C, 20)?;
    group.members[A].node.heartbeat();
    group.deliver(A, C)?;
    group.members[C].poll()?;
    assert_eq!(group.members[C].node.committed_values(), [10, 20]);
    writeln!(out, "duty 3: a heartbeat commits 20 before C has seen it, so C drains first")?;

    // If C voted with the log that its library has seen, B would win, and the committed 30 would be lost.
    group.run_until(&[B], &[], |m| m[B].node.last_index() == m[A].node.last_index())?;
    group.commit_unseen(A, C, 30)?;
    group.members[B].campaign()?;
    group.deliver(B, C)?;
    group.members[C].poll()?;
    assert_eq!((group.members[C].node.term(), group.members[C].node.storage.voted_for), (2, None));
    writeln!(
        out,
        "duty 4: C freezes, finds that it has acknowledged 30, and refuses to vote for B, which lacks it"
    )?;

    // A has not heard of term 2. Its next entry reaches nobody, and the new leader reuses the index.
    // If A joined with that entry in its log, its ack would cover an entry that it does not have.
    group.members[A].node.propose(99);
    group.members[C].campaign()?;
    group.run_until(&[B, C], &[A], |m| has_joined(m, C, B) && m[A].transport.invitation().is_some())?;
    group.members[A].poll()?;
    assert_eq!(group.members[A].node.term(), 3);
    assert_eq!(group.members[A].node.last_index(), group.members[C].node.last_index());
    assert!(group.members[A].transport.following().is_none());
    group.run_until(&[A, B, C], &[], |m| has_joined(m, C, A))?;
    group.commit_everywhere(C, 40)?;
    writeln!(
        out,
        "duty 2: C leads term 3, and A joins only after the catch-up has replaced its uncommitted 99"
    )?;

    group.restart_with_empty_directory(B)?;
    group.members[B].campaign()?;
    // A campaigns twice, because it discards its first request when it learns that B has restarted.
    for _ in 0..2 {
        group.members[A].campaign()?;
        group.deliver(A, B)?;
        group.members[B].poll()?;
    }
    assert!(group.members[B].transport.is_recovering());
    assert_eq!(group.members[B].node.term(), 3, "B has campaigned or voted");
    group.run_until(&[A, B, C], &[], |m| has_joined(m, A, B) && has_joined(m, A, C))?;
    assert!(!group.members[B].transport.is_recovering());
    group.commit_everywhere(A, 50)?;
    writeln!(out, "duty 5: B loses its directory, and neither campaigns nor votes until it has joined A")?;

    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let address = socket.local_addr()?;
    let mut service = Service::new(socket, &mut group.members[A])?;
    let client = std::thread::spawn(move || request(address, "60"));
    while !client.is_finished() {
        group.members[A].transport.wait(Duration::from_millis(1), WakePolicy::Eager)?;
        service.poll(&mut group.members[A])?;
        group.members[B..].iter_mut().try_for_each(Adapter::poll)?;
    }
    let response = client.join().expect("the client does not panic")?;
    writeln!(out, "a client sends 60 to A's second socket, and receives {response:?}")?;

    group.run_until(&[A, B, C], &[], |m| m.iter().all(|m| m.node.committed_values().contains(&60)))?;
    for member in &group.members {
        assert_eq!(member.node.committed_values(), [10, 20, 30, 40, 50, 60]);
    }
    Ok(writeln!(out, "all members have committed {:?}", group.members[A].node.committed_values())?)
}

/// A client, which needs nothing from Electrode.
fn request(service: SocketAddr, request: &str) -> std::io::Result<String> {
    let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0")?, [0; 64]);
    socket.set_read_timeout(Some(DEADLINE))?;
    socket.send_to(request.as_bytes(), service)?;
    let length = socket.recv(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..length]).into())
}

fn has_joined(members: &[Adapter], leader: usize, follower: usize) -> bool {
    matches!(members[leader].transport.peer_state(ReplicaId(follower as u8)), PeerState::Joined { .. })
}

struct Group {
    members: Vec<Adapter>,
    addresses: Vec<SocketAddr>,
    dir: TempDir,
}

impl Group {
    fn open() -> Result<Self> {
        let sockets: Vec<_> =
            (0..MEMBERS).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<std::io::Result<_>>()?;
        let addresses = sockets.iter().map(UdpSocket::local_addr).collect::<std::io::Result<_>>()?;
        let mut group = Self { members: Vec::new(), addresses, dir: TempDir::new()? };
        for (id, socket) in sockets.into_iter().enumerate() {
            drop(socket);
            group.members.push(Adapter::open(group.config(id), Storage::default())?);
        }
        Ok(group)
    }

    fn config(&self, id: usize) -> Config {
        let mut endpoint = EndpointConfig::new(self.addresses.clone(), ReplicaId(id as u8));
        // No other machine can reach these hosts. On a real network, set `keys` instead.
        endpoint.protected = false;
        let mut config = Config::new(endpoint, self.dir.path().join(id.to_string()));
        // Acknowledge on receipt, before the library has seen the record. This mode needs all five duties.
        config.durability = Durability::Process;
        // The scenario pauses members, which must not time out meanwhile. Keep the default in a real program.
        config.peer_timeout = 10 * DEADLINE;
        config
    }

    /// Runs the `running` members until `is_done`. The `stalled` members acknowledge what arrives, as their kernels
    /// would with eBPF, but their libraries see nothing. The other members are paused.
    fn run_until(
        &mut self,
        running: &[usize],
        stalled: &[usize],
        is_done: impl Fn(&[Adapter]) -> bool,
    ) -> Result<()> {
        let start = Instant::now();
        while start.elapsed() < DEADLINE {
            for &id in running {
                self.members[id].poll()?;
            }
            for &id in stalled {
                self.members[id].transport.poll(&mut |_, _| {})?;
                self.members[id].transport.flush()?;
            }
            if is_done(&self.members) {
                return Ok(());
            }
            self.members[running[0]].transport.wait(Duration::from_millis(1), WakePolicy::Eager)?;
        }
        Err("the scenario is stuck".into())
    }

    fn commit_everywhere(&mut self, leader: usize, value: u64) -> Result<()> {
        self.members[leader].node.propose(value);
        self.run_until(&[A, B, C], &[], |m| m.iter().all(|m| m.node.committed_values().contains(&value)))
    }

    /// Commits `value` with the ack of a follower whose library has not seen it.
    fn commit_unseen(&mut self, leader: usize, follower: usize, value: u64) -> Result<()> {
        self.members[leader].node.propose(value);
        self.run_until(&[leader], &[follower], |m| m[leader].node.committed_values().contains(&value))?;
        assert!(self.members[follower].node.last_index() < self.members[leader].node.commit());
        Ok(())
    }

    /// Delivers the messages of `from` to the transport of `to`, but not yet to its library.
    fn deliver(&mut self, from: usize, to: usize) -> Result<()> {
        self.run_until(&[from], &[to], |m| m[from].transport.queued_bytes(ReplicaId(to as u8)) == 0)
    }

    /// The directory holds the records that were acknowledged but not yet stored. A crash of the host loses them too.
    fn restart_with_empty_directory(&mut self, id: usize) -> Result<()> {
        let (config, storage) = (self.config(id), self.members.remove(id).node.storage);
        std::fs::remove_dir_all(&config.dir)?;
        // A new directory takes its incarnation number from the clock's seconds, and the number must increase.
        std::thread::sleep(Duration::from_secs(1));
        self.members.insert(id, Adapter::open(config, storage)?);
        Ok(())
    }
}
