use fastrand::Rng;

use super::*;
use crate::backend::CacheTable;
use crate::read_cache::{CacheEntry, ClientHash, SAMPLE_WANTED};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet};

const PEER: ReplicaId = ReplicaId(1);

/// A leader that replicates one op at a time to one follower.
#[derive(Default)]
struct Link {
    monitor: Prepares,
    acked: OpNumber,
    drops_copies: bool,
    drops_acks: bool,
    loss_percent: u8,
    /// The number of retransmissions that pass before any ack can arrive.
    delay: u32,
}

impl Link {
    /// Replicates `ops` ops, and returns the number of retransmissions.
    fn run(&mut self, ops: u64) -> u32 {
        let mut rng = Rng::with_seed(self.acked.0);
        (0..ops).map(|_| self.replicate(&mut rng)).sum()
    }

    fn replicate(&mut self, rng: &mut Rng) -> u32 {
        let (op, peer) = (self.acked.next(), ReplicaSet::EMPTY.with(PEER));
        let copied = peer.difference(self.monitor.socket_acks()).difference(self.monitor.without_copies());
        let (mut socket_acks, mut resends) = (self.monitor.socket_acks() == peer, 0);
        self.monitor.on_broadcast(op, peer, copied);
        while resends < self.delay
            || self.drops_copies && copied == peer && resends == 0
            || self.drops_acks && !socket_acks
            || rng.u8(..100).min(rng.u8(..100)) < self.loss_percent
        {
            socket_acks = self.monitor.on_resend(PEER, Epoch(1), self.acked, op);
            resends += 1;
            assert!(resends < self.delay + 100, "no progress");
        }
        self.acked = op;
        self.monitor.update(Epoch(1), |_| op);
        resends
    }

    fn wait_for_retry(&mut self) {
        (0..=1 << BACKOFF_MAX).for_each(|_| self.monitor.on_check(ReplicaSet::all(2)));
    }
}

#[test]
fn socket_takes_over_and_hands_back() {
    for (drops_copies, drops_acks) in [(true, false), (false, true), (true, true)] {
        let mut link = Link { drops_copies, drops_acks, ..Link::default() };
        assert!(link.run(1000) <= 2 * u32::from(SCORE_MAX));
        assert_eq!(link.monitor.socket_acks().contains(PEER), drops_acks);
        assert_eq!(link.monitor.copies_have_failed(), !drops_acks);
        for _ in 0..10 {
            link.wait_for_retry();
            assert_eq!(link.run(100), 1, "a retry costs one retransmission");
        }
        link.drops_acks = false;
        link.wait_for_retry();
        link.run(100);
        assert!(link.monitor.socket_acks().is_empty());
        assert_eq!(link.monitor.copies_have_failed(), drops_copies);
        link.drops_copies = false;
        link.wait_for_retry();
        assert_eq!(link.run(10), 0);
        assert!(link.monitor.is_empty());
    }
}

#[test]
fn socket_takes_over_on_a_lossy_link() {
    for drops_acks in [false, true] {
        let mut link = Link { drops_copies: !drops_acks, drops_acks, loss_percent: 5, ..Link::default() };
        link.run(100);
        link.loss_percent = 0;
        assert_eq!(link.run(100), 0);
    }
}

#[test]
fn loss_slowness_and_outages_cause_no_fallback() {
    for (loss_percent, delay, ops) in [(5, 0, 200_000), (0, 1, 1000), (0, 2, 1000), (0, 1000, 20)] {
        let mut link = Link { loss_percent, delay, ..Link::default() };
        link.run(ops);
        // No check has run, so a fallback would still be in force.
        (link.loss_percent, link.delay) = (0, 0);
        link.run(10);
        assert!(link.monitor.is_empty(), "{loss_percent} %, delay {delay}: {:?}", link.monitor);
    }
}

#[test]
fn leader_that_steps_down_after_one_retransmission_still_tries_the_socket() {
    let mut monitor = Prepares::default();
    let asks_for_socket = [1, 2].map(Epoch).map(|epoch| {
        monitor.update(epoch, |_| OpNumber(0));
        monitor.on_broadcast(OpNumber(1), ReplicaSet::all(2), ReplicaSet::EMPTY);
        monitor.on_resend(PEER, epoch, OpNumber(0), OpNumber(1))
    });
    assert_eq!(asks_for_socket, [false, true]);
}

#[test]
fn tails_fall_back_only_if_the_socket_responds() {
    for (is_alive, retransmits) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut tails = Tails::default();
        let mut request = |number: u64| {
            let now = if retransmits { 0 } else { number * 1_000_000_000 };
            let asks_for_socket = tails.on_request(PEER, number, now);
            if asks_for_socket && is_alive {
                tails.on_tail(PEER, number);
            } else if retransmits {
                assert_ne!(tails.on_request(PEER, number, now), asks_for_socket);
            }
            asks_for_socket
        };
        let requests: Vec<_> = (0..40).map(&mut request).collect();
        assert_eq!(requests[20..].iter().all(|asks_for_socket| *asks_for_socket), is_alive);
    }
}

#[test]
fn responder_reports_only_sustained_requests_for_the_socket() {
    let (mut replies, mut total) = (Replies::default(), 0);
    let mut check = |requests: &[u64], by_program: u64| {
        requests.iter().for_each(|id| replies.on_socket_request(*id));
        total += by_program;
        replies.on_check(total);
        replies.have_failed()
    };
    assert!(!check(&[1, 2, 3, 4], 100), "random loss");
    assert!(!check(&[5; 100], 0), "a broken link");
    assert!(!check(&Vec::from_iter(10..30), 20), "a slow link");
    assert!(check(&[5, 6, 7, 8, 9], 4));
    assert!(check(&[], 0), "an idle group proves no repair");
    assert!(!check(&[], 100));
}

/// The sample of a read cache with one client.
struct Sample(u64);

#[rustfmt::skip]
impl CacheTable for Sample {
    fn places(&self) -> u32 { 1 }
    fn seed(&self) -> u64 { 0 }
    fn write(&mut self, _: u32, _: &CacheEntry) {}
    fn clear(&mut self, _: u32) {}
    fn take_used(&mut self, _: u32) -> bool { false }
    fn allow_until(&mut self, _: u64) {}
    fn take_answered(&mut self) -> bool { false }
    fn admit(&mut self, _: ClientHash) {}
    fn sample(&self, _: usize) -> u64 { self.0 }
    fn set_sample(&mut self, _: usize, word: u64) { self.0 = word }
}

#[test]
fn cached_replies_fall_back_only_if_the_socket_reaches_the_client() {
    let (mut replies, mut kernel, mut rng) = (CachedReplies::default(), Sample(0), Rng::with_seed(1));
    // Returns how many of 10,000 reads were retried, and whether a fault is reported in the end.
    let mut run = |loss_percent: u8, retries: u32| {
        let mut retried = 0;
        for read in 0..10_000 {
            let fingerprint = rng.u64(2..);
            if replies.on_answered(0) {
                kernel.0 = if kernel.0 == SAMPLE_WANTED { fingerprint } else { kernel.0 };
                if rng.u8(..100) < loss_percent {
                    (0..retries).for_each(|_| replies.on_retry(&mut kernel, 0, fingerprint));
                    retried += 1;
                }
            }
            if read % 5 == 0 {
                replies.on_check(&mut kernel);
            }
            assert!(loss_percent != 5 || !replies.have_failed());
        }
        (retried, replies.have_failed())
    };
    assert!(!run(5, 1).1);
    assert!(matches!(run(100, 2), (9900.., false)), "the socket's responses vanish too");
    assert!(matches!(run(100, 1), (..100, true)));
    assert_eq!(run(0, 0), (0, false));
    assert!(run(100, 1).1);
    (0..30).for_each(|_| replies.on_check(&mut kernel));
    assert!(!replies.have_failed(), "the client has left");
}
