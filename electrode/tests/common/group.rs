//! A group of endpoints, each on a virtual host of its own.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::auth::{Key, Keys, SECRET_BYTES};
use electrode::config::EndpointConfig;
use electrode::fabric::Fabric;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Round};

use super::hosts::DEADLINE;

pub const PORT: u16 = 7000;

/// Addresses of the first `n` hosts.
pub fn members(fabric: &Fabric, n: usize) -> Vec<SocketAddr> {
    (0..n).map(|i| (fabric.host(i).addr(), PORT).into()).collect()
}

/// Opens member `i` on its host.
pub fn open(fabric: &Fabric, n: usize, i: usize, adjust: &dyn Fn(&mut EndpointConfig)) -> Endpoint {
    let mut config = EndpointConfig::new(members(fabric, n), ReplicaId(i as u8));
    config.log_slots = 256;
    config.quorum_window = 256;
    adjust(&mut config);
    let opened = std::thread::scope(|s| {
        s.spawn(|| {
            fabric.host(i).netns().enter_current_thread().unwrap();
            Endpoint::open(config)
        })
        .join()
        .unwrap()
    });
    opened.unwrap_or_else(|e| panic!("endpoint {i}: {e}"))
}

/// A leader (member 0) and its followers, gates open in view 0.
pub fn group(fabric: &Fabric, n: usize, adjust: impl Fn(&mut EndpointConfig)) -> Vec<Endpoint> {
    let mut endpoints: Vec<_> = (0..n).map(|i| open(fabric, n, i, &adjust)).collect();
    endpoints[0].gate().lead(View(0), OpNumber(0)).unwrap();
    for follower in &mut endpoints[1..] {
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    }
    endpoints
}

/// Returns a round of one op for all followers, which completes with `threshold` acks.
pub fn round(n: usize, op: u64, commit: u64, threshold: u32) -> Round {
    let peers = ReplicaSet::all(n).without(ReplicaId(0));
    Round {
        first: OpNumber(op),
        last: OpNumber(op),
        commit: OpNumber(commit),
        tag: 0,
        targets: peers,
        voters: peers,
        threshold,
        independent: false,
    }
}

/// Broadcasts op 1 and waits until every follower has acknowledged it.
pub fn commit(endpoints: &mut [Endpoint], payload: &[u8]) {
    let n = endpoints.len();
    let mut seen: Vec<Recorder> = (0..n).map(|_| Recorder::default()).collect();
    let mut poll = |endpoints: &mut [Endpoint]| {
        for (endpoint, seen) in endpoints.iter_mut().zip(&mut seen) {
            seen.poll(endpoint);
        }
        !seen[0].quorums.is_empty()
    };
    // Polling renews the gate leases, which may have expired.
    poll(endpoints);
    endpoints[0].elec_broadcast(&round(n, 1, 0, n as u32 - 1), payload).unwrap();
    let started = Instant::now();
    while !poll(endpoints) {
        assert!(started.elapsed() < DEADLINE, "no quorum");
    }
}

/// A batch that a follower logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub first: u64,
    pub last: u64,
    pub payload: Vec<u8>,
}

/// Records an endpoint's events.
#[derive(Default, Debug)]
pub struct Recorder {
    pub log: Vec<Entry>,
    pub commit: u64,
    pub quorums: Vec<u64>,
    pub gaps: Vec<(u64, u64)>,
    pub messages: Vec<Vec<u8>>,
    pub misconfigured: usize,
    /// The `misconfigured` events in which only one side has keys.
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
            Event::Gap { have, missing } => self.gaps.push((have.0, missing.0)),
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
    pub fn until(&mut self, endpoint: &mut Endpoint, what: &str, done: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < DEADLINE, "{what}: not after {DEADLINE:?}; seen {self:?}");
            endpoint.wait(Duration::from_millis(2), electrode::endpoint::WakePolicy::Eager).unwrap();
            self.poll(endpoint);
        }
    }
}

/// Polls all members until the leader's events satisfy `done`. With clsact, a follower's gate lease expires
/// after half a second without a poll (F2), and opening many endpoints can take longer than that.
pub fn poll_all_until(
    endpoints: &mut [Endpoint],
    seen: &mut [Recorder],
    what: &str,
    done: impl Fn(&Recorder) -> bool,
) {
    let started = Instant::now();
    loop {
        for (endpoint, seen) in endpoints.iter_mut().zip(seen.iter_mut()) {
            seen.poll(endpoint);
        }
        if done(&seen[0]) {
            return;
        }
        assert!(started.elapsed() < DEADLINE, "{what}: not after {DEADLINE:?}; seen {:?}", seen[0]);
        endpoints[0].wait(Duration::from_millis(2), electrode::endpoint::WakePolicy::Eager).unwrap();
    }
}

pub fn keys() -> Keys {
    Keys::new(Key::new(2, [7; SECRET_BYTES]).unwrap())
}

/// Broadcasts ops with these payload lengths in one flush, and checks that every follower acknowledges and logs them.
pub fn commit_together(endpoints: &mut [Endpoint], lengths: &[usize]) {
    let n = endpoints.len();
    let mut seen: Vec<Recorder> = (0..n).map(|_| Recorder::default()).collect();
    // Polling renews the gate leases, which may have expired.
    poll_all_until(endpoints, &mut seen, "one poll", |_| true);
    let entry = |(op, bytes): (u64, &usize)| Entry { first: op, last: op, payload: vec![op as u8; *bytes] };
    let entries: Vec<Entry> = (endpoints[1].last_op().0 + 1..).zip(lengths).map(entry).collect();
    for Entry { last, payload, .. } in &entries {
        endpoints[0].elec_broadcast(&round(n, *last, 0, n as u32 - 1), payload).unwrap();
    }
    poll_all_until(endpoints, &mut seen, "quorums", |leader| leader.quorums.len() == entries.len());
    for (follower, seen) in endpoints.iter_mut().zip(&mut seen).skip(1) {
        seen.poll(follower);
        assert_eq!(seen.log, entries);
    }
}
