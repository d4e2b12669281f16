//! A group of endpoints, each on a virtual host of its own.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::auth::{Key, Keys, SECRET_BYTES};
use electrode::config::{Backend, EndpointConfig, TcMechanism};
use electrode::fabric::{Fabric, Family, Host};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event, Round, Verdict};

use super::hosts::{DEADLINE, fabric};
use super::mock_peer::MockPeer;

pub const PORT: u16 = 7000;

/// Returns the member addresses on the first `n` hosts.
pub fn members(fabric: &Fabric, n: usize) -> Vec<SocketAddr> {
    (0..n).map(|i| (fabric.host(i).addr(), PORT).into()).collect()
}

/// Opens member `i` on the host that has its address, or else on host `i`.
///
/// Its gate lease (F2) never expires. Otherwise clsact filters would pass packets to user space whenever the test is
/// descheduled for half a second.
pub fn open(fabric: &Fabric, n: usize, i: usize, adjust: &dyn Fn(&mut EndpointConfig)) -> Endpoint {
    let has_lease = Cell::new(false);
    let endpoint = open_with_gate_lease(fabric, n, i, &|config| {
        adjust(config);
        has_lease.set(config.tc == TcMechanism::Clsact || !super::has_tcx());
    });
    if has_lease.get() && endpoint.choice().backend == "ebpf" {
        #[cfg(feature = "ebpf")]
        super::map_snapshot::extend_gate_lease(host_of(fabric, endpoint.local_addr(), i));
    }
    endpoint
}

/// Like [`open`], but the gate lease expires as it does in production.
pub fn open_with_gate_lease(
    fabric: &Fabric,
    n: usize,
    i: usize,
    adjust: &dyn Fn(&mut EndpointConfig),
) -> Endpoint {
    let mut config = EndpointConfig::new(members(fabric, n), ReplicaId(i as u8));
    (config.protected, config.incarnation) = (false, 1);
    config.log_slots = 256;
    config.quorum_window = 256;
    adjust(&mut config);
    let netns = host_of(fabric, config.members[i], i).netns();
    netns.run(|| Endpoint::open(config)).unwrap().unwrap_or_else(|e| panic!("endpoint {i}: {e}"))
}

fn host_of(fabric: &Fabric, address: SocketAddr, i: usize) -> &Host {
    fabric.hosts().iter().find(|host| host.addr() == address.ip()).unwrap_or(fabric.host(i))
}

/// Opens member 1 as a follower of member 0 in view 0. The backend defaults to eBPF.
pub fn open_follower(fabric: &Fabric, n: usize, adjust: &dyn Fn(&mut EndpointConfig)) -> Endpoint {
    let mut follower = open(fabric, n, 1, &|c| {
        c.backend = Backend::Ebpf;
        adjust(c);
    });
    follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    follower
}

/// Returns two hosts with a mock leader and its follower.
pub fn pair(adjust: &dyn Fn(&mut EndpointConfig)) -> (Fabric, MockPeer, Endpoint) {
    let fabric = fabric(2, Family::V4);
    let (leader, follower) = (MockPeer::new(&fabric, 0), open_follower(&fabric, 2, adjust));
    (fabric, leader, follower)
}

/// Opens `n` endpoints in view 0, with member 0 as the leader and the others as followers.
pub fn group(fabric: &Fabric, n: usize, adjust: impl Fn(&mut EndpointConfig)) -> Vec<Endpoint> {
    let mut endpoints: Vec<_> = (0..n).map(|i| open(fabric, n, i, &adjust)).collect();
    endpoints[0].gate().lead(View(0), OpNumber(0)).unwrap();
    for follower in &mut endpoints[1..] {
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    }
    endpoints
}

/// Returns the parameters for broadcasting one op to all followers. The round completes after `threshold` acks.
pub fn round(n: usize, op: u64, commit: u64, threshold: u32) -> Round {
    Round { threshold, ..Round::majority(n, ReplicaId(0), OpNumber(op)..=OpNumber(op), OpNumber(commit)) }
}

/// Broadcasts op 1 and waits until every follower has acknowledged it.
pub fn commit(endpoints: &mut [Endpoint], payload: &[u8]) {
    let n = endpoints.len();
    let mut seen = vec![Recorder::default(); n];
    poll_all(endpoints, &mut seen);
    endpoints[0].elec_broadcast(&round(n, 1, 0, n as u32 - 1), payload).unwrap();
    poll_all_until(endpoints, &mut seen, "a quorum", |s| !s[0].quorums.is_empty());
}

/// A batch that a follower logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub first: u64,
    pub last: u64,
    pub payload: Vec<u8>,
}

/// Records an endpoint's events.
#[derive(Clone, Default, Debug)]
pub struct Recorder {
    pub log: Vec<Entry>,
    pub commit: u64,
    pub quorums: Vec<u64>,
    pub gaps: Vec<(u64, u64)>,
    pub messages: Vec<Vec<u8>>,
    pub misconfigured: usize,
    /// The number of `misconfigured` events caused by only one side having keys.
    pub keys_differ: usize,
    pub newer_views: usize,
}

impl Recorder {
    pub fn poll(&mut self, endpoint: &mut Endpoint) -> usize {
        endpoint.elec_poll_message(1024, &mut |event| self.record(&event)).unwrap()
    }

    pub fn record(&mut self, event: &Event<'_>) {
        match event {
            Event::Logged { first, last, payload, .. } => {
                self.log.push(Entry { first: first.0, last: last.0, payload: payload.to_vec() });
            }
            Event::Commit { commit, .. } => self.commit = commit.0,
            Event::Quorum { last, .. } => self.quorums.push(last.0),
            Event::Gap { have: last_logged, missing } => self.gaps.push((last_logged.0, missing.0)),
            Event::Message { payload, .. } => self.messages.push(payload.to_vec()),
            Event::Misconfigured { keys_differ, .. } => {
                self.misconfigured += 1;
                self.keys_differ += usize::from(*keys_differ);
            }
            Event::NewerView { .. } => self.newer_views += 1,
            _ => {}
        }
    }

    /// Polls until `done`.
    pub fn poll_until(&mut self, endpoint: &mut Endpoint, what: &str, done: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < DEADLINE, "{what}: not after {DEADLINE:?}; seen {self:?}");
            endpoint.wait(Duration::from_millis(2), electrode::endpoint::WakePolicy::Eager).unwrap();
            self.poll(endpoint);
        }
    }
}

/// Polls every member once. This also keeps clsact filters enabled, which disable themselves after half a
/// second without a poll (F2).
pub fn poll_all(endpoints: &mut [Endpoint], seen: &mut [Recorder]) {
    for (endpoint, seen) in endpoints.iter_mut().zip(seen) {
        seen.poll(endpoint);
    }
}

/// Polls every member until their events satisfy `done`.
pub fn poll_all_until(
    endpoints: &mut [Endpoint],
    seen: &mut [Recorder],
    what: &str,
    done: impl Fn(&[Recorder]) -> bool,
) {
    let started = Instant::now();
    loop {
        poll_all(endpoints, seen);
        if done(seen) {
            return;
        }
        assert!(started.elapsed() < DEADLINE, "{what}: not after {DEADLINE:?}; seen {seen:?}");
        endpoints[0].wait(Duration::from_millis(2), electrode::endpoint::WakePolicy::Eager).unwrap();
    }
}

pub fn keys() -> Keys {
    Keys::new(Key::new(2, [7; SECRET_BYTES]).unwrap())
}

/// Broadcasts ops with these payload lengths in one flush, and checks that every follower acknowledges and logs them.
pub fn commit_in_one_flush(endpoints: &mut [Endpoint], lengths: &[usize]) {
    let n = endpoints.len();
    let mut seen = vec![Recorder::default(); n];
    poll_all(endpoints, &mut seen);
    let entry = |(op, bytes): (u64, &usize)| Entry { first: op, last: op, payload: vec![op as u8; *bytes] };
    let entries: Vec<Entry> = (endpoints[1].last_op().0 + 1..).zip(lengths).map(entry).collect();
    for Entry { last, payload, .. } in &entries {
        endpoints[0].elec_broadcast(&round(n, *last, 0, n as u32 - 1), payload).unwrap();
    }
    poll_all_until(endpoints, &mut seen, "quorums", |s| s[0].quorums.len() == entries.len());
    for (follower, seen) in endpoints.iter_mut().zip(&mut seen).skip(1) {
        seen.poll(follower);
        assert_eq!(seen.log, entries);
    }
}

/// Returns the number of packets that the endpoint's eBPF programs counted with this outcome.
pub fn kernel_count(endpoint: &Endpoint, verdict: Verdict) -> u64 {
    endpoint.stats().unwrap().kernel(verdict)
}

/// Returns how often user space rejected a packet with this verdict.
pub fn user_space_count(endpoint: &Endpoint, verdict: Verdict) -> u64 {
    endpoint.stats().unwrap().refused.iter().filter(|(v, _)| *v == verdict).map(|(_, n)| n).sum()
}
