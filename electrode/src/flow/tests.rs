//! Tests of loss recovery and congestion control, over a simulated bottleneck.

mod link;

use self::link::{Cubic, Link, transfers};
use super::*;

const MS: u64 = 1_000_000;
const BYTES: u32 = 1000;

fn limits() -> Limits {
    Limits::new(1000, 10_000..=4_000_000, 5 * MS..=1000 * MS)
}

#[test]
fn transfers_fill_link_with_few_retransmissions() {
    let lossy = |rtt_ms, loss| Link::new(rtt_ms, 100, 10_000).with(|link| link.loss = loss);
    // Each case transfers 10 MB: (link, maximum duration, maximum packets sent).
    for (case, (link, ms_max, sent_max)) in [
        (Link::new(0, 100, 10_000), 120, 10_000),
        (Link::new(30, 100, 10_000), 400, 10_050),
        (Link::new(200, 100, 10_000), 2800, 10_100),
        (Link::new(1, 2, 1000), 5900, 12_000),
        (Link::new(30, 2, 60), 5900, 11_000),
        (Link::new(30, 2, 10), 5900, 11_000),
        (lossy(1, 0.01), 150, 10_500),
        (lossy(1, 0.2), 10_000, 20_000),
    ]
    .into_iter()
    .enumerate()
    {
        for (name, mut run) in transfers(&link) {
            let (ms, sent) = (run.transfer(10_000), run.link.sent);
            assert!(ms <= ms_max && sent <= sent_max, "{name}, case {case}: {ms} ms, {sent} packets");
        }
    }
}

#[test]
fn random_loss_leaves_most_of_the_bandwidth() {
    for (loss, share_min) in [(0.001, 0.85), (0.01, 0.5)] {
        for (name, mut run) in transfers(&Link::new(30, 20, 600).with(|link| link.loss = loss)) {
            let share = run.saturate(6000);
            assert!(share >= share_min, "{name} at a loss of {loss}: {share:.2}");
        }
    }
}

#[test]
fn reordering_causes_almost_no_retransmissions() {
    // The second distance exceeds the packet threshold.
    for packets in [2, 16] {
        for (name, mut run) in
            transfers(&Link::new(10, 20, 1000).with(|link| link.reordering = (0.01, packets)))
        {
            let (ms, sent) = (run.transfer(20_000), run.link.sent);
            assert!(ms <= 1150 && sent <= 20_040, "{name}, overtaken by {packets}: {ms} ms, {sent} packets");
        }
    }
}

/// Two GSO batches that swap places look like a heavy loss, and the ack arrives before anything is retransmitted.
#[test]
fn swapped_batches_do_not_reduce_the_throughput() {
    for (mb_per_s, share) in [(50, 0.05), (200, 0.01), (200, 0.05)] {
        let link = Link::new(10, mb_per_s, 10_000)
            .with(|link| (link.reordering, link.batch_packets) = ((share, 20), 20));
        for (name, mut run) in transfers(&link.with(|link| link.ack_period_ns = MS / 2)) {
            run.saturate(200);
            let used = run.saturate(500);
            assert!(used >= 0.95, "{name} at {mb_per_s} MB/s with {share} of the batches swapped: {used:.2}");
        }
    }
}

#[test]
fn a_deep_queue_stays_short() {
    for (name, mut run) in transfers(&Link::new(30, 2, 1000)) {
        run.saturate(1000);
        let mut queue_ms = Vec::new();
        for _ in 0..100 {
            run.saturate(100);
            queue_ms.push(run.link.queue_ns(run.now) / MS);
        }
        assert!(queue_ms.iter().all(|ms| *ms <= 60), "{name}: {queue_ms:?} of 500 ms");
    }
}

#[test]
fn group_commit_does_not_throttle_a_flow() {
    for sync_ms in [1, 4, 20] {
        for (name, mut run) in
            transfers(&Link::new(0, 20, 10_000).with(|link| link.ack_period_ns = sync_ms * MS))
        {
            run.saturate(500);
            let share = run.saturate(2000);
            assert!(share >= 0.9, "{name} with a sync every {sync_ms} ms: {share:.2}");
        }
    }
}

#[test]
fn a_flow_adapts_to_a_changing_path() {
    for (name, mut run) in transfers(&Link::new(1, 5, 1000)) {
        for (rtt_ms, mb_per_s) in [(1, 5), (60, 5), (10, 5), (10, 1), (30, 10), (100, 10)] {
            (run.link.rtt_ns, run.link.packet_ns) = (rtt_ms * MS, MS / mb_per_s);
            run.saturate(7000);
            let (share, queue_ms) = (run.saturate(2000), run.link.queue_ns(run.now) / MS);
            assert!(
                share >= 0.85 && queue_ms <= 2 * rtt_ms + 20,
                "{name} at {rtt_ms} ms and {mb_per_s} MB/s: {share:.2}, with a queue of {queue_ms} ms"
            );
        }
    }
}

#[test]
fn a_flow_recovers_quickly_when_the_rtt_grows() {
    // The last RTT exceeds three timeouts, so congestion control starts afresh.
    for (short_ms, long_ms, sync_ms, share_min) in
        [(2, 15, 1, 0.75), (2, 40, 4, 0.75), (20, 60, 1, 0.75), (2, 150, 1, 0.5)]
    {
        let link = Link::new(short_ms, 12, 3000).with(|link| link.ack_period_ns = sync_ms * MS);
        for (name, mut run) in transfers(&link) {
            for rtt_ms in [short_ms, long_ms, short_ms, long_ms] {
                run.link.rtt_ns = rtt_ms * MS;
                let share = run.saturate(3000);
                assert!(share >= share_min, "{name} at {rtt_ms} of {short_ms} and {long_ms} ms: {share:.2}");
            }
        }
    }
}

#[test]
fn a_flow_shares_a_link_with_cubic() {
    // CUBIC takes most of a queue that is many times the BDP.
    for (rtt_ms, queue_packets, share_min) in [(1, 100, 0.3), (30, 30, 0.3), (30, 90, 0.3), (30, 1000, 0.1)] {
        let link = Link::new(rtt_ms, 3, queue_packets).with(|link| link.competitor = Some(Cubic::default()));
        for (name, mut run) in transfers(&link) {
            let share = run.saturate(30_000);
            let cubic = (run.link.competitor.unwrap().delivered * link.packet_ns) as f64 / run.now as f64;
            assert!(
                share >= share_min && cubic >= 0.33,
                "{name} at {rtt_ms} ms with a queue of {queue_packets}: {share:.2} versus {cubic:.2}"
            );
        }
    }
}

#[test]
fn pacing_hardly_delays_the_bursts_of_a_light_load() {
    for (name, mut run) in transfers(&Link::new(30, 500, 10_000)) {
        let ms: Vec<u64> = (0..40).map(|_| run.transfer(1000)).collect();
        assert!(ms[5..].iter().all(|ms| *ms <= 38), "{name}: {ms:?}");
    }
}

#[test]
fn the_estimator_follows_the_rfc() {
    let mut rtt = Rtt::default();
    assert_eq!(rtt.timeout_ns(), None);
    rtt.record(80 * MS);
    assert_eq!(rtt.timeout_ns(), Some(240 * MS));
    rtt.record(160 * MS);
    assert_eq!((rtt.smoothed_ns(), rtt.timeout_ns()), (Some(90 * MS), Some(290 * MS)));
    rtt.record(u64::MAX);
    assert!(rtt.timeout_ns() > Some(290 * MS));
}

/// Returns a sender at time 3 ms, with a full window: packets 71 to 150 are in flight.
fn warm_sender() -> Sender {
    let (mut sender, mut sent) = (Sender::new(limits()), 0);
    for now in [0, MS, 2 * MS, 3 * MS] {
        sender.on_ack(now, sent);
        while sender.has_room() {
            sent += 1;
            sender.on_sent(now, sent, BYTES);
        }
    }
    assert_eq!((sent, sender.window_bytes()), (150, 80_000));
    sender
}

#[test]
fn heavy_loss_reduces_the_window_once_per_round_trip() {
    let mut sender = warm_sender();
    sender.on_gap(4 * MS, 71..=72);
    assert_eq!(sender.window_bytes(), 80_000, "two losses may be random");
    sender.on_gap(4 * MS, 80..=140);
    assert_eq!(sender.window_bytes(), 56_000);
    assert_eq!(std::iter::from_fn(|| sender.next_retransmission(4 * MS)).count(), 56);
    sender.on_gap(5 * MS, 71..=71);
    assert_eq!(sender.next_retransmission(5 * MS), None, "the retransmission may be on its way");
    sender.on_gap(6 * MS, 71..=71);
    assert_eq!((sender.next_retransmission(6 * MS), sender.window_bytes()), (Some(71), 56_000));
}

#[test]
fn only_spurious_losses_restore_the_window() {
    // Each case: when packet 71 is retransmitted, when the ack comes, and its number.
    for (resent_ms, acked_ms, acked, is_restored) in [
        (&[4][..], 4, 150, true),
        (&[4], 5, 150, false),
        // Most packets are still missing.
        (&[4], 4, 79, false),
        // The ack may be the response to the first retransmission.
        (&[4, 6], 6, 150, false),
    ] {
        let mut sender = warm_sender();
        for now in resent_ms.iter().map(|ms| ms * MS) {
            sender.on_gap(now, 71..=100);
            assert_eq!(sender.next_retransmission(now), Some(71));
        }
        sender.on_ack(acked_ms * MS + MS / 4, acked);
        assert_eq!(sender.window_bytes() >= 80_000, is_restored, "{resent_ms:?}, {acked_ms}, {acked}");
    }
}

#[test]
fn many_lost_retransmissions_are_repeated_together() {
    let mut sender = warm_sender();
    let mut report = |ms: u64, gaps: &[u64]| {
        sender.on_ack(ms * MS, gaps[0] - 1);
        gaps.iter().for_each(|gap| sender.on_gap(ms * MS, *gap..=*gap));
        std::iter::from_fn(|| sender.next_retransmission(ms * MS)).collect::<Vec<_>>()
    };
    assert_eq!(report(4, &[71, 73, 75, 77]), [71, 73, 75, 77]);
    assert_eq!(report(6, &[71]), [71], "the others may have arrived");
    assert_eq!(report(20, &[73]), [73, 75, 77]);
}

#[test]
fn an_overtaken_packet_is_lost_at_either_threshold() {
    let retransmissions =
        |sender: &mut Sender, now| std::iter::from_fn(|| sender.next_retransmission(now)).collect::<Vec<_>>();
    let mut sender = warm_sender();
    sender.on_overtaken(3 * MS, 71..=72);
    assert_eq!(retransmissions(&mut sender, 3 * MS), [0u64; 0]);
    sender.on_received(73);
    sender.on_overtaken(3 * MS, 80..=80);
    sender.on_overtaken(3 * MS, 82..=82);
    assert_eq!(retransmissions(&mut sender, 3 * MS), [80], "packet 83 has arrived, and so have 71 and 72");
    let overdue_at = 3 * MS + MS * 9 / 8;
    assert_eq!(sender.retransmit_at(), Some(overdue_at));
    assert_eq!(retransmissions(&mut sender, overdue_at - 1), [0u64; 0]);
    assert_eq!(retransmissions(&mut sender, overdue_at), [82]);
    assert_eq!(sender.retransmit_at(), None);

    // The ack comes too soon for the retransmission, so the original was only late.
    sender.on_ack(overdue_at, 82);
    sender.on_overtaken(overdue_at, 90..=100);
    sender.on_missing(3 * MS + MS * 9 / 4, 83..=90);
    assert_eq!(sender.retransmit_at(), Some(0));
    assert_eq!(retransmissions(&mut sender, overdue_at), [83], "only the probe");
}

#[test]
fn gap_reports_lower_only_an_inflated_rtt() {
    // (the round trip of the only ack, that of the gap reports, the final estimate), in milliseconds.
    for (ack_ms, report_ms, expected_ms) in
        [(500, 1, 4..=5), (500, 30, 105..=120), (5, 1, 5..=5), (100, 30, 100..=100)]
    {
        let (mut sender, mut now) = (Sender::new(limits()), ack_ms * MS);
        sender.on_sent(0, 1, BYTES);
        sender.on_ack(now, 1);
        for lost in (2..100).step_by(2) {
            sender.on_sent(now, lost, BYTES);
            sender.on_sent(now, lost + 1, BYTES);
            now += report_ms * MS;
            sender.on_overtaken(now, lost..=lost);
        }
        let estimate_ms = sender.rtt().smoothed_ns().unwrap() / MS;
        assert!(expected_ms.contains(&estimate_ms), "{estimate_ms} ms after {ack_ms} and {report_ms} ms");
    }
}

#[test]
fn timeout_adapts_to_longer_rtt() {
    let mut sender = warm_sender();
    [8, 18].into_iter().for_each(|ms| sender.on_timeout(ms * MS));
    sender.on_ack(21 * MS, 150);
    assert_eq!(
        (sender.rtt().smoothed_ns(), sender.timeout_ns()),
        (Some(MS), 20 * MS),
        "the ack is ambiguous"
    );
    sender.on_sent(21 * MS, 151, BYTES);
    sender.on_ack(39 * MS, 151);
    assert!(sender.timeout_ns() > 18 * MS && sender.window_bytes() >= 80_000);
}

#[test]
fn queueing_delay_is_not_treated_as_loss() {
    let mut sender = warm_sender();
    sender.on_missing(10 * MS, 71..=150);
    assert_eq!(std::iter::from_fn(|| sender.next_retransmission(10 * MS)).collect::<Vec<_>>(), [71, 150]);
    assert_eq!(sender.window_bytes(), 80_000);
    sender.on_ack(20 * MS, 80);
    sender.on_missing(20 * MS, 81..=150);
    assert!(!sender.has_lost(), "packets still arrive");
}

#[test]
fn an_unused_window_does_not_grow() {
    let mut sender = Sender::new(limits());
    for number in 1..1000 {
        sender.on_sent(number, number, BYTES);
        sender.on_ack(number, number);
    }
    assert_eq!(sender.window_bytes(), 10_000);
}

#[test]
fn a_response_to_a_repeated_first_request_does_not_end_startup() {
    // The first timeout is below the round trip, so the response follows the latest repetition closely.
    let mut requester = Requester::new(Limits::new(1000, 10_000..=4_000_000, 29 * MS..=1000 * MS), 0);
    for now in [0, 29 * MS] {
        assert_eq!(requester.next_request(now, 10, 10, 10 * BYTES), Some(0..10));
    }
    requester.on_received(30 * MS, 0..10);
    let (mut in_flight, mut per_round) = (std::collections::VecDeque::new(), [0; 8]);
    requester.on_keepalive(30 * MS);
    for now in (30..270).map(|ms| ms * MS) {
        while let Some((_, range)) = in_flight.front().cloned().filter(|(due, _)| *due <= now) {
            requester.on_received(now, range);
            in_flight.pop_front();
        }
        while let Some(range) = requester.next_request(now, u64::MAX, 10, 10 * BYTES) {
            in_flight.push_back((now + 25 * MS, range));
            per_round[(now / (30 * MS) - 1) as usize] += 1;
        }
    }
    assert!(per_round[7] >= 128, "{per_round:?}");
}

#[test]
fn reordered_responses_complete_a_request() {
    let mut requester = Requester::new(limits(), 0);
    assert_eq!([0; 2].map(|now| requester.next_request(now, 8, 4, BYTES)), [Some(0..4), Some(4..8)]);
    assert_eq!(
        [6..8, 6..8, 3..5, 5..6].map(|range| requester.on_received(MS, range)),
        [true, false, true, true]
    );
    assert_eq!(
        (requester.received(), requester.deadline()),
        (0, Some(MS * 9 / 8)),
        "the first was overtaken"
    );
    assert!(requester.on_received(MS, 0..3));
    assert_eq!((requester.received(), requester.deadline()), (8, None));
}

#[test]
fn unrequested_responses_are_rejected() {
    let mut requester = Requester::new(limits(), 10);
    assert_eq!(requester.next_request(0, 20, 100, BYTES), Some(10..20));
    for range in [0..10, 10..10, 20..30, u64::MAX - 1..u64::MAX] {
        assert!(!requester.on_received(0, range));
    }
    assert!(requester.on_received(0, 5..25));
    assert_eq!((requester.received(), requester.deadline()), (25, None));
}
