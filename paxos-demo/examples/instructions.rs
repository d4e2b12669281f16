//! The workloads of `scripts/instructions`, which counts the instructions within `counted_step`.
//!
//! One thread steps three members and the clients in a fixed order. A packet reaches its virtual host within the
//! sender's system call, and the timeouts are long, so the work depends on neither the scheduler nor the machine's speed.

use std::error::Error;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use electrode::config::{Backend, UdpSend};
use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::internal::simulate::SteppedNode;
use electrode_replica::{Batching, Durability};
use electrode_server::process::Allocator;
use electrode_store::client::open_socket;
use electrode_store::session::{Group, Session, Step};
use electrode_store::{Command, KvStore};
use paxos_demo::lab::report::Batch;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const MEMBERS: usize = 3;
const WARM_UP_ROUNDS: usize = 256;
const ROUNDS: usize = 1024;
/// A follower whose kernel acknowledges reads its log once in this many rounds.
const ROUNDS_PER_POLL: usize = 16;
/// Exceeding this means that a packet was lost.
const TIMEOUT: Duration = Duration::from_secs(120);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Copy, Clone, PartialEq, Eq, ValueEnum)]
enum Role {
    Leader,
    Follower,
}

/// Write 64-byte values to three members, and print the number of counted requests.
#[derive(Parser)]
struct Args {
    /// The member whose steps count.
    #[arg(value_enum)]
    role: Role,
    /// Use kernel UDP instead of eBPF.
    #[arg(long)]
    udp: bool,
    /// Requests per Prepare: 1 or auto.
    #[arg(long, default_value = "auto")]
    batch: Batch,
    /// Use durability `process` instead of `memory`.
    #[arg(long)]
    process: bool,
    /// A BPF file system for the logs of durability `process`. Valgrind lacks the system calls that would create one.
    #[arg(long)]
    kernel_logs: PathBuf,
}

#[inline(never)]
fn counted_step(node: &mut SteppedNode) -> Result<()> {
    Ok(std::hint::black_box(node.step())?)
}

struct Workload {
    /// The first member leads.
    nodes: Vec<SteppedNode>,
    counted: Option<usize>,
    kernel_acks: bool,
    socket: UdpSocket,
    group: Group,
    sessions: Vec<Session>,
}

impl Workload {
    fn step(&mut self, members: std::ops::Range<usize>) -> Result<()> {
        for member in members {
            let node = &mut self.nodes[member];
            if self.counted == Some(member) { counted_step(node)? } else { node.step()? }
        }
        Ok(())
    }

    /// Lets each client write once.
    fn round(&mut self, round: usize) -> Result<()> {
        let now = Instant::now();
        for (index, session) in self.sessions.iter_mut().enumerate() {
            let key = format!("key-{index}-{}", round % 4);
            let command = Command::Set { key: key.as_bytes(), value: &[round as u8; 64] }.encoded()?;
            session.begin(&self.group, &command, now);
            session
                .packets()
                .try_for_each(|packet| self.socket.send_to(packet, self.group.members()[0]).map(drop))?;
        }
        self.step(0..1)?;
        while !self.receive_replies(now)? {
            if now.elapsed() > TIMEOUT {
                return Err("the group does not respond".into());
            }
            self.step(1..MEMBERS)?;
            self.step(0..1)?;
        }
        if self.kernel_acks && round.is_multiple_of(ROUNDS_PER_POLL) {
            self.step(1..MEMBERS)?;
        }
        Ok(())
    }

    /// Returns whether all writes have completed.
    fn receive_replies(&mut self, now: Instant) -> Result<bool> {
        let mut buffer = [0; 2048];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            let Some(packet) = self.group.parse(&buffer[..length]) else { continue };
            for session in &mut self.sessions {
                match session.on_packet(&self.group, &packet, now) {
                    Step::Failed(error) => return Err(error.into()),
                    // The first write of a session is sent again once it has its number.
                    Step::Send => {
                        for packet in session.packets() {
                            self.socket.send_to(packet, self.group.members()[0])?;
                        }
                    }
                    Step::Wait(_) | Step::Done => {}
                }
            }
        }
        Ok(!self.sessions.iter().any(Session::is_busy))
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let fabric = Fabric::new(FabricConfig { hosts: MEMBERS + 1, ..FabricConfig::default() })?
        .with_multicast_routes()?;
    (0..=MEMBERS).try_for_each(|host| fabric.pin_neighbours(host))?;
    let addresses = (0..MEMBERS).map(|id| (fabric.host(id).addr(), 7000).into()).collect();
    let mut config = electrode_replica::Group::new(1, addresses);
    config.batching = args.batch.0;
    config.set_durability(if args.process { Durability::Process } else { Durability::Memory });
    config.protected = false;
    config.set_adaptive_sync(false);
    let timeouts = &mut config.timeouts;
    (timeouts.leader_timeout_ms, timeouts.heartbeat_interval_ms) = (600_000, 60_000);
    (timeouts.resend_timeout_ms, timeouts.commit_notice_delay_ms) = (60_000, 60_000);

    let backend = if args.udp { Backend::Udp(UdpSend::Mmsg) } else { Backend::Ebpf };
    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for id in 0..MEMBERS {
        let (config, dir) = (config.clone(), dir.path().join(id.to_string()));
        let open = || SteppedNode::open::<KvStore>(config, id as u8, backend, &dir, &args.kernel_logs);
        nodes.push(fabric.host(id).netns().run(open)??);
    }
    let group = Group::new(&config);
    let socket = fabric.host(MEMBERS).netns().run(|| open_socket(&group))??;
    socket.set_nonblocking(true)?;
    // More than four unbatched writes would wait for the pacer, which depends on time.
    let clients = if args.batch.0 == Batching::One { 4 } else { 16 };
    let sessions = (1..=clients).map(|id| Session::with_id(id, 0)).collect();
    let mut workload = Workload { nodes, counted: None, kernel_acks: !args.udp, socket, group, sessions };

    let started = Instant::now();
    while !workload.nodes.iter().all(SteppedNode::is_normal) {
        if started.elapsed() > TIMEOUT {
            return Err("the group does not form".into());
        }
        workload.step(0..MEMBERS)?;
    }
    (0..WARM_UP_ROUNDS).try_for_each(|round| workload.round(round))?;
    workload.counted = Some((args.role == Role::Follower).into());
    (0..ROUNDS).try_for_each(|round| workload.round(round))?;
    println!("{}", ROUNDS as u64 * clients);
    Ok(())
}
