//! A leader broadcasts one message to three peers, and gets one event when two of them have it.
//! It then serves a client on a second socket, and with the feature `tokio` also does so on an `AsyncEndpoint`.
//!
//! ```text
//! cargo run -p electrode --features fabric,tokio --example quorum
//! ```
//!
//! As root, the four members run on virtual hosts (temporary network namespaces on a bridge), and eBPF
//! programs send the copies and count the acks. Without privileges they share the loopback interface. The
//! default backend, `auto`, then uses plain sockets, because local packets bypass the eBPF hooks. The program
//! prints which backend it used.

use std::collections::HashMap;
use std::error::Error;
use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use electrode::config::EndpointConfig;
use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Round, WakePolicy};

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
    let mut endpoints = match &fabric {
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
    let events = run_round(&mut endpoints, out)?;
    if events.quorums != 1 || events.logged.len() != MEMBERS - 1 {
        return Err(format!("expected one quorum event and three peers with the op: {events:?}").into());
    }

    let mut leader = endpoints.remove(LEADER.index());
    let mut service = Service::new(&mut leader, OpNumber(1))?;
    let address = service.socket.local_addr()?;
    let response = with_client(address, &mut endpoints, || serve_one(&mut service, &mut leader))?;
    writeln!(out, "client of Endpoint: {response}")?;
    #[cfg(feature = "tokio")]
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let serve = || runtime.block_on(serve_one_async(&mut service, leader));
        writeln!(out, "client of AsyncEndpoint: {}", with_client(address, &mut endpoints, serve)?)?;
    }
    Ok(())
}

/// Opens each endpoint in its host's network namespace. Its socket and eBPF programs stay in that namespace.
fn open_on_hosts(fabric: &Fabric) -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let members: Vec<SocketAddr> = fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect();
    let mut endpoints = Vec::new();
    for (i, host) in fabric.hosts().iter().enumerate() {
        let mut config = EndpointConfig::new(members.clone(), ReplicaId(i as u8));
        // No other machine can reach these hosts. On a real network, set `keys` instead.
        config.protected = false;
        // Peers expect incarnation 1 from the start, so the kernel handles even the first op. A restart must raise it.
        config.incarnation = 1;
        endpoints.push(host.netns().run(|| Endpoint::open(config))??);
    }
    Ok(endpoints)
}

fn open_on_loopback() -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let sockets = (0..MEMBERS).map(|_| UdpSocket::bind("127.0.0.1:0"));
    let sockets = sockets.collect::<io::Result<Vec<_>>>()?;
    let members = sockets.iter().map(|s| s.local_addr()).collect::<io::Result<Vec<_>>>()?;
    drop(sockets);
    let open = |i| Ok(Endpoint::open(EndpointConfig::new(members.clone(), ReplicaId(i as u8)))?);
    (0..MEMBERS).map(open).collect()
}

fn run_round(endpoints: &mut [Endpoint], out: &mut dyn Write) -> Result<RoundEvents, Box<dyn Error>> {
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

/// Replicates each client's datagram, and responds once a majority holds it. A real service also retransmits, as
/// `examples/log` does.
struct Service {
    /// Clients need their own socket, because the endpoint's port drops plain datagrams.
    socket: UdpSocket,
    clients: HashMap<OpNumber, SocketAddr>,
    last_op: OpNumber,
    commit: OpNumber,
}

impl Service {
    fn new(leader: &mut Endpoint, commit: OpNumber) -> Result<Self, Box<dyn Error>> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_nonblocking(true)?;
        // A request now ends the endpoint's `wait`.
        leader.wake_on(socket.as_fd())?;
        Ok(Self { socket, clients: HashMap::new(), last_op: commit, commit })
    }

    /// Broadcasts the next request, and responds to the committed ones. Returns whether any has committed.
    fn poll(&mut self, leader: &mut Endpoint) -> Result<bool, Box<dyn Error>> {
        // The extra byte reveals a request that is too large.
        let mut request = vec![0; leader.payload_bytes_max() + 1];
        match self.socket.recv_from(&mut request) {
            Ok((length, client)) => self.propose(leader, client, &request[..length])?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        let before = self.commit;
        leader.elec_poll_message(64, &mut |event| {
            if let Event::Quorum { last, .. } = event
                && let Some(client) = self.clients.remove(&last)
            {
                self.commit = last;
                self.respond(client, &format!("committed as op {last}"));
            }
        })?;
        Ok(self.commit > before)
    }

    fn propose(
        &mut self,
        leader: &mut Endpoint,
        client: SocketAddr,
        request: &[u8],
    ) -> electrode::Result<()> {
        let op = self.last_op.next();
        match leader.elec_broadcast(&Round::majority(MEMBERS, LEADER, op..=op, self.commit), request) {
            Ok(()) => {
                self.last_op = op;
                self.clients.insert(op, client);
            }
            Err(error) if error.is_window_full() => self.respond(client, "busy"),
            Err(electrode::Error::TooLarge { .. }) => self.respond(client, "too large"),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A response that cannot be sent counts as packet loss, because one client must not stop the leader.
    fn respond(&self, client: SocketAddr, response: &str) {
        let _ = self.socket.send_to(response.as_bytes(), client);
    }
}

/// Leads on this thread until a request has committed.
fn serve_one(service: &mut Service, leader: &mut Endpoint) -> Result<(), Box<dyn Error>> {
    let started = Instant::now();
    while !service.poll(leader)? {
        leader
            .wait(TIMEOUT.checked_sub(started.elapsed()).ok_or("no request committed")?, WakePolicy::Eager)?;
    }
    Ok(())
}

/// Leads in a tokio task until a request has committed. Only the wait differs from [`serve_one`].
#[cfg(feature = "tokio")]
async fn serve_one_async(service: &mut Service, leader: Endpoint) -> Result<(), Box<dyn Error>> {
    let mut leader = electrode::AsyncEndpoint::new(leader)?;
    while !service.poll(&mut leader)? {
        tokio::time::timeout(TIMEOUT, leader.wait(WakePolicy::Eager)).await??;
    }
    Ok(())
}

/// Runs `serve`, while another thread sends a request to `service` and polls the followers. Returns the response.
fn with_client(
    service: SocketAddr,
    followers: &mut [Endpoint],
    serve: impl FnOnce() -> Result<(), Box<dyn Error>>,
) -> Result<String, Box<dyn Error>> {
    let request = || -> io::Result<String> {
        let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0")?, [0; 64]);
        socket.set_read_timeout(Some(Duration::from_millis(1)))?;
        socket.send_to(b"a request", service)?;
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            for follower in &mut *followers {
                follower.elec_poll_message(64, &mut |_| {}).map_err(io::Error::other)?;
            }
            if let Ok(length) = socket.recv(&mut response) {
                return Ok(String::from_utf8_lossy(&response[..length]).into());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    };
    std::thread::scope(|scope| {
        let client = scope.spawn(request);
        serve()?;
        Ok(client.join().expect("the client does not panic")?)
    })
}
