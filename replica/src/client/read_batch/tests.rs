//! Tests of read batching.

use electrode::internal::abi::{HEADER_BYTES, Header};
use electrode::types::{ReplicaId, View};
use zerocopy::FromBytes;

use super::*;
use crate::wire::message::{ClientRequest, LOCAL, MessageError, ReadBatchReply, ReplyStatus};

const LEADER: usize = 1;

struct Fixture {
    batcher: ReadBatcher,
    group: Group,
    now: Instant,
}

fn request(client: u64, request: u64, attempt: u16) -> Vec<u8> {
    let mut payload = Vec::new();
    ClientRequest { client, request, attempt, command: b"a key" }.encode(&mut payload).unwrap();
    payload
}

impl Fixture {
    fn new() -> Self {
        Self {
            batcher: ReadBatcher::with_id(7),
            group: Group::new(&crate::Group::loopback(3).unwrap()),
            now: Instant::now(),
        }
    }

    /// Receives a datagram from the leader's process or kernel. Returns the session and result of each reply.
    fn receive(&mut self, by_kernel: bool, body: impl FnOnce(&mut Vec<u8>)) -> Vec<(u64, Vec<u8>)> {
        let (mut datagram, mut replies) = (Vec::new(), Vec::new());
        self.group.encode(&mut datagram, body);
        let (header, _) = Header::mut_from_prefix(&mut datagram).unwrap();
        (header.sender, header.round_tag) = (LEADER as u8, 1.into());
        // In a reply, this field is 1 if the kernel read cache served it.
        header.leader_epoch = u16::from(by_kernel).into();
        self.batcher.receive(&self.group, &datagram, self.now, |packet| match packet {
            Packet::Reply(reply) => replies.push((reply.client, reply.result.to_vec())),
            other => panic!("{other:?}"),
        });
        replies
    }

    fn receive_result(&mut self, by_kernel: bool, bytes: usize) {
        let (status, leader, view, result) =
            (ReplyStatus::Ok, ReplicaId(LEADER as u8), View(1), &vec![1; bytes]);
        let reply = ClientReply { status, leader, view, client: 3, request: READ, attempt: 0, result };
        assert_eq!(self.receive(by_kernel, |out| reply.encode(out)).len(), 1);
    }

    fn buffers(&mut self, member: usize, number: u64, attempt: u16) -> bool {
        self.batcher.try_buffer(member, &request(1, number, attempt), self.now)
    }

    /// Sends one read per session. Returns the number of reads in each datagram, and the first payload's length.
    fn send(&mut self, sessions: std::ops::Range<u64>) -> (Vec<usize>, usize) {
        let (mut counts, mut lengths, mut clients) = (Vec::new(), Vec::new(), Vec::new());
        assert!(sessions.clone().all(|session| self.batcher.try_buffer(
            LEADER,
            &request(session, READ | 1, 1),
            self.now
        )));
        self.batcher.send(&self.group, self.now, |member, datagram| {
            let reads = match self.group.parse(datagram) {
                // `Row` is a read batch.
                Some(Packet::ReadBatch(batch)) if member == LEADER => batch.requests().collect(),
                Some(Packet::Request(read)) if member == LEADER => vec![read],
                other => panic!("{other:?}"),
            };
            counts.push(reads.len());
            lengths.push(datagram.len() - HEADER_BYTES);
            clients.extend(reads.iter().map(|read| read.client));
        });
        assert_eq!(clients, sessions.collect::<Vec<_>>());
        (counts, lengths[0])
    }
}

#[test]
fn batches_only_after_recent_kernel_response() {
    let mut fixture = Fixture::new();
    fixture.receive_result(false, 1);
    assert!(!fixture.buffers(LEADER, READ, 1), "the member may have no read cache");
    fixture.receive_result(true, 1);
    assert!(fixture.buffers(LEADER, READ, 1));
    assert!(
        !fixture.buffers(0, READ, 1)
            && !fixture.buffers(LEADER, 1, 1)
            && !fixture.buffers(LEADER, READ | LOCAL, 1)
    );
    fixture.now += BATCHING_PERIOD;
    assert!(!fixture.buffers(LEADER, READ, 1));
}

#[test]
fn batch_reserves_room_for_recent_result_sizes() {
    let mut fixture = Fixture::new();
    fixture.receive_result(true, 65);
    assert_eq!(fixture.send(0..35), (vec![17, 17, 1], 32 + 17 * 80));
    fixture.receive_result(true, 600);
    assert_eq!(fixture.send(0..3), (vec![2, 1], 32 + 2 * 608));
    fixture.receive_result(true, 1000);
    assert_eq!(fixture.send(0..2).0, [1, 1]);
    (0..2 * RESULT_WINDOW).for_each(|_| fixture.receive_result(true, 1));
    assert_eq!(fixture.send(0..4), (vec![4], 32 + 4 * 80));
}

#[test]
fn loss_limits_batches_to_minimum_mtu() {
    let mut fixture = Fixture::new();
    fixture.receive_result(true, 65);
    assert!(!fixture.buffers(LEADER, READ, 2));
    assert_eq!(fixture.send(0..16).0, [14, 2]);
    fixture.now += MIN_MTU_PERIOD;
    fixture.receive_result(true, 65);
    assert_eq!(fixture.send(0..16).0, [16]);
}

/// Matching a response to a later batch would cause a stale read.
#[test]
fn response_matches_only_its_own_batch() {
    let mut fixture = Fixture::new();
    let mut results = Vec::new();
    [&b"one"[..], b"two", b"one too many"]
        .iter()
        .for_each(|result| ReadBatchReply::push(&mut results, ReplicaId(1), result));
    let respond = |fixture: &mut Fixture, client, number| {
        fixture.receive(true, |out| {
            ReadBatchReply { client, number, view: View(1), results: &results }.encode(out)
        })
    };
    fixture.receive_result(true, 1);
    fixture.send(10..12);
    fixture.send(20..22);
    assert_eq!(respond(&mut fixture, 7, 0), [(10, b"one".to_vec()), (11, b"two".to_vec())]);
    assert_eq!((respond(&mut fixture, 8, 0), respond(&mut fixture, 7, 2)), (vec![], vec![]));
    (2..=SENT_MAX).for_each(|_| drop(fixture.send(30..32)));
    assert_eq!(respond(&mut fixture, 7, 0), []);
    assert_eq!((respond(&mut fixture, 7, 1)[0].0, respond(&mut fixture, 7, SENT_MAX)[0].0), (20, 30));
}

#[test]
fn batch_with_write_or_short_padding_is_rejected() {
    let parsed = |second: u64, bytes| {
        let (mut reads, mut out) = (Vec::new(), Vec::new());
        [READ, second].into_iter().for_each(|number| ReadBatch::push(&mut reads, &request(1, number, 1)));
        ReadBatch { client: 7, number: 0, reads: &reads, bytes }.encode(&mut out);
        Packet::parse(&out).map(drop)
    };
    assert_eq!(parsed(READ, 192), Ok(()));
    assert_eq!(parsed(1, 192), Err(MessageError::Reserved("batched read")));
    assert_eq!(parsed(READ, 191), Err(MessageError::Truncated { what: "row", need: 192, have: 191 }));
}
