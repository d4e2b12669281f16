//! Commands and results in parts.

use super::*;
use crate::wire::message::Sack;
use proptest::prelude::*;

/// A session with a command in parts under way, and that command.
fn uploading(group: &Group, windows: usize) -> (Session, Vec<u8>, Instant) {
    let command: Vec<u8> = (0..windows * 16 * 1300).map(|i| i as u8).collect();
    let mut session = Session::<()>::new(0);
    let now = Instant::now();
    session.begin_as(group, Verb::Write, &command, now);
    (session, command, now)
}

/// Where the parts that are to be sent begin, and whether the last of them ends the command.
fn window(group: &Group, session: &Session, command: &[u8]) -> (usize, bool) {
    let parts: Vec<Part<'_>> = session
        .packets()
        .map(|packet| match group.parse(packet) {
            Some(Packet::Part(part)) => part,
            other => panic!("{other:?}"),
        })
        .collect();
    for (index, part) in parts.iter().enumerate() {
        let offset = part.offset as usize;
        assert_eq!(&command[offset..offset + part.bytes.len()], part.bytes);
        assert_eq!(part.asks, index + 1 == parts.len());
    }
    let last = parts.last().unwrap();
    (parts[0].offset as usize, last.offset as usize + last.bytes.len() == command.len())
}

fn have(session: &Session, have: usize) -> Packet<'static> {
    Packet::Have(Have { client: session.id(), request: session.request(), have: have as u32 })
}

#[test]
fn a_leader_without_selective_acks_gets_one_window_per_ack() {
    let group = group();
    let (mut session, command, now) = uploading(&group, 3);
    assert_eq!(window(&group, &session, &command), (0, false));
    assert_eq!(session.sends(), 0, "nothing that could be applied");
    let waits = Step::Wait(session.resend_at());
    assert_eq!(session.on_packet(&group, &have(&session, 5000), now), Step::Send, "some of it was lost");
    assert_eq!(window(&group, &session, &command), (5000, false));
    for echo in [5000, 0, 4999, command.len(), usize::MAX] {
        assert_eq!(session.on_packet(&group, &have(&session, echo), now), waits, "{echo}");
    }
    let stranger = Packet::Have(Have { client: session.id() ^ 1, request: 1, have: 6000 });
    assert_eq!(session.on_packet(&group, &stranger, now), waits);
    // Silence: a probe, and now the leader may say that it lost what it had.
    assert_eq!(session.on_time(&group, now + RETRY), Step::Send);
    assert_eq!((window(&group, &session, &command), session.packets().count()), ((0, false), 1));
    assert_eq!(session.on_packet(&group, &have(&session, 100), now + RETRY), Step::Send);
    assert_eq!(window(&group, &session, &command), (100, false));
    // Another leader has nothing of it.
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, 2), now), Step::Send);
    assert_eq!((session.target(), window(&group, &session, &command)), (2, (0, false)));
    let end = command.len() - 10_000;
    assert_eq!(session.on_packet(&group, &have(&session, end), now), Step::Send);
    assert_eq!((session.sends(), window(&group, &session, &command)), (1, (end, true)));
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::Ok, 2), now), Step::Done);
}

#[test]
fn one_slow_ack_does_not_delay_all_later_retries() {
    let group = group();
    let (mut session, _, start) = uploading(&group, 3);
    let now = start + RETRY / 2;
    for (bytes, interval) in [(5000, RETRY * 3 / 2), (10_000, RETRY)] {
        assert_eq!(session.on_packet(&group, &have(&session, bytes), now), Step::Send);
        assert_eq!(session.resend_at(), now + interval);
    }
}

#[test]
fn reads_that_start_at_a_dead_member_do_not_lengthen_the_retry_interval() {
    let (group, mut session, mut now) = (group().reading_at(Some(2)), Session::<()>::new(0), Instant::now());
    for _ in 0..10 {
        session.begin_as(&group, Verb::Read, b"get", now);
        assert_eq!(session.resend_at(), now + RETRY);
        while session.target() == 2 {
            now = session.resend_at();
            session.on_time(&group, now);
        }
        let reply = answer(&session, session.request(), ReplyStatus::Ok, 0);
        assert_eq!(session.on_reply(&group, &reply, now), Step::Done);
    }
}

/// Gives up at the end; what was answered before is told by `answers`.
fn fate(answers: impl Fn(&Group, &mut Session, &[u8], Instant)) -> RequestError {
    let group = group();
    let (mut session, command, now) = uploading(&group, 2);
    answers(&group, &mut session, &command, now);
    let Step::Failed(error) = session.on_time(&group, now + TIMEOUT) else { panic!("gives up") };
    error
}

#[test]
fn nothing_is_in_doubt_before_the_last_part_was_sent() {
    let try_again = |error| matches!(error, RequestError::TryAgain { .. });
    let end = |group: &Group, session: &mut Session, command: &[u8], now| {
        assert_eq!(session.on_packet(group, &have(session, command.len() - 1), now), Step::Send);
    };
    let turned_down = |group: &Group, session: &mut Session, now| {
        session.on_reply(group, &answer(session, 1, ReplyStatus::TryAgain, 0), now);
    };
    assert!(try_again(fate(|_, _, _, _| {})));
    assert!(!try_again(fate(end)));
    assert!(!try_again(fate(|group, session, command, now| {
        end(group, session, command, now);
        turned_down(group, session, now);
    })));
    // What was said to a later window says nothing about the copy before it.
    assert!(!try_again(fate(|group, session, command, now| {
        end(group, session, command, now);
        for n in [1, 3] {
            assert_eq!(session.on_time(group, now + n * RETRY), Step::Send);
        }
        assert_eq!((session.target(), session.sends()), (1, 3));
        assert_eq!(window(group, session, command), (command.len() - 1, true));
        turned_down(group, session, now);
    })));
}

#[test]
fn a_silent_leader_of_a_command_in_parts_is_left() {
    let group = group();
    let (session, _, start) = uploading(&group, 3);
    assert_eq!(targets_in_silence(&group, session, start), [0, 0, 1, 1, 2]);
}

/// A session that reads a key.
fn reading(group: &Group, now: Instant) -> Session {
    let mut session = Session::<()>::new(0);
    session.begin_as(group, Verb::Read, b"get", now);
    session
}

/// Replica 0 says that the result is a long one.
fn announce(group: &Group, session: &mut Session, result: &[u8], now: Instant) -> Step {
    let (client, request) = (session.id(), session.request());
    let description = ClientReply::describe_large(result).to_vec();
    let (status, leader, view) = (ReplyStatus::Large, ReplicaId(0), View(0));
    let reply = ClientReply { status, leader, view, client, request, attempt: 1, result: &description };
    session.on_reply(group, &reply, now)
}

#[test]
fn a_long_result_is_pulled_and_never_torn() {
    let group = group();
    let now = Instant::now();
    let mut session = reading(&group, now);
    let request = packet(&session).to_vec();
    let result: Vec<u8> = (0..5000).map(|i| i as u8).collect();
    let announce = |session: &mut Session, of: &[u8]| announce(&group, session, of, now);
    let asks = |session: &Session| match group.parse(packet(session)) {
        Some(Packet::Have(have)) => have.have as usize,
        other => panic!("{other:?}"),
    };
    let send = |session: &mut Session, whole: &[u8], from: usize, to: usize, asks: bool| {
        let (client, request) = (session.id(), session.request());
        let (total_bytes, offset) = (whole.len() as u32, from as u32);
        let part = Packet::Part(Part {
            client,
            request,
            attempt: 0,
            total_bytes,
            offset,
            asks,
            bytes: &whole[from..to],
        });
        let step = session.on_packet(&group, &part, now);
        let done = (step == Step::Done).then(|| session.take_result(&part));
        (step, done)
    };
    assert_eq!(
        (announce(&mut session, &result), asks(&session), session.pull_bytes()),
        (Step::Send, 0, Some(5000))
    );
    let waits = Step::Wait(session.resend_at());
    assert_eq!(announce(&mut session, &result), waits, "known");
    assert!(matches!(send(&mut session, &result, 0, 1000, false).0, Step::Wait(_)));
    assert_eq!(send(&mut session, &result, 2000, 3000, true).0, Step::Wait(now + RETRY / 16));
    assert_eq!(
        (session.on_time(&group, now + RETRY / 16), asks(&session)),
        (Step::Send, 1000),
        "one was lost"
    );
    // The question was lost, and asked again once; then the session reads again.
    let later = now + RETRY;
    assert_eq!((session.on_time(&group, later), asks(&session)), (Step::Send, 1000));
    assert_eq!(session.on_time(&group, later + RETRY), Step::Send);
    assert_eq!(as_first(&session), request);
    // Parts of two results of one length.
    let other = vec![7; 5000];
    assert_eq!((announce(&mut session, &result), asks(&session)), (Step::Send, 1000), "it resumes");
    assert_eq!(send(&mut session, &result, 0, 2500, false).0, Step::Wait(session.resend_at()));
    assert_eq!(send(&mut session, &other, 2500, 5000, true).0, Step::Wait(session.resend_at()));
    assert_eq!(as_first(&session), request);
    // The leader does not have it any more.
    assert_eq!(announce(&mut session, &result), Step::Send);
    session.on_reply(&group, &answer(&session, READ | 1, ReplyStatus::TryAgain, 0), now);
    assert_eq!(as_first(&session), request);

    assert_eq!(announce(&mut session, &result), Step::Send);
    assert_eq!(send(&mut session, &result, 0, 2500, true).0, Step::Send);
    assert_eq!(send(&mut session, &result, 2500, 5000, true), (Step::Done, Some(result.clone())));
    assert!(!session.is_busy());
}

/// An answer that took so long that another one was asked since: the result is where the answer came from.
#[test]
fn a_long_result_is_pulled_from_the_one_that_has_it() {
    let group = group();
    let now = Instant::now();
    let mut session = reading(&group, now);
    let mut later = now;
    while session.target() == 0 {
        later = session.resend_at();
        session.on_time(&group, later);
    }
    assert_eq!(announce(&group, &mut session, &[7; 5000], later), Step::Send);
    assert_eq!(session.target(), 0);
    assert!(matches!(group.parse(packet(&session)), Some(Packet::Have(_))));
}

#[test]
fn a_command_goes_whole_to_who_is_near_and_in_parts_to_anybody_else() {
    let (group, now, command) = (group(), Instant::now(), [7; 5000]);
    let begun = |target| {
        let mut session = Session::<()>::new(target).beside(0);
        session.begin_as(&group, Verb::Write, &command, now);
        session
    };
    let joined = |session: &Session| -> Vec<u8> {
        let part = |datagram| match group.parse(datagram) {
            Some(Packet::Part(part)) => part.bytes,
            other => panic!("{other:?}"),
        };
        session.packets().flat_map(part).copied().collect()
    };
    assert_eq!(joined(&begun(1)), command);

    let mut session = begun(0);
    let whole = Packet::parse(&packet(&session)[HEADER_BYTES..]);
    assert!(matches!(whole, Ok(Packet::Request(request)) if request.command == command));
    let elsewhere = answer(&session, 1, ReplyStatus::NotLeader, 1);
    assert_eq!(session.on_reply(&group, &elsewhere, now), Step::Send);
    assert_eq!((session.target(), joined(&session)), (1, command.to_vec()));
}

const TOTAL: u32 = 40_000;

fn offset() -> impl Strategy<Value = u32> {
    prop_oneof![0..3u32, 0..TOTAL, TOTAL - 2..TOTAL + 2, Just(u32::MAX)]
}

/// Feeds a session that reads with a large query. Each event has a kind, a member and three offsets.
fn feed(events: Vec<(u8, u8, [u32; 3])>) {
    let (group, mut session, mut now) = (group(), Session::<()>::new(0), Instant::now());
    let data = vec![7; TOTAL as usize];
    for (kind, member, [offset, start, end]) in events {
        if !session.is_busy() {
            session.begin_as(&group, Verb::Read, &data, now);
        }
        let (client, request, bytes) = (session.id(), session.request(), &data[..start as usize % 2000]);
        let part = Part {
            client,
            request,
            attempt: member.into(),
            total_bytes: TOTAL,
            offset,
            asks: end < 2,
            bytes,
        };
        let mut sack = Vec::new();
        Sack { have: offset, ranges: [start..end, end..start, 0..0, 0..0] }.encode(
            ReplicaId(member),
            &part,
            &mut sack,
        );
        match kind {
            0 => announce(&group, &mut session, &data, now),
            1 => session.on_reply(&group, &answer(&session, request, ReplyStatus::NotLeader, member), now),
            2 => session.on_packet(&group, &have(&session, offset as usize), now),
            3..6 => session.on_packet(&group, &Packet::Part(part), now),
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
fn fragments_that_the_leader_discarded_after_its_ack_are_sent_again() {
    let group = group();
    let (mut session, _, mut now) = uploading(&group, 3);
    let first = |session: &Session| match group.parse(session.packets().next().unwrap()) {
        Some(Packet::Part(part)) => part.offset..part.offset + part.bytes.len() as u32,
        other => panic!("{other:?}"),
    };
    let block = 4 * first(&session).end;
    session.on_ack(&group, Some(0), &Sack { have: 0, ranges: [block..2 * block, 0..0, 0..0, 0..0] }, now);
    // The first block has arrived, but the second is gone.
    let sack = Sack { have: block, ..Sack::default() };
    session.on_ack(&group, Some(0), &sack, now);
    now += RETRY * 3;
    assert_eq!(session.on_time(&group, now), Step::Send);
    assert_eq!(session.on_ack(&group, Some(0), &sack, now), Step::Send);
    assert_eq!(first(&session).start, block);
}

#[test]
fn lost_acks_do_not_inflate_the_round_trip_time() {
    let group = group();
    let (mut session, _, mut now) = uploading(&group, 40);
    let mut sack = Sack::default();
    for round in 0..8 {
        if let Some(Packet::Part(last)) = group.parse(session.packets().last().unwrap()) {
            sack.have = last.offset + last.bytes.len() as u32;
        }
        if round > 0 {
            assert!(session.resend_at() - now <= RETRY / 16, "round {round}");
            now = session.resend_at();
            assert_eq!(session.on_time(&group, now), Step::Send);
        }
        now += Duration::from_micros(100);
        if session.on_ack(&group, Some(0), &sack, now) != Step::Send {
            return assert!(round > 2);
        }
    }
}
