//! The latency of synced writes, in virtual time. The leader is real, and its disk, a follower and the clients are modelled.

use std::collections::VecDeque;

use super::*;

const US: u64 = 1000;
const STEP_NS: u64 = 10 * US;
const SYNC_NS: u64 = MS;
const RUN_NS: u64 = 500 * MS;

/// A disk with one sync in flight, which covers the ops that had arrived when it began.
#[derive(Default)]
struct Disk {
    arrived: OpNumber,
    syncing: Option<(OpNumber, u64)>,
    synced: OpNumber,
    syncs: u64,
}

impl Disk {
    fn step(&mut self, now: u64) -> OpNumber {
        if let Some((op, _)) = self.syncing.take_if(|(_, end)| now >= *end) {
            (self.synced, self.syncs) = (op, self.syncs + 1);
        }
        if self.arrived > self.synced {
            self.syncing.get_or_insert((self.arrived, now + SYNC_NS));
        }
        self.synced
    }
}

#[derive(Copy, Clone)]
enum Load {
    /// Each of these clients writes again 100 to 300 us after its response.
    Closed(u64),
    /// Writes arrive at random, this many per second.
    Open(u64),
}

/// Returns the median latency in syncs, and the leader's syncs per write.
fn measure(load: Load, rtt_ns: u64, value_bytes: usize) -> (f64, f64) {
    let mut leader = leading_with(ReplicaConfig { durable: true, payload_bytes_max: 1400, ..config(0, 3) });
    let (mut own_disk, mut follower_disk) = (Disk::default(), Disk::default());
    let (mut sent, mut rng) = (VecDeque::new(), fastrand::Rng::with_seed(1));
    let (mut due, rate): (Vec<u64>, _) = match load {
        Load::Closed(clients) => ((0..clients).map(|_| rng.u64(..SYNC_NS)).collect(), 0),
        Load::Open(rate) => (Vec::new(), rate),
    };
    let (mut started, mut latencies, command) = (Vec::new(), Vec::new(), set(&"v".repeat(value_bytes)));
    for now in (0..RUN_NS).step_by(STEP_NS as usize) {
        due.extend((rng.u64(..1000 * MS) < rate * STEP_NS).then_some(now));
        for _ in due.extract_if(.., |at| *at <= now) {
            started.push(now);
            submit(&mut leader, now, started.len() as u64, 1, &command);
        }
        // The whole round trip is spent on the way to the follower.
        while let Some((last, _)) = sent.front().copied().filter(|(_, at)| now >= *at) {
            follower_disk.arrived = last;
            sent.pop_front();
        }
        let acked = follower_disk.step(now);
        leader.on_durable(now, own_disk.step(now));
        leader.on_acks(now, ids(&[1, 2]), |_| acked);
        leader.on_quorum(now, acked);
        let actions = drain(&mut leader);
        for (_, last) in prepares(&actions) {
            own_disk.arrived = op(last);
            sent.push_back((op(last), now + rtt_ns));
        }
        for (client, ..) in replies(&actions) {
            latencies.push(now - started[client as usize - 1]);
            due.extend((rate == 0).then(|| now + rng.u64(100 * US..300 * US)));
        }
    }
    latencies.sort_unstable();
    (latencies[latencies.len() / 2] as f64 / SYNC_NS as f64, own_disk.syncs as f64 / latencies.len() as f64)
}

#[test]
fn waiting_clients_share_one_sync() {
    for (clients, value_bytes) in [(1, 1), (2, 1), (16, 1), (64, 1), (1, 32 << 10), (32, 1024), (32, 4096)] {
        let (latency, syncs_per_write) = measure(Load::Closed(clients), 100 * US, value_bytes);
        assert!(latency <= 1.3, "{clients} clients wait for {latency} syncs");
        assert!(
            syncs_per_write <= 1.1 / clients as f64,
            "{clients} clients: {syncs_per_write} syncs per write"
        );
    }
}

/// A write waits for half a commit on average, and then for its own.
#[test]
fn fixed_rate_waits_for_no_successors() {
    for rate in [500, 2000, 5000, 50_000] {
        let (latency, _) = measure(Load::Open(rate), 100 * US, 1);
        assert!(latency <= 1.75, "at {rate}/s, a write waits for {latency} syncs");
    }
}

/// Returns a leader that has synced and committed a group of `ops` writes, which took it `work_ns`. Its batches commit one by one.
fn leader_after_group(ops: u64, work_ns: u64) -> Replica {
    let mut leader = leading_with(ReplicaConfig { durable: true, pipeline_batches: 1000, ..config(0, 3) });
    for client in 1..=ops {
        submit(&mut leader, 0, client, 1, &set("v"));
        drain(&mut leader);
    }
    // The followers are quicker than the leader's disk.
    (1..=ops).for_each(|last| leader.on_quorum(SYNC_NS, op(last)));
    assert_eq!(replies(&drain(&mut leader)).len() as u64, ops);
    leader.on_leader_work(work_ns);
    leader
}

/// Submits writes until the leader sends them, and returns their number of ops. A write that ends a batch takes two.
fn next_group(leader: &mut Replica, now: u64) -> u64 {
    let before = leader.log().last_op().0;
    let is_sent = (1..=500).any(|count| {
        submit(leader, now, 1000 * before + count, 1, &set("v"));
        !prepares(&drain(leader)).is_empty()
    });
    assert!(is_sent);
    leader.log().last_op().0 - before
}

#[test]
fn wait_covers_all_batches_of_the_last_group() {
    assert!((40..=41).contains(&next_group(&mut leader_after_group(40, 0), SYNC_NS)));
}

#[test]
fn mostly_idle_leader_keeps_one_group_per_sync() {
    assert!((40..=41).contains(&next_group(&mut leader_after_group(40, 40 * 6 * US), SYNC_NS)));
}

#[test]
fn group_size_follows_the_measured_work() {
    for (op_ns, expected) in [(10 * US, 20), (50 * US, 4), (SYNC_NS, 1)] {
        let mut leader = leader_after_group(40, 40 * op_ns);
        // The second group leaves during the sync of the first.
        for ops in [(); 2].map(|()| next_group(&mut leader, SYNC_NS)) {
            assert!((expected..=expected + 1).contains(&ops), "{ops} ops of {op_ns} ns");
        }
    }
}

/// A pause of the process looks like work.
#[test]
fn groups_form_again_after_a_pause() {
    let (mut leader, mut now) = (leader_after_group(16, 10_000 * MS), SYNC_NS);
    let mut batches = 0;
    for request in 2..200 {
        batches = 0;
        for client in 1..=16 {
            submit(&mut leader, now, client, request, &set("v"));
            batches += prepares(&drain(&mut leader)).len().min(1);
        }
        while !leader.pipeline.is_idle() {
            now += SYNC_NS;
            leader.on_durable(now, leader.log().last_op());
            leader.on_quorum(now, leader.log().last_op());
            drain(&mut leader);
        }
    }
    assert_eq!(batches, 1);
}

#[test]
fn writes_to_distant_followers_are_not_held() {
    let mut leader = leading_with(ReplicaConfig { durable: true, ..config(0, 3) });
    submit(&mut leader, 0, 1, 1, &set("v"));
    drain(&mut leader);
    leader.on_durable(SYNC_NS, op(1));
    leader.on_quorum(30 * MS, op(1));
    for client in 2..=3 {
        submit(&mut leader, 30 * MS, client, 1, &set("v"));
        assert_eq!(prepares(&drain(&mut leader)), [(client, client)]);
    }
}

#[test]
fn timer_ends_the_wait_within_a_sync() {
    let mut leader = leading_with(ReplicaConfig { durable: true, ..config(0, 3) });
    submit(&mut leader, 0, 1, 1, &set("v"));
    drain(&mut leader);
    leader.on_durable(SYNC_NS, op(1));
    leader.on_quorum(SYNC_NS, op(1));
    submit(&mut leader, SYNC_NS, 2, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut leader)), [(2, 2)]);
    submit(&mut leader, SYNC_NS, 3, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut leader)), [], "it waits for the sync in flight");
    leader.on_durable(2 * SYNC_NS, op(2));
    assert_eq!(prepares(&drain(&mut leader)), [], "it waits for the successor of the last write");
    let deadline = leader.next_deadline().unwrap();
    assert!(deadline < 3 * SYNC_NS, "{deadline}");
    leader.on_tick(deadline);
    assert_eq!(prepares(&drain(&mut leader)), [(3, 3)]);
}

/// Delivers a batch that holds one fragment of a command, and returns until when the follower delays its sync.
fn log_fragment(follower: &mut Replica, now: u64, part: u16, parts: u16) -> Option<u64> {
    let (mut payload, next) = (Vec::new(), follower.log().last_op().next());
    batch::encode_header(0, &mut payload);
    BatchEntry { part, parts, ..BatchEntry::whole(1, 1, b"x") }.encode(&mut payload);
    follower.on_logged(now, View(0), next, next, op(0), &payload);
    follower.sync_delayed_until(now)
}

/// Returns a follower whose first sync has ended at `sync_ns`.
fn follower_after_sync(sync_ns: u64) -> Replica {
    let mut follower = following_with(ReplicaConfig { durable: true, ..config(1, 3) });
    assert_eq!(log_fragment(&mut follower, 0, 0, 0), None);
    follower.on_durable(sync_ns, op(1));
    drain(&mut follower);
    follower
}

#[test]
fn follower_syncs_once_the_group_has_arrived() {
    let mut follower = follower_after_sync(SYNC_NS);
    assert_eq!(log_fragment(&mut follower, 2 * MS, 0, 2), Some(2 * MS + SYNC_NS / 2));
    assert_eq!(log_fragment(&mut follower, 2 * MS + US, 1, 2), None);
    assert_eq!(select!(&drain(&mut follower), Action::Acknowledge { op } => op).count(), 0);
    follower.on_durable(3 * MS, op(3));
    assert_eq!(drain(&mut follower), [Action::Acknowledge { op: op(3) }]);
}

/// The leader may wait for an ack before it sends the rest, so nothing may renew the delay.
#[test]
fn follower_syncs_although_the_rest_never_arrives() {
    for (sync_ns, delay_ns) in [(SYNC_NS, SYNC_NS / 2), (100 * MS, MS)] {
        let (mut follower, now) = (follower_after_sync(sync_ns), sync_ns + MS);
        let until = now + delay_ns;
        assert_eq!(log_fragment(&mut follower, now, 0, 4), Some(until));
        assert_eq!(log_fragment(&mut follower, until - 1, 1, 4), Some(until));
        assert_eq!(follower.sync_delayed_until(until), None);
        assert_eq!(log_fragment(&mut follower, until + 1, 2, 4), None);
        follower.on_durable(until + sync_ns, op(4));
        assert_eq!(log_fragment(&mut follower, until + sync_ns, 0, 2), None, "the last delay was in vain");
    }
}

#[test]
fn group_that_took_two_syncs_delays_the_next_by_half_of_one() {
    let mut follower = following_with(ReplicaConfig { durable: true, ..config(1, 3) });
    assert_eq!([0, 1].map(|part| log_fragment(&mut follower, 0, part, 2)), [None; 2]);
    (1..=2).for_each(|syncs| follower.on_durable(syncs * SYNC_NS, op(syncs)));
    assert_eq!(log_fragment(&mut follower, 3 * MS, 0, 2), Some(3 * MS + SYNC_NS / 2));
}

#[test]
fn write_that_exceeds_the_smallest_window_is_not_delayed() {
    assert_eq!(log_fragment(&mut follower_after_sync(SYNC_NS), 2 * MS, 0, 33), None);
}
