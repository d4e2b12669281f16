//! Tests of the kernel read cache, from which the leader's ingress program responds to repeated queries (L14).

use std::net::UdpSocket;
use std::time::Duration;

use crate::common::group::{Recorder, open};
use crate::common::hosts::{attach_xdp_stubs, fabric};
use crate::common::mock_peer::{receive, socket};
use electrode::config::{Backend, Hook};
use electrode::endpoint::Validity;
use electrode::fabric::{Fabric, Family};
use electrode::internal::read_cache::{QUERY_BYTES_MAX, RESPONSE_BYTES_MAX};
use electrode::internal::wire;
use electrode::internal::wire::Origin;
use electrode::types::{OpNumber, ReplicaSet, View};
use electrode::{Endpoint, Verdict};
use zerocopy::IntoBytes;

const LEASE_NS: u64 = 60_000_000_000;
const CACHE_KEY: u64 = 7;
/// Makes an entry valid until `CACHE_KEY` is invalidated, or until time 100.
const VALIDITY: Validity = Validity { on: CACHE_KEY, until: Some(100) };
/// How long to wait for a cached response. The kernel responds immediately or not at all.
const TIMEOUT: Duration = Duration::from_millis(150);

/// Encodes a client's query with the given request number.
fn query_message(request: u64, query: &[u8]) -> Vec<u8> {
    let head = [1, 0, query.len() as u8, (query.len() >> 8) as u8, 1, 0, 0, 0, 9, 9, 9, 9, 0, 0, 0, 0];
    [&head[..], &(1 << 63 | request).to_le_bytes(), query].concat()
}

/// Encodes the response message for an encoded query.
fn response_to(query: &[u8], response: &[u8]) -> Vec<u8> {
    [&[2, 0, 0, 0, 1, 2, 0, 0][..], &3u64.to_le_bytes(), &query[8..24], response].concat()
}

/// A client and a leader on separate hosts.
struct Pair {
    client: UdpSocket,
    leader: Endpoint,
    seen: Recorder,
}

impl Pair {
    fn new(fabric: &Fabric, hook: Hook) -> Self {
        // The read cache (`answers`) has only two entries, so evictions happen whatever the hash seed.
        let mut leader = open(fabric, 2, 0, &|c| (c.backend, c.hook, c.answers) = (Backend::Ebpf, hook, 2));
        leader.gate().lead(View(3), OpNumber(0)).unwrap();
        let client = socket(fabric.host(2), 5555);
        Self { client, leader, seen: Recorder::default() }
    }

    /// Sends a query and returns the kernel's response, if there is one.
    fn send(&self, message: &[u8]) -> Option<Vec<u8>> {
        let origin = Origin { group: 1, config_hash: 0, sender: None, incarnation: 0 };
        let header = origin.message(View(0), ReplicaSet::EMPTY, message.len() as u16);
        self.client.send_to(&[header.as_bytes(), message].concat(), self.leader.local_addr()).unwrap();
        let (datagram, from) = receive(&self.client, TIMEOUT)?;
        assert_eq!(from, self.leader.local_addr());
        let (header, payload) = wire::parse(&datagram).unwrap();
        assert_eq!((header.view(), header.sender, header.targets.get()), (View(3), 0, 0));
        Some(payload.to_vec())
    }

    /// Sends a query and returns whether it reached user space.
    fn misses(&mut self, message: &[u8]) -> bool {
        let response = self.send(message);
        self.seen.poll(&mut self.leader);
        let received = self.seen.messages.pop();
        assert_eq!(received.is_some(), response.is_none());
        received.is_some_and(|received| received == message)
    }

    fn insert(&mut self, query: &[u8], response: &[u8]) {
        let from = self.client.local_addr().unwrap();
        let until = self.leader.now_ns() + LEASE_NS;
        let suspended_ns = self.leader.slept_ns();
        let mut cache = self.leader.read_cache().unwrap();
        cache.admit(from);
        // An entry that was recently hit survives the first attempt to evict it.
        if cache.insert(query, &response_to(query, response), VALIDITY) {
            cache.insert(query, &response_to(query, response), VALIDITY);
        }
        cache.allow_until(until, suspended_ns);
    }
}

fn check_cache_hits(hook: Hook, family: Family) {
    let fabric = fabric(3, family);
    let _stubs = (hook == Hook::Xdp).then(|| attach_xdp_stubs(&fabric));
    let mut pair = Pair::new(&fabric, hook);
    let longest = RESPONSE_BYTES_MAX - 32;
    // Covers checksums over odd lengths, and packets that grow and shrink.
    let mut cases = vec![(3, 0), (1, 1), (QUERY_BYTES_MAX, 5), (QUERY_BYTES_MAX - 3, 9)];
    if hook == Hook::Tc {
        // Test long responses only at TC, because veth packets have no room to grow at XDP.
        cases.extend([(8, 77), (5, longest)]);
    }
    let hits = 2 * cases.len() as u64;
    for (query, response) in cases {
        let (query, response) = (vec![b'q'; query], vec![b'a'; response]);
        assert!(pair.misses(&query_message(1, &query)));
        pair.insert(&query_message(1, &query), &response);
        for request in [2, 3] {
            let repeated = query_message(request, &query);
            assert_eq!(
                pair.send(&repeated),
                Some(response_to(&repeated, &response)),
                "{hook:?} {}",
                response.len()
            );
        }
        assert!(pair.misses(&query_message(2, &[&query[..query.len() - 1], b"?"].concat())));
    }
    // A read batch is padded to make room for its responses, up to a full frame.
    let (query, response) = (query_message(1, b"question"), [b'a'; 72]);
    let head = [14 | (16 * 32) << 16, 8, 1_u64 << 62];
    let batch = [head.as_bytes(), &query.repeat(16), &[0; 776]].concat();
    assert!(pair.misses(&batch));
    pair.insert(&query, &response);
    let batched_response = [&response_to(&query, b"")[..8], &response].concat();
    assert_eq!(
        pair.send(&batch),
        Some([[15, 3, head[1], head[2]].as_bytes(), &batched_response.repeat(16)].concat())
    );
    let stats = pair.leader.stats().unwrap();
    // These verdicts count the cached responses that the program sent and failed to send.
    assert_eq!((stats.kernel(Verdict::TxAnswer), stats.kernel(Verdict::DropAnswerFailed)), (hits + 1, 0));
}

#[test]
fn repeated_queries_hit_the_cache() {
    require!(root, tcx);
    for hook in [Hook::Tc, Hook::Xdp, Hook::XdpGeneric] {
        for family in [Family::V4, Family::V6] {
            check_cache_hits(hook, family);
        }
    }
}

#[test]
fn stale_entries_are_not_served() {
    require!(root, tcx);
    let fabric = fabric(3, Family::V4);
    let mut pair = Pair::new(&fabric, Hook::Tc);
    let query = query_message(1, b"a question");
    let mut refresh = |_: &[u8], response: &mut Vec<u8>| {
        response.extend(response_to(&query, b"new"));
        Some(Validity { until: None, ..VALIDITY })
    };

    // Invalidating an entry refreshes it if it has had a hit since it was written, and removes it otherwise.
    pair.insert(&query, b"old");
    assert_eq!(pair.send(&query), Some(response_to(&query, b"old")));
    pair.leader.read_cache().unwrap().invalidate(CACHE_KEY + 1, &mut refresh);
    assert_eq!(pair.send(&query), Some(response_to(&query, b"old")));
    pair.leader.read_cache().unwrap().invalidate(CACHE_KEY, &mut refresh);
    assert_eq!(pair.send(&query), Some(response_to(&query, b"new")));
    pair.leader.read_cache().unwrap().invalidate(CACHE_KEY, &mut |_, _| None);
    assert!(pair.misses(&query));
    pair.insert(&query, b"old");
    pair.leader
        .read_cache()
        .unwrap()
        .invalidate(CACHE_KEY, &mut |_, _| unreachable!("the entry has had no hit"));
    assert!(pair.misses(&query));

    // The entry expires.
    pair.insert(&query, b"old");
    pair.leader.read_cache().unwrap().expire(99);
    assert!(!pair.misses(&query));
    pair.leader.read_cache().unwrap().expire(100);
    assert!(pair.misses(&query));

    // The leader's lease expires, or it stops leading.
    pair.insert(&query, b"old");
    let (now, suspended_ns) = (pair.leader.now_ns(), pair.leader.slept_ns());
    pair.leader.read_cache().unwrap().allow_until(now, suspended_ns);
    assert!(pair.misses(&query));
    pair.insert(&query, b"old");
    assert!(!pair.misses(&query));
    pair.leader.gate().freeze(&mut |_| {}).unwrap();
    assert!(pair.misses(&query));
    pair.leader.gate().lead(View(3), OpNumber(0)).unwrap();
    assert!(pair.misses(&query));
}

/// The program runs before the firewall, so it may serve only clients that user space has already admitted.
#[test]
fn unknown_client_misses_the_cache() {
    require!(root, tcx);
    let fabric = fabric(3, Family::V4);
    let mut pair = Pair::new(&fabric, Hook::Tc);
    let query = query_message(1, b"a question");
    pair.insert(&query, b"an answer");
    assert!(!pair.misses(&query));
    pair.client = socket(fabric.host(2), 5556);
    assert!(pair.misses(&query));
}
