//! Tests of ordered writes, which apply in submission order (W1), and of fenced writes, which apply only in a given view (W2).

use std::pin::Pin;
use std::task::{self, Poll, Waker};
use std::time::{Duration, Instant};

use super::network::Network;
use super::view_change::candidate;
use super::*;
use crate::client::calls::Calls;
use crate::client::queue::Consumer;
use crate::client::session::Group;
use crate::wire::message::Conditions;
use crate::{Reason, WriteError, Writer};

const WRITES: u8 = 120;
const WINDOW: usize = 24;

fn append(value: &[u8]) -> Vec<u8> {
    encoded(Command::Append { key: b"k", value })
}

/// Returns the value of write `number`. Every tenth value is large enough to need fragments.
fn value(number: u8) -> Vec<u8> {
    vec![number; if number % 10 == 3 { 900 } else { 1 }]
}

#[derive(Copy, Clone, Default)]
struct Scenario {
    is_fenced: bool,
    /// The number of a write that is malformed, so that the leader rejects it.
    malformed: Option<u8>,
    /// The client is cut off for longer than its timeout.
    has_outage: bool,
    planted_bugs: PlantedBugs,
}

/// Pipelines writes over a link that loses, duplicates and reorders packets, while the leader restarts twice.
/// Returns the outcome of each write, and the number applied. That number is `None` if the applied writes are
/// not a prefix of those submitted.
fn run(seed: u64, scenario: Scenario) -> (Vec<Result<Vec<u8>, WriteError>>, Option<usize>) {
    let (mut network, mut random, start) =
        (Network::new(3, 0), fastrand::Rng::with_seed(seed), Instant::now());
    network.replicas.iter_mut().for_each(|replica| replica.ctx.config.plants = scenario.planted_bugs);
    network.run(1000);
    let mut cluster = crate::Group::new(1, (1..=3).map(address).collect());
    cluster.payload_bytes_max = 400;
    let timeout_ms = if scenario.has_outage { 2000 } else { 30_000 };
    let mut calls =
        Calls::new(Group::new(&cluster).with_timeout(Duration::from_millis(timeout_ms)), 0, WRITES.into());
    let mut consumer = Consumer::new(WRITES.into()).unwrap();
    let mut writer = Writer::raw(&consumer.queue);
    if scenario.is_fenced {
        writer = writer.in_view(network.leader().view().0);
    }
    let (mut pending, mut outcomes, mut link) = (Vec::new(), Vec::new(), Vec::new());
    let (mut restarts, mut outage_until) = (vec![random.usize(60..90), random.usize(1..40)], 0);
    while outcomes.len() < WRITES.into() || !link.is_empty() {
        let now = start + Duration::from_nanos(network.now);
        for number in pending.len() as u8..WRITES.min((outcomes.len() + WINDOW) as u8) {
            let command = if scenario.malformed == Some(number) { vec![0] } else { append(&value(number)) };
            pending.push(writer.send(command).wait().unwrap());
        }
        consumer.take().0.for_each(|request| calls.submit(request, now));
        calls.on_time(now);
        let outgoing = calls.take_outgoing().unwrap_or_default();
        let requests = outgoing.iter().map(|(member, bytes)| (Some(member), bytes.to_vec()));
        let responses = network.history.drain(..).filter_map(|(_, action)| match action {
            Action::Reply { bytes, .. } => Some((None, bytes.to_vec())),
            _ => None,
        });
        for packet in requests.chain(responses).filter(|_| network.now >= outage_until) {
            assert!(packet.1.len() <= 400);
            let copies = match random.u8(..20) {
                0 => 0,
                1 => 2,
                _ => 1,
            };
            link.extend((0..copies).map(|_| (network.now + random.u64(..20 * MS), packet.clone())));
        }
        for (_, (to, bytes)) in link.extract_if(.., |(due, _)| *due <= network.now) {
            if let Some(member) = to {
                deliver_conditional(&mut network.replicas[member], network.now, address(9), &bytes);
            } else {
                calls.on_packet(&Packet::parse(&bytes).unwrap(), now);
            }
        }
        if let Some(leader) = network.replicas.iter().position(Replica::is_leading)
            && restarts.pop_if(|after| outcomes.len() >= *after).is_some()
        {
            network.restart(leader as u8);
            outage_until = if scenario.has_outage { network.now + 2 * timeout_ms * MS } else { 0 };
        }
        network.run(5);
        calls.wake_callers();
        while let Some(call) = pending.get_mut(outcomes.len())
            && let Poll::Ready(outcome) = Pin::new(call).poll(&mut task::Context::from_waker(Waker::noop()))
        {
            outcomes.push(outcome);
        }
    }
    network.run(3000);
    let mut stored = Vec::new();
    network.leader().service().read(&get(), &mut stored);
    let count = stored[1..].last().map_or(0, |last| last + 1);
    (outcomes, (0..count).flat_map(value).eq(stored.drain(1..)).then_some(count.into()))
}

/// Checks that a prefix of the writes was applied, and that every reported outcome is correct. Returns the
/// length of the prefix and the errors.
fn check(seed: u64, scenario: Scenario) -> (usize, Vec<WriteError>) {
    let (outcomes, applied) = run(seed, scenario);
    let applied = applied.unwrap_or_else(|| panic!("seed {seed}: not a prefix"));
    for (number, outcome) in outcomes.iter().enumerate() {
        let is_correct =
            matches!(outcome, Err(WriteError::Unknown(_))) || outcome.is_ok() == (number < applied);
        assert!(is_correct, "seed {seed}: {applied} applied, but write {number} returned {outcome:?}");
    }
    (applied, outcomes.into_iter().filter_map(Result::err).collect())
}

fn seeds() -> std::ops::Range<u64> {
    electrode_testkit::seeds(20, 500)
}

#[test]
fn writes_are_applied_in_order_and_once() {
    for seed in seeds() {
        assert_eq!(check(seed, Scenario::default()), (WRITES.into(), vec![]), "seed {seed}");
    }
    // Planted bug W1: an ordered write is admitted before its predecessor.
    assert_eq!(
        run(0, Scenario { planted_bugs: PlantedBug::OrderedWriteOvertakes.into(), ..Scenario::default() }).1,
        None
    );
}

#[test]
fn nothing_is_applied_after_a_failed_write() {
    for seed in seeds() {
        assert_eq!(check(seed, Scenario { malformed: Some(50), ..Scenario::default() }).0, 50);
        let (_, errors) = check(seed, Scenario { has_outage: true, ..Scenario::default() });
        assert_eq!(errors.last(), Some(&WriteError::NotApplied(Reason::EarlierWriteFailed)));
    }
}

#[test]
fn fenced_writes_fail_definitively_after_view_change() {
    let fenced = Scenario { is_fenced: true, ..Scenario::default() };
    for seed in seeds() {
        let (_, errors) = check(seed, fenced);
        assert_eq!(errors[0], WriteError::NotApplied(Reason::Fenced));
        assert!(errors.iter().all(|error| matches!(error, WriteError::NotApplied(_))));
    }
    // Planted bug W2: a write that is bound to one view is admitted in any view.
    assert_eq!(
        run(0, Scenario { planted_bugs: PlantedBug::FencedWriteAdmittedInAnyView.into(), ..fenced }).1,
        Some(WRITES.into())
    );
}

/// Delivers one attempt of a session's first write, and returns the resulting actions.
fn send(replica: &mut Replica, client: u64, attempt: u16, conditions: Conditions) -> Vec<Action> {
    let mut bytes = Vec::new();
    conditions.encode(&mut bytes);
    ClientRequest { client, request: 1, attempt, command: &set("b") }.encode(&mut bytes).unwrap();
    deliver_conditional(replica, 0, address(attempt), &bytes);
    drain(replica)
}

#[test]
fn fenced_is_reported_only_after_barrier() {
    let status = |replica: &mut Replica, client, view| {
        replies(&send(replica, client, 1, Conditions { view: Some(View(view)), after: None }))[0].1
    };
    // Planted bug W3: a write is reported as fenced before the new view has applied an op.
    for (planted_bugs, status_before_barrier) in [
        (PlantedBugs::NONE, ReplyStatus::TryAgain),
        (PlantedBug::FenceReportedEarly.into(), ReplyStatus::BadRequest),
    ] {
        // The new leader has client 2's uncommitted write in its log.
        let mut replica = candidate();
        replica.ctx.config.plants = planted_bugs;
        deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 1, 1)));
        assert_eq!(status(&mut replica, 2, 0), status_before_barrier);
        commit_to(&mut replica, 0, op(3));
        assert_eq!(status(&mut replica, 2, 0), ReplyStatus::Ok);
        assert_eq!(status(&mut replica, 7, 0), ReplyStatus::BadRequest);
        assert_eq!(status(&mut replica, 7, 2), ReplyStatus::TryAgain, "that view may still come");
    }
}

#[test]
fn buffered_writes_are_admitted_with_predecessor() {
    let mut replica = leading(3);
    let after = |client| Conditions { view: None, after: Some((client, 1)) };
    assert_eq!(send(&mut replica, 3, 1, after(2)), []);
    // The buffered attempt is never rejected, because the client could then wrongly conclude that the write was not applied.
    for (attempt, rejected) in [(1, None), (1, None), (2, Some(1)), (1, Some(1))] {
        assert_eq!(replies(&send(&mut replica, 2, attempt, after(1))).first().map(|reply| reply.0), rejected);
    }
    assert_eq!(prepares(&send(&mut replica, 1, 1, Conditions::default())), [(1, 3)]);
}

fn deliver_conditional(replica: &mut Replica, now: u64, from: SocketAddr, datagram: &[u8]) {
    let Ok(Packet::Conditional(conditions, write)) = Packet::parse(datagram) else { panic!("{datagram:?}") };
    replica.on_conditional(now, from, &conditions, write);
}
