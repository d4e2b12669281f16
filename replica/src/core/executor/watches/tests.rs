//! Tests of the limits of a member's watchers. The operator's simulation tests their protocol (C33).

use super::*;
use crate::core::{NODE, Replica, ReplicaConfig};
use crate::machine::on_disk::MachineError;
use crate::machine::{At, CacheKey, Halt, Image, RestoreError};
use crate::wire::watch::WATCH;

/// A query of `l` is always ready with a long response. Any other waits for the key that it names.
#[derive(Default)]
struct Machine {
    queries: std::cell::Cell<usize>,
}

impl StateMachine for Machine {
    fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        Ok(())
    }
    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        self.queries.update(|count| count + 1);
        Ok(match query {
            b"l" => Changes::Ready { response: vec![0; RESPONSE_BYTES_MAX], next: query.into() },
            _ => Changes::Pending(CacheKey::new(query)),
        })
    }
    fn image(&self) -> Image {
        Image::new(0, |_| Ok(()))
    }
    fn restore(&mut self, _: u32, _: &mut dyn std::io::Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

struct Member {
    watches: Watches,
    machine: Machine,
    requests: u64,
}

impl Member {
    fn new() -> Self {
        let replica = Replica::<Machine>::new(0, ReplicaConfig::new(ReplicaId(0), 1, 1, 1)).unwrap();
        Self { watches: Watches::new(&replica.ctx), machine: Machine::default(), requests: 0 }
    }

    /// Adds a watcher for each query. Returns the response, or `None` if the poll is parked.
    fn poll(&mut self, client: u64, header: Poll, queries: &[Vec<u8>]) -> Option<Bytes> {
        let mut query = watch::begin(header);
        (0..)
            .zip(queries)
            .for_each(|(watcher, it)| watch::push(&mut query, Edit { watcher, query: Some(it) }));
        self.requests += 1;
        let caller = Caller { address: NODE, client, request: WATCH | self.requests, attempt: 0 };
        let read = Read { kind: ReadKind::Leader, caller, query: query.into(), time_ms: 0 };
        let state = Applied { machine: &self.machine, op: OpNumber(1), datagram_bytes: 1000 };
        match self.watches.serve(&read, &state, &mut || true).unwrap() {
            Answer::Long(result) => Some(result),
            _ => None,
        }
    }
}

fn parse(result: &[u8]) -> (Delivery, Vec<Event<'_>>) {
    watch::parse(result).unwrap()
}

fn keys(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|key| key.to_string().into()).collect()
}

#[test]
fn write_runs_only_the_queries_of_its_key() {
    let mut member = Member::new();
    let token = parse(&member.poll(1, Poll::default(), &keys(1000)).unwrap()).0.token;
    assert_eq!(member.poll(1, Poll { token, batches: 0 }, &[]), None);
    assert_eq!(member.machine.queries.take(), 1000);
    for (key, queries) in [(&b"other"[..], 0), (b"7", 1), (b"7", 1)] {
        let mut invalidations = Invalidations::default();
        invalidations.key(key);
        member.watches.wake(&invalidations);
        let state = Applied { machine: &member.machine, op: OpNumber(1), datagram_bytes: 1000 };
        assert!(member.watches.serve_woken(&state, &mut || true).is_none());
        assert_eq!(member.machine.queries.take(), queries);
    }
}

#[test]
fn watcher_beyond_the_limit_is_refused_until_a_vanished_client_expires() {
    let mut member = Member::new();
    member.poll(1, Poll::default(), &keys(WATCHERS_MAX));
    member.watches.expire(IDLE_NS - 1);
    let refusal = member.poll(2, Poll::default(), &keys(1)).unwrap();
    assert_eq!(parse(&refusal).1, [Event { watcher: 0, outcome: Outcome::TooManyWatchers }]);

    member.watches.expire(2 * IDLE_NS);
    let Watches { channels, waiting, count, .. } = &member.watches;
    assert_eq!((channels.len(), waiting.len(), *count), (0, 0, 0));
    assert_eq!(parse(&member.poll(2, Poll::default(), &keys(1)).unwrap()).1, []);
}

#[test]
fn lost_batch_is_repeated_if_it_was_kept_and_otherwise_closes_its_channel() {
    let mut member = Member::new();
    let repeats = |client| {
        let first = member.poll(client, Poll::default(), &[b"l".into()]).unwrap();
        let second = member.poll(client, Poll { token: parse(&first).0.token, batches: 0 }, &[]).unwrap();
        assert!(
            second == first
                || matches!(parse(&second), (Delivery { token: 0, .. }, events) if events.is_empty())
        );
        second == first
    };
    assert_eq!((1..=10).map(repeats).filter(|is_repeated| *is_repeated).count(), 7);
    assert!(member.watches.kept_bytes <= KEPT_BYTES_MAX);
    member.watches.clear();
    assert_eq!(member.watches.kept_bytes, 0);
}
