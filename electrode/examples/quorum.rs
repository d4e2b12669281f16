//! A leader broadcasts one message to three peers, and gets one event when two of them have it.
//!
//! ```text
//! cargo run -p electrode --features fabric --example quorum
//! ```
//!
//! As root, the four members run on virtual hosts (temporary network namespaces on a bridge), and eBPF
//! programs send the copies and count the acks. Without privileges they share the loopback interface. The
//! default backend, `auto`, then uses plain sockets, because local packets bypass the eBPF hooks. The program
//! prints which backend it used.

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::config::EndpointConfig;
use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Round};

/// A leader and three peers.
const MEMBERS: usize = 4;
const LEADER: ReplicaId = ReplicaId(0);
const PORT: u16 = 7000;
const TIMEOUT: Duration = Duration::from_secs(20);

#[allow(dead_code, reason = "the test of this example starts at `run`")]
fn main() -> Result<(), Box<dyn Error>> {
    let fabric = Fabric::new(FabricConfig { hosts: MEMBERS, ..FabricConfig::default() });
    run(fabric, &mut io::stdout())
}

/// The events of one round.
#[derive(Debug, Default)]
pub struct RoundEvents {
    /// Quorum events at the leader.
    pub quorums: usize,
    /// The peers that logged the message.
    pub logged: Vec<u8>,
}

/// Runs the example on `fabric`, or on loopback if there is none.
pub fn run(fabric: Result<Fabric, FabricError>, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
    let endpoints = match &fabric {
        Ok(fabric) => {
            writeln!(out, "{MEMBERS} virtual hosts, each in its own network namespace")?;
            open_on_hosts(fabric)?
        }
        Err(reason) => {
            writeln!(out, "cannot create virtual hosts: {reason}")?;
            writeln!(out, "using {MEMBERS} ports of this host instead")?;
            open_on_loopback()?
        }
    };
    let choice = endpoints[0].choice();
    writeln!(out, "`auto` chose backend {}, hook {}", choice.backend, choice.hook)?;
    if let Some(reason) = &choice.reason {
        writeln!(out, "  because {reason}")?;
    }
    let events = run_round(endpoints, out)?;
    if events.quorums != 1 || events.logged.len() != MEMBERS - 1 {
        return Err(format!("expected one quorum event and three peers with the op: {events:?}").into());
    }
    Ok(())
}

/// Opens each endpoint in its host's network namespace. Its socket and eBPF programs stay in that namespace.
fn open_on_hosts(fabric: &Fabric) -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let members: Vec<SocketAddr> = fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect();
    let mut endpoints = Vec::new();
    for (i, host) in fabric.hosts().iter().enumerate() {
        let config = EndpointConfig::new(members.clone(), ReplicaId(i as u8));
        endpoints.push(host.netns().run(|| Endpoint::open(config))??);
    }
    Ok(endpoints)
}

fn open_on_loopback() -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let sockets = (0..MEMBERS).map(|_| std::net::UdpSocket::bind("127.0.0.1:0"));
    let sockets = sockets.collect::<io::Result<Vec<_>>>()?;
    let members = sockets.iter().map(|s| s.local_addr()).collect::<io::Result<Vec<_>>>()?;
    drop(sockets);
    let open = |i| Ok(Endpoint::open(EndpointConfig::new(members.clone(), ReplicaId(i as u8)))?);
    (0..MEMBERS).map(open).collect()
}

fn run_round(mut endpoints: Vec<Endpoint>, out: &mut dyn Write) -> Result<RoundEvents, Box<dyn Error>> {
    let peers = ReplicaSet::all(MEMBERS).without(LEADER);
    for (i, endpoint) in endpoints.iter_mut().enumerate() {
        if i == LEADER.index() {
            endpoint.gate().lead(View(0), OpNumber(0))?;
        } else {
            endpoint.gate().follow(View(0), LEADER, OpNumber(0))?;
        }
    }
    // The kernel copies a packet only to peers with a known MAC address, so send unicasts first to resolve
    // those addresses. Broadcasting right away would also work, but without the offload.
    if endpoints[0].choice().backend == "ebpf" {
        endpoints[0].send_commit(OpNumber(0), peers)?;
        let started = Instant::now();
        while endpoints[0].reached_by_broadcast() != peers && started.elapsed() < TIMEOUT {
            endpoints[0].flush()?;
        }
    }

    let op = OpNumber(1);
    let round = Round::majority(MEMBERS, LEADER, op..=op, OpNumber(0));
    endpoints[0].elec_broadcast(&round, b"hello")?;
    writeln!(out, "leader: broadcast op 1, \"hello\", to {} peers", peers.len())?;

    let mut events = RoundEvents::default();
    let mut lines = Vec::new();
    let started = Instant::now();
    // Keep polling after the last event, so that a duplicate event would be noticed.
    let mut idle_polls = 0;
    while idle_polls < 100 {
        if started.elapsed() > TIMEOUT {
            return Err(format!("timed out after {TIMEOUT:?}: {events:?}").into());
        }
        for (i, endpoint) in endpoints.iter_mut().enumerate() {
            endpoint.elec_poll_message(64, &mut |event| match event {
                Event::Logged { first, payload, .. } => {
                    events.logged.push(i as u8);
                    let text = String::from_utf8_lossy(payload);
                    lines.push(format!("peer {i}: holds op {first}, {text:?}"));
                }
                Event::Quorum { last, .. } => {
                    events.quorums += 1;
                    lines.push(format!("leader: event: {} peers hold op {last}", round.threshold));
                }
                _ => {}
            })?;
        }
        if events.quorums > 0 && events.logged.len() == MEMBERS - 1 {
            idle_polls += 1;
        }
    }
    for line in lines {
        writeln!(out, "{line}")?;
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        let stats = endpoint.stats()?;
        let counters: Vec<_> =
            stats.kernel.iter().filter(|(_, n)| *n > 0).map(|(v, n)| format!("{} {n}", v.name())).collect();
        if !counters.is_empty() {
            writeln!(out, "kernel of member {i}: {}", counters.join(", "))?;
        }
    }
    Ok(events)
}
