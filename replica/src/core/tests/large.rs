//! Tests of fragmented commands and results.

use super::*;
use crate::machine::RESPONSE_BYTES_MAX;
use crate::wire::message::ClientReply;
use crate::wire::message::{Fragment, FragmentAck, Sack, window};

const LENGTH: usize = 9000;

fn command() -> Vec<u8> {
    set(&"v".repeat(LENGTH))
}

/// Delivers one window of a client's command, starting at offset `from`.
fn send(replica: &mut Replica, client: u64, request: u64, command: &[u8], from: usize) -> Vec<Action> {
    for fragment in window(client, request, 1, command, from, 400) {
        replica.on_fragment(0, address(client as u16), fragment);
    }
    drain(replica)
}

/// Returns the acknowledged offset, if the leader's only action is an ack for fragments.
fn acked(actions: &[Action]) -> Option<usize> {
    let [Action::Reply { bytes, .. }] = actions else { return None };
    let Ok(Packet::Fragment(fragment)) = Packet::parse(bytes) else { return None };
    Some(Sack::parse(&fragment)?.1.received as usize)
}

fn acked_bytes(actions: &[Action]) -> usize {
    acked(actions).unwrap_or_else(|| panic!("{actions:?}"))
}

/// Sends a whole command, and returns the actions that the last window causes, apart from its ack.
pub(super) fn upload(replica: &mut Replica, client: u64, request: u64, command: &[u8]) -> Vec<Action> {
    let mut from = 0;
    loop {
        let mut actions = send(replica, client, request, command, from);
        let Some(next) = acked(&actions).filter(|next| *next < command.len()) else {
            actions.retain(|action| acked(std::slice::from_ref(action)).is_none());
            return actions;
        };
        assert!(next > from);
        from = next;
    }
}

fn ops(command: &[u8]) -> u64 {
    command.len().div_ceil(config(0, 3).fragment_bytes_max()) as u64
}

#[test]
fn fragmented_command_takes_consecutive_ops_and_one_reply() {
    let mut replica = leading(3);
    let command = command();
    let actions = upload(&mut replica, 7, 1, &command);
    let last = ops(&command);
    assert!(last > 20);
    // All fragments are prepared at once, one op and one packet each.
    assert_eq!(prepares(&actions), (1..=last).map(|op| (op, op)).collect::<Vec<_>>());
    // A retry is not reassembled again.
    assert_eq!(send(&mut replica, 7, 1, &command, 5000), []);
    replica.on_quorum(0, op(last - 1));
    assert_eq!(replies(&drain(&mut replica)), []);
    assert_eq!(replica.status().keys, 0, "nothing is applied yet");
    replica.on_quorum(0, op(last));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::Ok, vec![1])]);
    // After a lost reply, the client table answers the retry.
    assert_eq!(replies(&send(&mut replica, 7, 1, &command, 5000)), [(7, ReplyStatus::Ok, vec![1])]);
    // The value does not fit a datagram, so the client pulls it.
    submit(&mut replica, 0, 7, READ | 1, &get());
    confirm_reads(&mut replica);
    let announced = replies(&drain(&mut replica));
    let (mut result, pull) =
        (Vec::new(), |offset| FragmentAck { client: 7, request: READ | 1, have: offset });
    while result.len() < 1 + LENGTH {
        replica.on_fragment_ack(0, address(7), pull(result.len() as u32));
        for action in drain(&mut replica) {
            let Action::Reply { bytes, .. } = action else { panic!() };
            assert!(bytes.len() <= 400);
            let Ok(Packet::Fragment(fragment)) = Packet::parse(&bytes) else { panic!() };
            assert_eq!(fragment.offset as usize, result.len());
            result.extend_from_slice(fragment.bytes);
        }
    }
    assert_eq!(announced, [(7, ReplyStatus::Large, ClientReply::describe_large(&result).to_vec())]);
    assert_eq!(result, [b"\x02", "v".repeat(LENGTH).as_bytes()].concat());
    // Only the reader's address gets the result.
    replica.on_fragment_ack(0, address(8), pull(0));
    assert_eq!(replies(&drain(&mut replica)), [(8, ReplyStatus::TryAgain, b"busy".to_vec())]);
    // Requests for unknown or expired results get TryAgain.
    replica.on_fragment_ack(0, address(7), FragmentAck { request: READ | 2, ..pull(0) });
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::TryAgain, b"busy".to_vec())]);
    replica.on_tick(60_000 * MS);
    drain(&mut replica);
    replica.on_fragment_ack(60_000 * MS, address(7), pull(0));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::TryAgain, b"busy".to_vec())]);
}

#[test]
fn postponed_command_is_retried_without_full_upload() {
    let command = command();
    let room = 2 * ops(&command) + 1;
    let mut replica = leading_with(ReplicaConfig { window_ops: room, ..config(0, 3) });
    assert!(replies(&upload(&mut replica, 1, 1, &command)).is_empty());
    assert!(replies(&upload(&mut replica, 2, 1, &command)).is_empty());
    let rejected = (3..100).find_map(|client| replies(&upload(&mut replica, client, 1, &command)).pop());
    assert_eq!(rejected, Some((35, ReplyStatus::TryAgain, b"busy".to_vec())), "the backlog is full");
    submit(&mut replica, 0, 100, 1, &set("small"));
    assert_eq!(replies(&drain(&mut replica)), [], "there is room for one more op");
    replica.on_quorum(0, op(ops(&command)));
    drain(&mut replica);
    let actions = send(&mut replica, 35, 1, &command, command.len() - 100);
    assert_eq!(acked_bytes(&actions), command.len());
    assert_eq!(replica.status().counters.requests_accepted, 36);
}

fn submit_locally(
    replica: &mut Replica,
    from: SocketAddr,
    client: u64,
    request: u64,
    command: &[u8],
) -> Vec<Action> {
    replica.on_local_request(0, from, ClientRequest { client, request, attempt: 1, command }, None);
    drain(replica)
}

#[test]
fn local_commands_and_results_travel_whole() {
    let (mut replica, value) = (leading(3), "v".repeat(100_000));
    let (command, result) = (set(&value), [b"\x02", value.as_bytes()].concat());
    let actions = submit_locally(&mut replica, NODE, 7, 1, &command);
    assert!(replies(&actions).is_empty() && !prepares(&actions).is_empty());
    assert_eq!(replies(&submit_locally(&mut replica, NODE, 7, 1, &command)), [], "a retry");
    let mut responses = Vec::new();
    while responses.is_empty() {
        replica.on_quorum(0, replica.log().last_op());
        responses = replies(&drain(&mut replica));
    }
    assert_eq!(
        (responses, replica.status().counters.requests_accepted),
        (vec![(0, ReplyStatus::Ok, vec![1])], 1)
    );
    let mut read = |from, request| {
        replica.on_local_request(
            0,
            from,
            ClientRequest { client: 7, request, attempt: 1, command: &get() },
            None,
        );
        confirm_reads(&mut replica);
        replies(&drain(&mut replica))
    };
    assert_eq!(read(NODE, READ | 1), [(0, ReplyStatus::Ok, result.clone())]);
    // Any other local client first learns the length.
    let other = SocketAddr::from(([0, 0, 0, 1], 0));
    assert!(matches!(read(other, READ | 2)[..], [(0, ReplyStatus::Large, _)]));
    replica.on_fragment_ack(0, other, FragmentAck { client: 7, request: READ | 2, have: 0 });
    let [Action::Reply { bytes, .. }] = &drain(&mut replica)[..] else { panic!() };
    assert!(matches!(Packet::parse(bytes), Ok(Packet::Fragment(whole)) if whole.bytes == result));
}

/// Only the leader's queue of reads has a limit in bytes.
#[test]
fn follower_passes_a_long_local_query_on() {
    let mut follower = following_with(ReplicaConfig { follower_reads: true, ..config(1, 3) });
    for (key_bytes, expected) in [(100, None), (40_000, Some(ReplyStatus::NotLeader))] {
        let query = encoded(Command::Get { key: &vec![b'k'; key_bytes] });
        let actions = submit_locally(&mut follower, NODE, 7, READ | key_bytes as u64, &query);
        assert_eq!(replies(&actions).pop().map(|(_, status, _)| status), expected);
    }
}

#[test]
fn long_local_commands_wait_for_their_turn() {
    let (mut replica, command) = (leading(3), set(&"v".repeat(100_000)));
    let is_refused =
        |client: &u64| !replies(&submit_locally(&mut replica, NODE, *client, 1, &command)).is_empty();
    let waiting = (1..1000).find(is_refused).unwrap();
    assert!(replica.pipeline.queued_bytes() < 6 << 20, "the upload window bounds the backlog");
    let has_turn = |action: &Action| acked(std::slice::from_ref(action)) == Some(0);
    let is_admitted = (0..10_000).any(|_| {
        replica.on_quorum(0, replica.log().last_op());
        drain(&mut replica).iter().any(has_turn)
    });
    assert!(is_admitted);
    submit_locally(&mut replica, NODE, waiting, 1, &command);
    assert_eq!(replica.status().counters.requests_accepted, waiting);
}

#[test]
fn shorter_commands_do_not_starve_a_long_one() {
    let (mut replica, shorter) = (leading(3), set(&"v".repeat(60_000)));
    for client in 1..=100 {
        assert_eq!(replies(&submit_locally(&mut replica, NODE, client, 1, &shorter)), []);
    }
    let long = set(&"v".repeat(100_000));
    assert_eq!(replies(&submit_locally(&mut replica, NODE, 101, 1, &long)), []);
    assert_eq!(replies(&submit_locally(&mut replica, NODE, 102, 1, &long)).len(), 1, "one at a time");
}

#[test]
fn invalid_fragments_are_rejected() {
    let mut replica = leading(3);
    let fragment = |total_bytes, offset, bytes: &'static [u8], wants_ack| Fragment {
        client: 1,
        request: 1,
        attempt: 1,
        total_bytes,
        offset,
        asks: wants_ack,
        bytes,
    };
    let mut send_fragment = |fragment| {
        replica.on_fragment(0, address(1), fragment);
        drain(&mut replica)
    };
    assert_eq!(send_fragment(fragment(u32::MAX, 0, b"x", false)), []);
    assert_eq!(
        replies(&send_fragment(fragment(u32::MAX, 0, b"x", true))),
        [(1, ReplyStatus::BadRequest, vec![])]
    );
    assert_eq!(send_fragment(fragment(10, 0, b"x", false)), []);
    assert_eq!(acked_bytes(&send_fragment(fragment(10, 5, b"x", true))), 1);
    // An invalid command is rejected once it is complete.
    assert_eq!(
        replies(&send_fragment(fragment(10, 1, b"nonsense!", true))),
        [(1, ReplyStatus::BadRequest, vec![])]
    );
    // An unknown session is rejected before the upload completes.
    assert_eq!(
        replies(&send_fragment(Fragment { request: 2, ..fragment(10, 0, b"x", true) })),
        [(1, ReplyStatus::SessionUnknown, vec![])]
    );
    let mut follower = following(3);
    for (wants_ack, expected) in [(false, 0), (true, 1)] {
        follower.on_fragment(0, address(1), fragment(10, 0, b"x", wants_ack));
        let responses = replies(&drain(&mut follower));
        assert_eq!(responses, vec![(1, ReplyStatus::NotLeader, vec![]); expected]);
    }
}

/// A fragment of a completed command arrives during the upload of the session's next one.
#[test]
fn late_fragment_does_not_disturb_next_command() {
    let mut replica = leading(3);
    let command = set(&"v".repeat(3 * LENGTH));
    assert!(!prepares(&upload(&mut replica, 7, 1, &command)).is_empty());
    while replica.status().keys == 0 {
        let last = replica.status().last_op;
        replica.on_quorum(0, last);
        drain(&mut replica);
    }
    let acked = acked_bytes(&send(&mut replica, 7, 2, &command, 0));
    for from in [0, 5000] {
        // The duplicate gets the cached reply and has no other effect.
        send(&mut replica, 7, 1, &command, from);
        let mut fragments: Vec<Fragment<'_>> = window(7, 1, 1, &command, from, 400).collect();
        fragments.truncate(3);
        fragments.into_iter().for_each(|fragment| replica.on_fragment(0, address(7), fragment));
        drain(&mut replica);
    }
    assert!(acked_bytes(&send(&mut replica, 7, 2, &command, acked)) > acked);
}

/// A Swap is either applied and returns the whole old value, or not applied at all.
#[test]
fn applied_write_returns_its_result() {
    for length in (900..1500).step_by(37) {
        let payload_bytes_max = crate::config::PAYLOAD_BYTES_MIN as usize;
        let mut replica = leading_with(ReplicaConfig { payload_bytes_max, ..config(0, 3) });
        let value = "v".repeat(length);
        upload(&mut replica, 1, 1, &set(&value));
        let (mut swap, mut length_query) = (Vec::new(), Vec::new());
        Command::Swap { key: b"k", value: b"new" }.encode(&mut swap).unwrap();
        Command::Length { key: b"k" }.encode(&mut length_query).unwrap();
        submit(&mut replica, 0, 2, 1, &swap);
        submit(&mut replica, 0, 3, READ | 1, &length_query);
        drain(&mut replica);
        let last = replica.status().last_op;
        replica.on_quorum(0, last);
        let responses = replies(&drain(&mut replica));
        let [.., (2, ReplyStatus::Ok, swapped), (3, ReplyStatus::Ok, found)] = &responses[..] else {
            panic!("{responses:?}")
        };
        let applied = found[..] == [4, 3];
        assert_eq!(swapped[..] == [b"\x02", value.as_bytes()].concat(), applied, "{length}: {swapped:?}");
        assert_eq!(applied, length < RESPONSE_BYTES_MAX);
    }
}

/// Submits one write for each of `clients`, and returns the payload lengths of the Prepares that leave at once.
fn burst(replica: &mut Replica, clients: u64, value_bytes: usize) -> Vec<usize> {
    (1..=clients).for_each(|client| submit(replica, 0, client, 1, &set(&"v".repeat(value_bytes))));
    select!(&drain(replica), Action::Prepare { payload, .. } => payload.len()).collect()
}

/// Batches of nearly equal length share a GSO batch, and a write that stayed behind would need another round trip.
#[test]
fn burst_leaves_at_once_in_full_batches() {
    for value_bytes in [200, 512, 700, 1024, 1500, 2048, 2600, 4096] {
        let mut replica = leading_with(ReplicaConfig { payload_bytes_max: 1392, ..config(0, 3) });
        let lengths = burst(&mut replica, 9, value_bytes);
        let (_, full) = lengths.split_last().unwrap();
        let least = replica.config().batch_bytes_max() - 100;
        assert!(full.iter().all(|length| *length > least), "{value_bytes} bytes: {lengths:?}");
        replica.on_quorum(0, replica.log().last_op());
        assert_eq!(replies(&drain(&mut replica)).len(), 9, "{value_bytes} bytes");
    }
}

#[test]
fn filling_batches_takes_little_of_the_window() {
    let mut replica = leading_with(ReplicaConfig { window_ops: 32, ..config(0, 3) });
    burst(&mut replica, 40, 200);
    assert_eq!(replica.log().last_op(), op(32));
    replica.on_quorum(0, op(32));
    let writes = replies(&drain(&mut replica)).len();
    assert!((28..32).contains(&writes), "{writes} writes");
}
