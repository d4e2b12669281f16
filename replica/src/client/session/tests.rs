use super::cutting::SHORT_FOR;
use super::*;
use crate::config::ClusterConfig;
use crate::wire::message::{ClientReply, ReplyStatus};
use crate::wire::message::{Have, Part};
use electrode::abi::HEADER_BYTES;
use electrode::types::{ReplicaId, View};
use std::net::SocketAddr;

mod large;

const RETRY: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(1000);

fn group() -> Group {
    let members = (1..=3).map(|i| SocketAddr::from(([10, 0, 0, i], 7100))).collect();
    let mut config = ClusterConfig::new(9, members);
    config.timeouts.client_retry_ms = RETRY.as_millis() as u64;
    config.timeouts.request_timeout_ms = TIMEOUT.as_millis() as u64;
    Group::new(&config)
}

/// The one datagram that is to be sent.
fn attempt(datagram: &[u8]) -> u16 {
    match Packet::parse(&datagram[HEADER_BYTES..]) {
        Ok(Packet::Request(request)) => request.attempt,
        other => panic!("{other:?}"),
    }
}

/// The copy that would be sent now, as the first one was.
fn as_first(session: &Session) -> Vec<u8> {
    let mut copy = packet(session).to_vec();
    ClientRequest::set_attempt(&mut copy[HEADER_BYTES..], 1);
    copy
}

fn packet(session: &Session) -> &[u8] {
    let mut packets = session.packets();
    let first = packets.next().unwrap();
    assert_eq!(packets.next(), None);
    first
}

fn begun(group: &Group) -> (Session, Instant) {
    let mut session = Session::<()>::new(0);
    let now = Instant::now();
    session.begin_as(group, Verb::Write, b"command", now);
    (session, now)
}

fn answer(session: &Session, request: u64, status: ReplyStatus, leader: u8) -> ClientReply<'static> {
    ClientReply {
        status,
        leader: ReplicaId(leader),
        view: View(0),
        client: session.id(),
        request,
        attempt: session.sends() as u16,
        result: b"result",
    }
}

#[test]
fn a_busy_near_leader_does_not_make_the_command_cross_the_network() {
    let (group, mut session) = (group(), Session::<()>::new(0).beside(0));
    session.begin_as(&group, Verb::Write, &[7; 100_000], Instant::now());
    assert!(session.bytes() > 100_000, "it leaves at once");
    for target in [0, 1, 1, 2] {
        assert_eq!(session.on_time(&group, session.resend_at()), Step::Send);
        assert!(session.target() == target && session.bytes() < 200);
    }
    // That member has become the leader.
    let have = Packet::Have(Have { client: session.id(), request: 1, have: 0 });
    assert_eq!(session.on_packet(&group, &have, session.started()), Step::Send);
    assert!(session.packets().count() > 1 && session.packets().all(|packet| packet.len() < 1500));
}

#[test]
fn a_late_response_turns_the_session_back_to_the_leader() {
    let group = group();
    let (mut session, now) = begun(&group);
    while session.target() == 0 {
        session.on_time(&group, session.resend_at());
    }
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::Ok, 0), now), Step::Done);
    assert_eq!(session.target(), 0);
}

#[test]
fn a_lost_request_is_repeated_after_the_measured_round_trip() {
    let (group, ms) = (group(), Duration::from_millis);
    for (round_trip, probe) in [(ms(0), RETRY / 16), (ms(10), ms(30)), (ms(50), RETRY)] {
        let (mut session, start) = begun(&group);
        assert_eq!(session.resend_at(), start + RETRY, "nothing is measured yet");
        let now = start + round_trip;
        assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::Ok, 0), now), Step::Done);
        session.begin_as(&group, Verb::Write, b"command", now);
        assert_eq!(session.on_time(&group, now), Step::Wait(now + probe));
        while session.resend_at() <= now + RETRY {
            assert_eq!(session.on_time(&group, session.resend_at()), Step::Send);
            assert_eq!((session.target(), u32::from(attempt(packet(&session)))), (0, session.sends()));
        }
        assert!((2..=5).contains(&session.sends()));
    }
}

#[test]
fn a_request_travels_under_the_groups_header() {
    let group = group();
    let (session, _) = begun(&group);
    match group.parse(packet(&session)) {
        Some(Packet::Request(request)) => {
            assert_eq!(
                (request.client, request.request, request.command),
                (session.id(), 1, &b"command"[..])
            );
        }
        other => panic!("{other:?}"),
    }
    // Another group, or the same with another configuration, does not understand it.
    for change in [|c: &mut ClusterConfig| c.group = 8, |c: &mut ClusterConfig| c.log_slots = 64] {
        let mut config = ClusterConfig::new(9, group.members().to_vec());
        change(&mut config);
        assert_eq!(Group::new(&config).parse(packet(&session)), None);
    }
}

#[test]
fn only_the_answer_to_this_request_of_this_session_counts() {
    let group = group();
    let (mut session, now) = begun(&group);
    let good = answer(&session, 1, ReplyStatus::Ok, 0);
    for stranger in [ClientReply { client: good.client ^ 1, ..good }, ClientReply { request: 2, ..good }] {
        assert_eq!(session.on_reply(&group, &stranger, now), Step::Wait(now + RETRY));
    }
    assert_eq!(session.on_reply(&group, &good, now), Step::Done);
    // A duplicate is no answer to the next request.
    assert!(matches!(session.on_reply(&group, &good, now), Step::Wait(_)));
    session.begin_as(&group, Verb::Write, b"next", now);
    assert!(matches!(session.on_reply(&group, &good, now), Step::Wait(_)));
    assert_eq!(session.on_reply(&group, &answer(&session, 2, ReplyStatus::Ok, 0), now), Step::Done);
}

#[test]
fn copies_differ_in_their_attempt_alone_and_pauses_grow() {
    let group = group();
    let (mut session, start) = begun(&group);
    let first = packet(&session).to_vec();
    assert_eq!(attempt(&first), 1);
    let mut sent_at = vec![];
    let mut now = start;
    let error = loop {
        match session.on_time(&group, now) {
            Step::Wait(until) => {
                assert!(until > now);
                now = until;
            }
            Step::Send => {
                sent_at.push((now - start).as_millis());
                assert_eq!(attempt(packet(&session)), sent_at.len() as u16 + 1);
                assert_eq!(as_first(&session), first);
            }
            Step::Failed(error) => break error,
            Step::Done => panic!("nobody answered"),
        }
    };
    assert_eq!(sent_at, [100, 200, 400, 800]);
    assert_eq!(now - start, TIMEOUT);
    assert_eq!(error, RequestError::Unknown { waited_ms: 1000, sends: 5 });
}

/// To whom a request goes, the first time and while nobody answers.
fn targets_in_silence(group: &Group, mut session: Session, start: Instant) -> Vec<usize> {
    let mut targets = vec![session.target()];
    for ms in [100, 200, 400, 800] {
        assert_eq!(session.on_time(group, start + Duration::from_millis(ms)), Step::Send);
        targets.push(session.target());
    }
    targets
}

#[test]
fn silence_makes_it_try_the_others() {
    let group = group();
    let (session, start) = begun(&group);
    assert_eq!(targets_in_silence(&group, session, start), [0, 0, 1, 1, 2]);
}

#[test]
fn a_hint_is_followed_at_once_but_not_in_circles() {
    let group = group();
    let (mut session, now) = begun(&group);
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, 2), now), Step::Send);
    assert_eq!(session.target(), 2);
    let mut sends = 1;
    for i in 0..20 {
        let step = session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, i % 2), now);
        sends += usize::from(step == Step::Send);
    }
    assert_eq!(sends, 3, "as many redirections as members");
    // The leader of a new view is no part of a circle.
    let news = ClientReply { view: View(1), ..answer(&session, 1, ReplyStatus::NotLeader, 2) };
    assert_eq!((session.on_reply(&group, &news, now), session.target()), (Step::Send, 2));
    // The next copy goes out with the timer, and a good answer still counts.
    assert!(matches!(session.on_time(&group, now + RETRY * 2), Step::Send));
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::Ok, 1), now), Step::Done);
}

/// Somebody else found the leader meanwhile, and the next request was to go there.
#[test]
fn a_hint_is_followed_also_if_it_is_no_news() {
    let group = group();
    let (mut session, now) = begun(&group);
    session.set_target(2);
    assert_eq!(session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, 2), now), Step::Send);
    let step = session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, 2), now);
    assert!(matches!(step, Step::Wait(_)), "it was asked");
}

#[test]
fn a_hint_to_nobody_is_ignored() {
    let group = group();
    let (mut session, now) = begun(&group);
    for leader in [3, 255] {
        let step = session.on_reply(&group, &answer(&session, 1, ReplyStatus::NotLeader, leader), now);
        assert!(matches!(step, Step::Wait(_)));
        assert_eq!(session.target(), 0);
    }
}

/// Runs until it fails; every send is answered with `status`, except those whose number `silent` holds.
fn give_up(status: ReplyStatus, silent: &[u32]) -> (Session, RequestError) {
    let group = group();
    let (mut session, mut now) = begun(&group);
    loop {
        if !silent.contains(&session.sends()) {
            let reply = answer(&session, 1, status, session.target() as u8);
            // Twice: the network may double a reply.
            session.on_reply(&group, &reply, now);
            session.on_reply(&group, &reply, now);
        }
        loop {
            match session.on_time(&group, now) {
                Step::Wait(until) => now = until,
                Step::Send => break,
                Step::Failed(error) => return (session, error),
                Step::Done => panic!("never answered"),
            }
        }
    }
}

#[test]
fn refusals_prove_nothing_about_copies_that_crossed_the_network() {
    for status in [ReplyStatus::TryAgain, ReplyStatus::NotLeader] {
        let (_, error) = give_up(status, &[]);
        assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
    }
}

#[test]
fn a_doubled_refusal_says_nothing_of_the_next_copy() {
    let group = group();
    let (mut session, start) = begun(&group);
    let refusal = answer(&session, 1, ReplyStatus::NotLeader, 1);
    assert_eq!(session.on_reply(&group, &refusal, start), Step::Send);
    // Member 1 takes the second copy and dies, and the first member's answer comes once more.
    session.on_reply(&group, &refusal, start);
    let error = loop {
        match session.on_time(&group, session.resend_at()) {
            Step::Failed(error) => break error,
            Step::Send => {
                let refusal = answer(&session, 1, ReplyStatus::TryAgain, 0);
                session.on_reply(&group, &refusal, session.resend_at());
            }
            _ => {}
        }
    };
    assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
}

/// It may wait for a leader that nobody else waits for.
#[test]
fn a_member_that_only_turns_down_is_left() {
    let group = group();
    let (mut session, start) = begun(&group);
    let mut targets = vec![session.target()];
    loop {
        let refusal = answer(&session, 1, ReplyStatus::TryAgain, 0);
        session.on_reply(&group, &refusal, start);
        match session.on_time(&group, session.resend_at()) {
            Step::Send => targets.push(session.target()),
            Step::Failed(_) => break,
            _ => {}
        }
    }
    assert_eq!(targets, [0, 0, 0, 0, 1]);
    assert_eq!(session.target(), 2);
}

#[test]
fn the_last_local_copy_is_given_time_to_be_settled() {
    let (group, start) = (group().with_timeout(4 * RETRY + RETRY / 2), Instant::now());
    let mut session = Session::<()>::new(0).beside(0);
    session.begin_as(&group, Verb::Write, b"command", start);
    let mut last_sent = start;
    loop {
        let refusal = answer(&session, 1, ReplyStatus::TryAgain, 0);
        session.on_reply(&group, &refusal, session.resend_at());
        let now = session.resend_at();
        match session.on_time(&group, now) {
            Step::Failed(error) => {
                assert!(matches!(error, RequestError::TryAgain { .. }), "{error}");
                assert!(now - last_sent >= RETRY);
                return;
            }
            Step::Send => last_sent = now,
            _ => {}
        }
    }
}

#[test]
fn a_request_of_unknown_fate_ends_the_session() {
    let (mut session, _) = give_up(ReplyStatus::TryAgain, &[1]);
    let old = session.id();
    assert!(!session.is_busy());
    let group = group();
    session.begin_as(&group, Verb::Write, b"x", Instant::now());
    assert_eq!(session.id(), old);
    let Some(Packet::Request(request)) = group.parse(packet(&session)) else { panic!("a request") };
    assert_eq!((request.client, request.request), (old, 1), "a new session counts from 1");
}

/// The group does not know the session: because it never had a write of it, or has forgotten it.
#[test]
fn a_request_of_a_session_that_is_not_known_goes_out_in_a_new_one() {
    let group = group();
    let (mut session, now) = begun(&group);
    let done = answer(&session, 1, ReplyStatus::Ok, 0);
    assert_eq!(session.on_reply(&group, &done, now), Step::Done);
    session.begin_as(&group, Verb::Write, b"x", now);
    let old = session.id();
    let unknown = answer(&session, 2, ReplyStatus::SessionUnknown, 0);
    assert_eq!(session.on_reply(&group, &unknown, now), Step::Send);
    assert_eq!(group.parse(packet(&session)), Some(Packet::Part(Cancellation::request(old, 2))));
    let confirmed = |reply| ClientReply { result: Cancellation::CONFIRMED, ..reply };
    assert_eq!(
        session.on_reply(&group, &confirmed(unknown), now),
        Step::Send,
        "its only copy was turned down"
    );
    let Some(Packet::Request(request)) = group.parse(packet(&session)) else { panic!("a request") };
    assert_eq!((request.client, request.request, request.command), (session.id(), 1, &b"x"[..]));
    assert_ne!(session.id(), old);

    // With another copy on its way nobody knows: that one may have been applied before the session was forgotten.
    let done = answer(&session, 1, ReplyStatus::Ok, 0);
    assert_eq!(session.on_reply(&group, &done, now), Step::Done);
    session.begin_as(&group, Verb::Write, b"y", now);
    assert_eq!(session.on_time(&group, now + RETRY), Step::Send);
    let unknown = answer(&session, 2, ReplyStatus::SessionUnknown, 0);
    assert_eq!(session.on_reply(&group, &unknown, now), Step::Send);
    assert_eq!(session.on_reply(&group, &confirmed(unknown), now), Step::Failed(RequestError::SessionLost));
}

#[test]
fn a_command_that_the_group_does_not_take_is_refused_before_it_is_sent() {
    let group = group();
    let max = group.command_bytes_max();
    assert!(group.check(&vec![0; max]).is_ok());
    let error = group.check(&vec![0; max + 1]).unwrap_err();
    assert_eq!(error, CommandTooLong { bytes: max + 1, max });
    assert!(error.to_string().contains("shorter key or value"));
}

#[test]
fn ids_are_not_reused() {
    let ids: std::collections::HashSet<u64> = (0..1000).map(|_| random_id()).collect();
    assert_eq!(ids.len(), 1000);
    assert!(!ids.contains(&0));
}

#[test]
fn hostile_datagrams_are_no_replies() {
    let group = group();
    let (session, _) = begun(&group);
    for cut in 0..packet(&session).len() {
        assert_eq!(group.parse(&packet(&session)[..cut]), None);
    }
    assert_eq!(group.parse_reply(packet(&session)), None, "a request is no reply");
}

#[test]
fn reads_are_counted_apart_and_never_in_doubt() {
    let group = group();
    let mut session = Session::<()>::new(0);
    let start = Instant::now();
    let id = session.id();
    for (verb, number) in [(Verb::Write, 1), (Verb::Read, READ | 1), (Verb::Read, READ | 2), (Verb::Write, 2)]
    {
        session.begin_as(&group, verb, b"command", start);
        let Some(Packet::Request(request)) = group.parse(packet(&session)) else { panic!() };
        assert_eq!(request.request, number);
        assert_eq!(
            session.on_reply(&group, &answer(&session, number, ReplyStatus::Ok, 0), start),
            Step::Done
        );
    }
    // No answer, or none that helps: nothing was applied, and the session goes on.
    let late = start + TIMEOUT;
    for (number, is_answered) in [(READ | 3, false), (READ | 4, true)] {
        session.begin_as(&group, Verb::Read, b"command", start);
        let unknown = answer(&session, number, ReplyStatus::SessionUnknown, 0);
        if is_answered {
            assert!(matches!(session.on_reply(&group, &unknown, start), Step::Wait(_)));
        }
        assert!(matches!(session.on_time(&group, late), Step::Failed(RequestError::TryAgain { .. })));
        assert_eq!(session.id(), id);
    }
    session.begin_as(&group, Verb::Write, b"command", late);
    let Some(Packet::Request(request)) = group.parse(packet(&session)) else { panic!() };
    assert_eq!((request.client, request.request), (id, 3));
    // A write without an answer is in doubt, and the session ends.
    assert!(matches!(session.on_time(&group, late + TIMEOUT), Step::Failed(RequestError::Unknown { .. })));
    assert_ne!(session.id(), id);
}

/// A timeout too short for a second copy: the next request is for somebody else.
#[test]
fn whoever_gives_up_in_silence_asks_another_member_next() {
    let group = group().with_timeout(RETRY / 2);
    let (mut session, now) = begun(&group);
    for target in [1, 2, 0] {
        assert!(matches!(session.on_time(&group, now + RETRY), Step::Failed(RequestError::Unknown { .. })));
        assert_eq!(session.target(), target);
        session.begin_as(&group, Verb::Write, b"command", now);
    }
}

/// One leader cannot read a command that another one may have taken.
#[test]
fn a_refusal_of_one_copy_does_not_speak_for_another() {
    let group = group();
    let (mut session, now) = begun(&group);
    assert_eq!(session.on_time(&group, now + RETRY), Step::Send);
    let refusal = answer(&session, 1, ReplyStatus::BadRequest, 0);
    // The leader's release refuses cancellations too.
    let unsupported = ClientReply { attempt: Cancellation::ATTEMPT, ..refusal };
    assert_eq!(session.on_reply(&group, &refusal, now + RETRY), Step::Send);
    assert!(matches!(session.on_reply(&group, &unsupported, now + RETRY), Step::Wait(_)));
    assert_eq!(session.on_reply(&group, &ClientReply { attempt: 1, ..refusal }, now + RETRY), Step::Send);
    assert_eq!(session.on_reply(&group, &unsupported, now + RETRY), Step::Failed(RequestError::Refused));
}

/// Nobody may begin a caller's session anew: an earlier life may have had it applied.
#[test]
fn a_ticket_that_is_forgotten_is_asked_for_until_the_end() {
    let group = group();
    let mut session = Session::<()>::of_ticket(Ticket { session: 7, number: 3 });
    let start = Instant::now();
    session.begin_as(&group, Verb::Write, b"command", start);
    loop {
        let unknown = answer(&session, 3, ReplyStatus::SessionUnknown, 0);
        assert!(matches!(session.on_reply(&group, &unknown, session.resend_at()), Step::Wait(_)));
        assert_eq!(session.id(), 7);
        match session.on_time(&group, session.resend_at()) {
            Step::Failed(error) => return assert_eq!(error, RequestError::SessionLost),
            Step::Done => panic!("nobody answered"),
            Step::Send | Step::Wait(_) => {}
        }
    }
}

/// A network that does not hold a long datagram may lose it without a word.
#[test]
fn what_nobody_answers_travels_in_short_datagrams_for_a_while() {
    let group = group();
    let mut session = Session::<()>::new(0);
    let mut now = Instant::now();
    let command = vec![7; group.part_bytes_max()];
    let longest = |session: &Session| session.packets().map(<[u8]>::len).max().unwrap();
    let short = HEADER_BYTES + group.payload_bytes(true);
    session.begin_as(&group, Verb::Write, &command, now);
    assert!(longest(&session) > short);
    while longest(&session) > short {
        now = session.resend_at();
        assert!(!matches!(session.on_time(&group, now), Step::Failed(_)), "never tried");
    }
    let have = Have { client: session.id(), request: session.request(), have: 0 };
    assert_eq!(session.on_packet(&group, &Packet::Have(have), now), Step::Send);
    assert!(session.packets().count() > 1 && longest(&session) <= short, "all of it");
    let number = 1
        + (0..SHORT_FOR + 1)
            .take_while(|number| {
                let request = u64::from(*number) + 1;
                assert_eq!(
                    session.on_reply(&group, &answer(&session, request, ReplyStatus::Ok, 0), now),
                    Step::Done
                );
                session.begin_as(&group, Verb::Write, &command, now);
                longest(&session) <= short
            })
            .count() as u32;
    assert_eq!(number, SHORT_FOR);
}

#[test]
fn parts_of_which_only_the_last_arrives_become_short() {
    let (group, mut session, mut now) = (group(), Session::<()>::new(0), Instant::now());
    session.begin_as(&group, Verb::Write, &[7; 3000], now);
    while session.packets().any(|packet| packet.len() > HEADER_BYTES + group.payload_bytes(true)) {
        let have = crate::wire::message::Have { client: session.id(), request: session.request(), have: 0 };
        assert!(matches!(session.on_packet(&group, &Packet::Have(have), now), Step::Wait(_)));
        now = session.resend_at();
        assert_eq!(session.on_time(&group, now), Step::Send, "never tried");
        assert_eq!(session.on_packet(&group, &Packet::Have(have), now), Step::Send, "the probe's ack");
    }
}

#[test]
fn a_read_elsewhere_does_not_make_the_leader_forgotten() {
    let (group, now) = (group().reading_at(Some(2)), Instant::now());
    let mut session = Session::<()>::new(0);
    for (status, leader) in [(ReplyStatus::Ok, 0), (ReplyStatus::NotLeader, 1)] {
        session.begin_as(&group, Verb::Read, b"query", now);
        assert_eq!(session.target(), 2);
        for status in [status, ReplyStatus::Ok] {
            session.on_reply(&group, &answer(&session, session.request(), status, leader), now);
        }
        assert_eq!(session.target(), usize::from(leader));
    }
}

#[test]
fn plaintext_for_the_local_member_never_goes_to_another() {
    let (group, now) = (group(), Instant::now());
    group.hold(&electrode::auth::Key::new(1, [1; 16]).unwrap().with_encryption());
    let has_plaintext = |session: &Session| session.packets().any(|packet| packet.ends_with(&[7; 16]));
    for bytes in [16, 4000, 40_000] {
        let mut session = Session::<()>::new(0).beside(0);
        session.begin_as(&group, Verb::Write, &vec![7; bytes], now);
        assert!(has_plaintext(&session));
        session.set_target(1);
        assert!(!has_plaintext(&session));
        assert!(session.ask_now(&group, 1, now) && !has_plaintext(&session));
        let mut reflected = session.packets().next().unwrap().to_vec();
        assert!(group.decrypt(&mut reflected).is_empty());
    }
}
