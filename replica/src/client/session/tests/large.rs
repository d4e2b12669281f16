//! Tests of fragmented commands and results.

use super::*;
use proptest::prelude::*;

/// Starts a write that spans the given number of windows.
fn start_upload(group: &Group, windows: usize) -> (Session, Vec<u8>, Instant) {
    let command: Vec<u8> = (0..windows * 16 * 1300).map(|i| i as u8).collect();
    let mut session = Session::<()>::new(0);
    let now = Instant::now();
    session.begin_as(group, RequestKind::Write, &command, now);
    (session, command, now)
}

/// Returns the offset of the first queued fragment, and whether the last one ends the command.
fn window(group: &Group, session: &Session, command: &[u8]) -> (usize, bool) {
    let fragments: Vec<Fragment<'_>> = session
        .packets()
        .map(|packet| match group.parse(packet) {
            Some(Packet::Fragment(fragment)) => fragment,
            other => panic!("{other:?}"),
        })
        .collect();
    for (index, fragment) in fragments.iter().enumerate() {
        let offset = fragment.offset as usize;
        assert_eq!(&command[offset..offset + fragment.bytes.len()], fragment.bytes);
        // Only the last fragment requests an ack (`asks`).
        assert_eq!(fragment.asks, index + 1 == fragments.len());
    }
    let last = fragments.last().unwrap();
    (fragments[0].offset as usize, last.offset as usize + last.bytes.len() == command.len())
}

#[test]
fn upload_resumes_where_the_leader_says() {
    let group = group();
    let (mut session, command, now) = start_upload(&group, 3);
    assert_eq!(window(&group, &session, &command), (0, false));
    assert_eq!(session.sends(), 0, "nothing that could be applied");
    for ignored in [command.len() + 1, usize::MAX] {
        assert_eq!(
            acknowledge(&group, &mut session, ignored, now),
            Step::Wait(session.resend_at()),
            "{ignored}"
        );
    }
    // A timeout sends a probe.
    assert_eq!(session.on_time(&group, now + RETRY), Step::Send);
    assert_eq!((window(&group, &session, &command), session.packets().count()), ((0, false), 1));
    // The upload restarts at a new leader.
    let now = now + RETRY;
    assert_eq!(session.on_reply(&group, &reply_to(&session, 1, ReplyStatus::NotLeader, 2), now), Step::Send);
    assert_eq!((session.target(), window(&group, &session, &command)), (2, (0, false)));
    let end = command.len() - 10_000;
    assert_eq!(acknowledge(&group, &mut session, end, now), Step::Send);
    assert_eq!((session.sends(), window(&group, &session, &command)), (1, (end, true)));
    assert_eq!(session.on_reply(&group, &reply_to(&session, 1, ReplyStatus::Ok, 2), now), Step::Done);
}

#[test]
fn reads_that_start_at_a_dead_member_do_not_lengthen_the_retry_interval() {
    let (group, mut session, mut now) = (group().reading_at(Some(2)), Session::<()>::new(0), Instant::now());
    for _ in 0..10 {
        session.begin_as(&group, RequestKind::Read, b"get", now);
        assert_eq!(session.resend_at(), now + RETRY);
        while session.target() == 2 {
            now = session.resend_at();
            session.on_time(&group, now);
        }
        let reply = reply_to(&session, session.request(), ReplyStatus::Ok, 0);
        assert_eq!(session.on_reply(&group, &reply, now), Step::Done);
    }
}

/// Starts an upload, runs the callback, and returns the error at the request's timeout.
fn timeout_error(respond: impl Fn(&Group, &mut Session, &[u8], Instant)) -> RequestError {
    let group = group();
    let (mut session, command, now) = start_upload(&group, 2);
    respond(&group, &mut session, &command, now);
    let Step::Failed(error) = session.on_time(&group, now + TIMEOUT) else { panic!("expected a timeout") };
    error
}

#[test]
fn write_is_not_applied_before_last_fragment() {
    let try_again = |error| matches!(error, RequestError::TryAgain { .. });
    let send_last_fragment = |group: &Group, session: &mut Session, command: &[u8], now| {
        assert_eq!(acknowledge(group, session, command.len() - 1, now), Step::Send);
    };
    let refuse = |group: &Group, session: &mut Session, now| {
        session.on_reply(group, &reply_to(session, 1, ReplyStatus::TryAgain, 0), now);
    };
    assert!(try_again(timeout_error(|_, _, _, _| {})));
    assert!(!try_again(timeout_error(send_last_fragment)));
    assert!(!try_again(timeout_error(|group, session, command, now| {
        send_last_fragment(group, session, command, now);
        refuse(group, session, now);
    })));
    // An earlier attempt may still be applied even if a later one is refused.
    assert!(!try_again(timeout_error(|group, session, command, now| {
        send_last_fragment(group, session, command, now);
        for n in [1, 3] {
            assert_eq!(session.on_time(group, now + n * RETRY), Step::Send);
        }
        assert_eq!((session.target(), session.sends()), (1, 3));
        assert_eq!(window(group, session, command), (command.len() - 1, true));
        refuse(group, session, now);
    })));
}

#[test]
fn upload_timeouts_rotate_through_members() {
    let group = group();
    let (session, _, start) = start_upload(&group, 3);
    assert_eq!(targets_without_response(&group, session, start), [0, 0, 1, 1, 2]);
}

fn start_read(group: &Group, now: Instant) -> Session {
    let mut session = Session::<()>::new(0);
    session.begin_as(group, RequestKind::Read, b"get", now);
    session
}

/// Delivers replica 0's announcement of a large result.
fn announce(group: &Group, session: &mut Session, result: &[u8], now: Instant) -> Step {
    let (client, request) = (session.id(), session.request());
    let description = ClientReply::describe_large(result).to_vec();
    let (status, leader, view) = (ReplyStatus::Large, ReplicaId(0), View(0));
    let reply = ClientReply { status, leader, view, client, request, attempt: 1, result: &description };
    session.on_reply(group, &reply, now)
}

#[test]
fn download_resumes_and_never_mixes_results() {
    let group = group();
    let now = Instant::now();
    let mut session = start_read(&group, now);
    let request = packet(&session).to_vec();
    let result: Vec<u8> = (0..5000).map(|i| i as u8).collect();
    let announce = |session: &mut Session, bytes: &[u8]| announce(&group, session, bytes, now);
    // Returns the offset from which the session requests the result.
    let asks = |session: &Session| match group.parse(packet(session)) {
        Some(Packet::FragmentAck(fragment_ack)) => fragment_ack.have as usize,
        other => panic!("{other:?}"),
    };
    let send = |session: &mut Session, whole: &[u8], from: usize, to: usize, asks: bool| {
        let (client, request) = (session.id(), session.request());
        let (total_bytes, offset) = (whole.len() as u32, from as u32);
        let fragment = Packet::Fragment(Fragment {
            client,
            request,
            attempt: 0,
            total_bytes,
            offset,
            asks,
            bytes: &whole[from..to],
        });
        let step = session.on_packet(&group, &fragment, now);
        let done = (step == Step::Done).then(|| session.take_result(&fragment));
        (step, done)
    };
    assert_eq!(
        (announce(&mut session, &result), asks(&session), session.download_bytes()),
        (Step::Send, 0, Some(5000))
    );
    let wait_step = Step::Wait(session.resend_at());
    assert_eq!(announce(&mut session, &result), wait_step, "a duplicate announcement");
    assert!(matches!(send(&mut session, &result, 0, 1000, false).0, Step::Wait(_)));
    assert_eq!(send(&mut session, &result, 2000, 3000, true).0, Step::Wait(now + RETRY / 16));
    assert_eq!(
        (session.on_time(&group, now + RETRY / 16), asks(&session)),
        (Step::Send, 1000),
        "one was lost"
    );
    // The block request is retried once. Then the session repeats the read.
    let later = now + RETRY;
    assert_eq!((session.on_time(&group, later), asks(&session)), (Step::Send, 1000));
    assert_eq!(session.on_time(&group, later + RETRY), Step::Send);
    assert_eq!(as_first_attempt(&session), request);
    // The fragments come from two different results of the same length.
    let other = vec![7; 5000];
    assert_eq!((announce(&mut session, &result), asks(&session)), (Step::Send, 1000), "it resumes");
    assert_eq!(send(&mut session, &result, 0, 2500, false).0, Step::Wait(session.resend_at()));
    assert_eq!(send(&mut session, &other, 2500, 5000, true).0, Step::Wait(session.resend_at()));
    assert_eq!(as_first_attempt(&session), request);
    // The leader has evicted the result.
    assert_eq!(announce(&mut session, &result), Step::Send);
    session.on_reply(&group, &reply_to(&session, READ | 1, ReplyStatus::TryAgain, 0), now);
    assert_eq!(as_first_attempt(&session), request);

    assert_eq!(announce(&mut session, &result), Step::Send);
    assert_eq!(send(&mut session, &result, 0, 2500, true).0, Step::Send);
    assert_eq!(send(&mut session, &result, 2500, 5000, true), (Step::Done, Some(result.clone())));
    assert!(!session.is_busy());
}

/// The announcement arrives after the session has moved to another member.
#[test]
fn download_targets_announcing_member() {
    let group = group();
    let now = Instant::now();
    let mut session = start_read(&group, now);
    let mut later = now;
    while session.target() == 0 {
        later = session.resend_at();
        session.on_time(&group, later);
    }
    assert_eq!(announce(&group, &mut session, &[7; 5000], later), Step::Send);
    assert_eq!(session.target(), 0);
    assert!(matches!(group.parse(packet(&session)), Some(Packet::FragmentAck(_))));
}

#[test]
fn command_is_fragmented_only_for_remote_members() {
    let (group, now, command) = (group(), Instant::now(), [7; 5000]);
    let start_write = |target| {
        let mut session = Session::<()>::new(target).with_local_member(0);
        session.begin_as(&group, RequestKind::Write, &command, now);
        session
    };
    let reassemble = |session: &Session| -> Vec<u8> {
        let fragment = |datagram| match group.parse(datagram) {
            Some(Packet::Fragment(fragment)) => fragment.bytes,
            other => panic!("{other:?}"),
        };
        session.packets().flat_map(fragment).copied().collect()
    };
    assert_eq!(reassemble(&start_write(1)), command);

    let mut session = start_write(0);
    assert_eq!(local_request(&group, &session), Some((1, 5000)));
    let redirect = reply_to(&session, 1, ReplyStatus::NotLeader, 1);
    assert_eq!(session.on_reply(&group, &redirect, now), Step::Send);
    assert_eq!((session.target(), reassemble(&session)), (1, command.to_vec()));
    let redirect = ClientReply { view: View(1), ..reply_to(&session, 1, ReplyStatus::NotLeader, 0) };
    assert_eq!(session.on_reply(&group, &redirect, now), Step::Send);
    assert_eq!(local_request(&group, &session), Some((3, 5000)));
}

/// No checksum would show that a late fragment from an earlier leader belongs to another result.
#[test]
fn local_result_is_accepted_only_whole() {
    let (group, mut session, now) = (group(), Session::<()>::new(0).with_local_member(0), Instant::now());
    session.begin_as(&group, RequestKind::Read, b"get", now);
    assert_eq!(announce(&group, &mut session, &[0; 5000], now), Step::Send);
    assert!(matches!(session.local_message(&group, None), Some(LocalMessage::Ask(_))));
    let (client, request) = (session.id(), session.request());
    let fragment = |offset, bytes| {
        Packet::Fragment(Fragment {
            client,
            request,
            attempt: 0,
            total_bytes: 5000,
            offset,
            asks: true,
            bytes,
        })
    };
    for late in [fragment(0, &[1; 2500][..]), fragment(2500, &[2; 2500])] {
        assert!(matches!(session.on_packet(&group, &late, now), Step::Wait(_)));
    }
    let whole = fragment(0, &[7; 5000]);
    assert_eq!(
        (session.on_packet(&group, &whole, now), session.take_result(&whole)),
        (Step::Done, vec![7; 5000])
    );
}

const TOTAL: u32 = 40_000;

fn offset() -> impl Strategy<Value = u32> {
    prop_oneof![0..3u32, 0..TOTAL, TOTAL - 2..TOTAL + 2, Just(u32::MAX)]
}

/// Feeds events to a session that is running a read with a large query. Each event has a kind, a member and three offsets.
fn feed(events: Vec<(u8, u8, [u32; 3])>) {
    let (group, mut session, mut now) = (group(), Session::<()>::new(0), Instant::now());
    let data = vec![7; TOTAL as usize];
    for (kind, member, [offset, start, end]) in events {
        if !session.is_busy() {
            session.begin_as(&group, RequestKind::Read, &data, now);
        }
        let (client, request, bytes) = (session.id(), session.request(), &data[..start as usize % 2000]);
        let fragment = Fragment {
            client,
            request,
            attempt: member.into(),
            total_bytes: TOTAL,
            offset,
            asks: end < 2,
            bytes,
        };
        let mut sack = Vec::new();
        Sack { received: offset, ranges: [start..end, end..start, 0..0, 0..0] }.encode(
            ReplicaId(member),
            (client, request),
            &mut sack,
        );
        match kind {
            0 => announce(&group, &mut session, &data, now),
            1 => session.on_reply(&group, &reply_to(&session, request, ReplyStatus::NotLeader, member), now),
            2 => acknowledge(&group, &mut session, offset as usize, now),
            3..6 => session.on_packet(&group, &Packet::Fragment(fragment), now),
            6..12 => session.on_packet(&group, &Packet::parse(&sack).unwrap(), now),
            _ => {
                now = now.max(session.resend_at());
                session.on_time(&group, now)
            }
        };
        assert!(session.target() < 3 && session.packets().all(|packet| group.parse(packet).is_some()));
    }
}

proptest! {
    #[test]
    fn arbitrary_acks_and_fragments_never_panic(
        events in proptest::collection::vec((0..14u8, 0..4u8, [offset(), offset(), offset()]), 0..60),
    ) {
        feed(events);
    }
}

#[test]
fn reneged_fragments_are_resent() {
    let group = group();
    let (mut session, _, mut now) = start_upload(&group, 3);
    let first = |session: &Session| match group.parse(session.packets().next().unwrap()) {
        Some(Packet::Fragment(fragment)) => fragment.offset..fragment.offset + fragment.bytes.len() as u32,
        other => panic!("{other:?}"),
    };
    let block = 4 * first(&session).end;
    session.on_ack(&group, 0, &Sack { received: 0, ranges: [block..2 * block, 0..0, 0..0, 0..0] }, now);
    // The leader now has the first block, but has discarded the second, which it had selectively acknowledged.
    let sack = Sack { received: block, ..Sack::default() };
    session.on_ack(&group, 0, &sack, now);
    now += RETRY * 3;
    assert_eq!(session.on_time(&group, now), Step::Send);
    assert_eq!(session.on_ack(&group, 0, &sack, now), Step::Send);
    assert_eq!(first(&session).start, block);
}

#[test]
fn lost_acks_do_not_inflate_the_round_trip_time() {
    let group = group();
    let (mut session, _, mut now) = start_upload(&group, 40);
    let mut sack = Sack::default();
    for round in 0..8 {
        if let Some(Packet::Fragment(last)) = group.parse(session.packets().last().unwrap()) {
            sack.received = last.offset + last.bytes.len() as u32;
        }
        if round > 0 {
            assert!(session.resend_at() - now <= RETRY / 16, "round {round}");
            now = session.resend_at();
            assert_eq!(session.on_time(&group, now), Step::Send);
        }
        now += Duration::from_micros(100);
        if session.on_ack(&group, 0, &sack, now) != Step::Send {
            return assert!(round > 2);
        }
    }
}

#[test]
fn fragments_have_one_length_and_reassemble() {
    use crate::core::large::{Added, ReassemblyBuffers};
    let group = group();
    for length in [group.fragment_bytes_max() + 9, 1515, 2063, 4111, 10_015, 16 * 1300 + 1] {
        let (command, mut session) =
            ((0..length).map(|at| at as u8).collect::<Vec<_>>(), Session::<()>::new(0));
        session.begin_as(&group, RequestKind::Write, &command, Instant::now());
        let (mut buffers, mut added) = (ReassemblyBuffers::default(), Added::Have(0));
        for packet in session.packets() {
            assert_eq!(packet.len() * session.packets().count(), session.bytes(), "{length} bytes");
            let Some(Packet::Fragment(fragment)) = group.parse(packet) else { panic!("{length} bytes") };
            added = buffers.add(0, &fragment);
        }
        assert_eq!((added, session.sends()), (Added::Whole(command), 1));
    }
}
