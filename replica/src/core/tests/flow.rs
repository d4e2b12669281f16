//! Tests of flow control between replicas, on links with delay and loss.

use std::collections::VecDeque;

use super::*;
use crate::core::config::WINDOW_BYTES_MAX;
use crate::core::snapshot::SnapshotStream;
use crate::core::transfer::{Chunk, ChunkResult, Download, Fetch, Restorer};
use crate::machine::{Factory, Image};

/// Keeps a leader of three busy for a second, while its followers acknowledge after these delays in milliseconds. Returns the committed
/// ops and the batches that each follower was sent.
fn replicate(delays: [u64; 2]) -> (u64, [u64; 2]) {
    let (mut leader, command) = (leading(3), set(&"v".repeat(300)));
    let (mut acks, mut batches, mut clients) = ([const { VecDeque::new() }; 2], [0; 2], 0);
    for now in (0..1000).map(|ms| ms * MS) {
        for (member, acks) in (1..).zip(&mut acks) {
            while let Some(&(_, last)) = acks.front().filter(|(due, _)| *due <= now) {
                leader.on_quorum(now, last);
                leader.on_acked(id(member), last);
                acks.pop_front();
            }
        }
        while clients < leader.commit().0 + 500 {
            clients += 1;
            submit(&mut leader, now, clients, 1, &command);
        }
        leader.on_tick(now);
        for action in drain(&mut leader) {
            let (last, targets) = match action {
                Action::Prepare { last, .. } => (last, leader.prepare_targets(last)),
                Action::Resend { last, targets, .. } => (last, targets),
                _ => continue,
            };
            for member in targets.iter() {
                batches[member.index() - 1] += 1;
                // A probe for an op beyond those already sent leaves a gap at the follower, so it is not acknowledged.
                if leader.peers[member].activity.progress.was_sent(last) {
                    acks[member.index() - 1].push_back((now + delays[member.index() - 1] * MS, last));
                }
            }
        }
    }
    (leader.commit().0, batches)
}

#[test]
fn window_follows_quorum() {
    let (ops, batches) = replicate([30, 30]);
    assert!(ops >= 28 * 500, "{ops} ops in 33 round trips");
    assert!(batches.iter().all(|batches| *batches <= ops + 550), "{batches:?} batches for {ops} ops");

    let (ops_with_distant, [_, distant]) = replicate([30, 70]);
    assert_eq!(ops_with_distant, ops);
    assert!((ops * 9 / 10..=ops + 550).contains(&distant), "the distant follower got {distant} of {ops}");

    let (ops_with_silent, [_, silent]) = replicate([30, 10_000]);
    assert_eq!(ops_with_silent, ops);
    assert!(silent < 100, "the silent follower got {silent} batches");
}

#[test]
fn small_writes_do_not_overtake_queued_large_write() {
    let mut leader = leading_with(ReplicaConfig { window_ops: 8, ..config(0, 3) });
    for client in 1..=30 {
        submit(&mut leader, 0, client, 1, &set(&"v".repeat(if client == 7 { 1000 } else { 1 })));
    }
    let mut answered = replies(&drain(&mut leader));
    while leader.commit() < leader.log().last_op() {
        assert!(leader.log().last_op().0 - leader.commit().0 <= 8);
        leader.on_quorum(0, leader.commit().next());
        answered.extend(replies(&drain(&mut leader)));
    }
    assert_eq!(answered, (1..=30).map(|client| (client, ReplyStatus::Ok, vec![1])).collect::<Vec<_>>());
}

/// Runs a transfer from `donor` over a link with a round trip of 30 ms, which loses every `loss_period`th response. The receiver is called
/// with each response and once per millisecond, until it returns true. Returns the round trips and the responses.
fn transfer(
    donor: &mut Replica,
    ctx: &mut Context,
    loss_period: u64,
    mut receiver: impl FnMut(&mut Context, Option<PeerMessage>) -> bool,
) -> (u64, u64) {
    let (mut link, mut responses) = (VecDeque::<(u64, PeerMessage)>::new(), 0);
    loop {
        let response =
            link.front().is_some_and(|(due, _)| *due <= ctx.now).then(|| link.pop_front()).flatten();
        ctx.now += if response.is_none() { MS } else { 0 };
        assert!(ctx.now < 60_000 * MS && link.len() as u64 * 300 <= WINDOW_BYTES_MAX);
        if receiver(ctx, response.map(|(_, message)| message)) {
            return (ctx.now / (30 * MS), responses);
        }
        while let Some(Action::Send { message, .. }) = ctx.output.pop() {
            for response in sent(&deliver(donor, ctx.now, 1, message), 1) {
                responses += 1;
                link.extend((responses % loss_period != 0).then(|| (ctx.now + 30 * MS, response.clone())));
            }
        }
    }
}

#[test]
fn follower_continues_stalled_fetch() {
    let (mut replica, view) = (follower(2, 3), View(1));
    let start = ViewStart { origin: View(0), length: op(9), last_op: op(9), commit: op(0) };
    deliver(&mut replica, 0, 1, PeerMessage::StartView { view, start });
    replica.on_frozen(0, 0);
    let payload = payload(&[(1, 1, &get())]);
    deliver(
        &mut replica,
        0,
        1,
        PeerMessage::NewState { view, ordered_in: View(0), first: op(1), last: op(1), payload },
    );
    replica.on_tick(1000 * MS);
    drain(&mut replica);
    let actions = deliver(&mut replica, 1000 * MS, 1, PeerMessage::StartView { view, start });
    assert_eq!(sent(&actions, 1), [&PeerMessage::GetState { view, after: op(1), upto: op(9) }]);
}

fn donor_with_ops(ops: u64) -> Replica {
    let mut donor = leading(3);
    (1..=ops).for_each(|client| _ = first_write(&mut donor, client, &set(&"v".repeat(300))));
    donor
}

#[test]
fn snapshot_transfer_is_pipelined_and_survives_loss() {
    let value: Vec<u8> = (0..3u32 << 20).flat_map(u32::to_le_bytes).collect();
    let pair = [&[0][..], &(value.len() as u32).to_le_bytes(), &value].concat();
    let mut state = donor_with_ops(1).service().snapshot(op(1));
    (state.image, state.state_digest) = (Image::new(7, move |out| out.write_all(&pair)), 0);
    let (snapshot, restorer) = (state.encode(), Restorer::new(Factory::default(), &Store::default()));
    // Without pipelining, the transfer would take 384 round trips, one per block.
    for (loss_period, round_trips_max) in [(u64::MAX, 12), (13_001, 25), (997, 450)] {
        let (mut donor, mut ctx) = (donor_with_ops(1), Context::new(0, config(1, 3)));
        deliver(&mut donor, 0, 1, get_snapshot(0, 0));
        donor.on_snapshot_stream(0, op(1), SnapshotStream::incremental(&snapshot));
        let mut download = Download::new(&ctx);
        let (round_trips, chunks) = transfer(&mut donor, &mut ctx, loss_period, |ctx, response| {
            if let Some(PeerMessage::SnapshotChunk { op, total_bytes, offset, bytes, .. }) = response
                && let Some(ChunkResult::Complete(whole)) =
                    download.on_chunk(ctx, &restorer, Some(&Chunk { op, total_bytes, offset, bytes }))
            {
                assert!(whole.finish::<Store>().unwrap().1 == snapshot);
                return true;
            }
            download.request(ctx, id(0));
            false
        });
        let needed = (snapshot.len() / ctx.config.chunk_bytes()) as u64;
        assert!(round_trips <= round_trips_max, "{round_trips} round trips at period {loss_period}");
        assert!(chunks <= needed * 12 / 10, "{chunks} chunks for {needed} at period {loss_period}");
    }
}

#[test]
fn log_transfer_is_pipelined_and_survives_loss() {
    for (loss_period, round_trips_max) in [(u64::MAX, 8), (997, 100)] {
        let (mut donor, mut ctx) = (donor_with_ops(10_000), Context::new(0, config(1, 3)));
        let (mut fetch, mut fetched) =
            (Some(Fetch::start(&mut ctx, id(0), View(0), op(0), op(10_000), None)), None);
        let (round_trips, batches) = transfer(&mut donor, &mut ctx, loss_period, |ctx, response| {
            let running = fetch.as_mut().unwrap();
            if let Some(PeerMessage::NewState { ordered_in, first, last, payload, .. }) = response {
                running.on_batch(ctx, LogEntry { view: ordered_in, first, last, payload });
            }
            running.request(ctx);
            fetched = Fetch::finish(&mut fetch);
            fetched.is_some()
        });
        assert!(fetched.unwrap().entries.iter().eq(donor.log().entries_from(op(1))));
        assert!(
            round_trips <= round_trips_max && batches <= 12_000,
            "{round_trips} round trips, {batches} batches"
        );
    }
}
