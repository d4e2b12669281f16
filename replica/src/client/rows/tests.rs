use electrode::abi::{HEADER_BYTES, Header};
use electrode::types::{ReplicaId, View};
use zerocopy::FromBytes;

use super::*;
use crate::wire::message::{ClientRequest, LOCAL, MessageError, ReplyStatus, RowReply};

const LEADER: usize = 1;

struct Bench {
    rows: Rows,
    group: Group,
    now: Instant,
}

fn request(client: u64, request: u64, attempt: u16) -> Vec<u8> {
    let mut payload = Vec::new();
    ClientRequest { client, request, attempt, command: b"a key" }.encode(&mut payload).unwrap();
    payload
}

impl Bench {
    fn new() -> Self {
        Self {
            rows: Rows::with_id(7),
            group: Group::new(&crate::Group::loopback(3).unwrap()),
            now: Instant::now(),
        }
    }

    /// Session and result of the replies in what the leader's process or its kernel sends.
    fn hear(&mut self, by_kernel: bool, body: impl FnOnce(&mut Vec<u8>)) -> Vec<(u64, Vec<u8>)> {
        let (mut datagram, mut replies) = (Vec::new(), Vec::new());
        self.group.encode(&mut datagram, body);
        let (header, _) = Header::mut_from_prefix(&mut datagram).unwrap();
        (header.sender, header.round_tag) = (LEADER as u8, 1.into());
        header.leader_epoch = u16::from(by_kernel).into();
        self.rows.receive(&self.group, &datagram, self.now, |packet| match packet {
            Packet::Reply(reply) => replies.push((reply.client, reply.result.to_vec())),
            other => panic!("{other:?}"),
        });
        replies
    }

    fn hear_result(&mut self, by_kernel: bool, bytes: usize) {
        let (status, leader, view, result) =
            (ReplyStatus::Ok, ReplicaId(LEADER as u8), View(1), &vec![1; bytes]);
        let reply = ClientReply { status, leader, view, client: 3, request: READ, attempt: 0, result };
        assert_eq!(self.hear(by_kernel, |out| reply.encode(out)).len(), 1);
    }

    fn keeps(&mut self, member: usize, number: u64, attempt: u16) -> bool {
        self.rows.keep(member, &request(1, number, attempt), self.now)
    }

    /// How many reads each datagram takes, and the length of the first one's payload.
    fn send(&mut self, sessions: std::ops::Range<u64>) -> (Vec<usize>, usize) {
        let (mut counts, mut lengths, mut asked) = (Vec::new(), Vec::new(), Vec::new());
        assert!(sessions.clone().all(|session| self.rows.keep(
            LEADER,
            &request(session, READ | 1, 1),
            self.now
        )));
        self.rows.send(&self.group, self.now, |member, datagram| {
            let reads = match self.group.parse(datagram) {
                Some(Packet::Row(row)) if member == LEADER => row.requests().collect(),
                Some(Packet::Request(read)) if member == LEADER => vec![read],
                other => panic!("{other:?}"),
            };
            counts.push(reads.len());
            lengths.push(datagram.len() - HEADER_BYTES);
            asked.extend(reads.iter().map(|read| read.client));
        });
        assert_eq!(asked, sessions.collect::<Vec<_>>());
        (counts, lengths[0])
    }
}

#[test]
fn only_a_member_whose_kernel_just_answered_gets_rows() {
    let mut bench = Bench::new();
    bench.hear_result(false, 1);
    assert!(!bench.keeps(LEADER, READ, 1), "it may be of the first release");
    bench.hear_result(true, 1);
    assert!(bench.keeps(LEADER, READ, 1));
    assert!(!bench.keeps(0, READ, 1) && !bench.keeps(LEADER, 1, 1) && !bench.keeps(LEADER, READ | LOCAL, 1));
    bench.now += TAKES_FOR;
    assert!(!bench.keeps(LEADER, READ, 1));
}

#[test]
fn a_row_has_room_for_results_like_the_last_ones() {
    let mut bench = Bench::new();
    bench.hear_result(true, 65);
    assert_eq!(bench.send(0..35), (vec![17, 17, 1], 32 + 17 * 80));
    bench.hear_result(true, 600);
    assert_eq!(bench.send(0..3), (vec![2, 1], 32 + 2 * 608));
    bench.hear_result(true, 1000);
    assert_eq!(bench.send(0..2).0, [1, 1]);
    (0..2 * RESULTS_SEEN).for_each(|_| bench.hear_result(true, 1));
    assert_eq!(bench.send(0..4), (vec![4], 32 + 4 * 80));
}

#[test]
fn after_a_loss_rows_pass_every_network() {
    let mut bench = Bench::new();
    bench.hear_result(true, 65);
    assert!(!bench.keeps(LEADER, READ, 2));
    assert_eq!(bench.send(0..16).0, [14, 2]);
    bench.now += SHORT_FOR;
    bench.hear_result(true, 65);
    assert_eq!(bench.send(0..16).0, [16]);
}

/// Taken for the answer to a later row, it would be a stale read.
#[test]
fn an_answer_is_for_the_reads_of_its_own_row() {
    let mut bench = Bench::new();
    let mut results = Vec::new();
    [&b"one"[..], b"two", b"one too many"]
        .iter()
        .for_each(|result| RowReply::push(&mut results, ReplicaId(1), result));
    let answer = |bench: &mut Bench, client, number| {
        bench.hear(true, |out| RowReply { client, number, view: View(1), results: &results }.encode(out))
    };
    bench.hear_result(true, 1);
    bench.send(10..12);
    bench.send(20..22);
    assert_eq!(answer(&mut bench, 7, 0), [(10, b"one".to_vec()), (11, b"two".to_vec())]);
    assert_eq!((answer(&mut bench, 8, 0), answer(&mut bench, 7, 2)), (vec![], vec![]));
    (2..=SENT_MAX).for_each(|_| drop(bench.send(30..32)));
    assert_eq!(answer(&mut bench, 7, 0), []);
    assert_eq!((answer(&mut bench, 7, 1)[0].0, answer(&mut bench, 7, SENT_MAX)[0].0), (20, 30));
}

#[test]
fn a_row_with_a_write_or_without_room_is_refused() {
    let parsed = |second: u64, bytes| {
        let (mut reads, mut out) = (Vec::new(), Vec::new());
        [READ, second].into_iter().for_each(|number| Row::push(&mut reads, &request(1, number, 1)));
        Row { client: 7, number: 0, reads: &reads, bytes }.encode(&mut out);
        Packet::parse(&out).map(drop)
    };
    assert_eq!(parsed(READ, 192), Ok(()));
    assert_eq!(parsed(1, 192), Err(MessageError::Reserved("batched read")));
    assert_eq!(parsed(READ, 191), Err(MessageError::Truncated { what: "row", need: 192, have: 191 }));
}
