//! A leader's kernel answers a client's question again, while it may (L14).

use std::net::UdpSocket;
use std::time::Duration;

use crate::common::actor::{receive, socket};
use crate::common::group::{Seen, open};
use crate::common::hosts::{fabric, pass_stubs};
use crate::common::{has_tcx, privileged};
use electrode::Endpoint;
use electrode::abi::Verdict;
use electrode::answers::{ANSWER_BYTES_MAX, QUESTION_BYTES_MAX};
use electrode::config::{Backend, Hook};
use electrode::endpoint::Rests;
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaSet, View};
use electrode::wire::{self, Origin};
use zerocopy::IntoBytes;

const LONG_ENOUGH_NS: u64 = 60_000_000_000;
const GROUND: u64 = 7;
const RESTS: Rests = Rests { on: GROUND, until: Some(100) };
/// For an answer that the kernel gives at once, or not at all.
const PATIENCE: Duration = Duration::from_millis(150);

/// A question in a client's message.
fn ask(request: u64, question: &[u8]) -> Vec<u8> {
    let head = [1, 0, question.len() as u8, (question.len() >> 8) as u8, 1, 0, 0, 0, 9, 9, 9, 9, 0, 0, 0, 0];
    [&head[..], &(1 << 63 | request).to_le_bytes(), question].concat()
}

/// The message that answers it.
fn told(asked: &[u8], answer: &[u8]) -> Vec<u8> {
    [&[2, 0, 0, 0, 1, 2, 0, 0][..], &3u64.to_le_bytes(), &asked[8..24], answer].concat()
}

/// A client on a host of its own, and the leader that it asks.
struct Pair {
    client: UdpSocket,
    leader: Endpoint,
    seen: Seen,
}

impl Pair {
    fn new(fabric: &Fabric, hook: Hook) -> Self {
        // So few places that answers push each other out, whichever seed their hash has.
        let mut leader = open(fabric, 2, 0, &|c| (c.backend, c.hook, c.answers) = (Backend::Ebpf, hook, 2));
        leader.gate().lead(View(3), OpNumber(0)).unwrap();
        let client = socket(fabric.host(2), 5555);
        Self { client, leader, seen: Seen::default() }
    }

    /// What answers a question before the process has looked.
    fn ask(&self, message: &[u8]) -> Option<Vec<u8>> {
        let origin = Origin { group: 1, config_hash: 0, sender: None, incarnation: 0 };
        let header = origin.message(View(0), ReplicaSet::EMPTY, message.len() as u16);
        self.client.send_to(&[header.as_bytes(), message].concat(), self.leader.local_addr()).unwrap();
        let (datagram, from) = receive(&self.client, PATIENCE)?;
        assert_eq!(from, self.leader.local_addr());
        let (header, payload) = wire::parse(&datagram).unwrap();
        assert_eq!((header.view(), header.sender, header.targets.get()), (View(3), 0, 0));
        Some(payload.to_vec())
    }

    /// Whether the process was asked.
    fn is_left_to_the_process(&mut self, message: &[u8]) -> bool {
        let answer = self.ask(message);
        self.seen.poll(&mut self.leader);
        let asked = self.seen.messages.pop();
        assert_eq!(asked.is_some(), answer.is_none());
        asked.is_some_and(|asked| asked == message)
    }

    fn keep(&mut self, asked: &[u8], answer: &[u8]) {
        let from = self.client.local_addr().unwrap();
        let until = self.leader.now_ns() + LONG_ENOUGH_NS;
        let slept = self.leader.slept_ns();
        let mut answers = self.leader.answers().unwrap();
        answers.admit(from);
        // Answers that were asked for keep their places once.
        if answers.keep(asked, &told(asked, answer), RESTS) {
            answers.keep(asked, &told(asked, answer), RESTS);
        }
        answers.allow_until(until, slept);
    }
}

fn answers_while_it_may(hook: Hook, family: Family) {
    let fabric = fabric(3, family);
    let _stubs = (hook == Hook::Xdp).then(|| pass_stubs(&fabric));
    let mut pair = Pair::new(&fabric, hook);
    let longest = ANSWER_BYTES_MAX - 32;
    // Sums of odd lengths, and packets that grow and shrink.
    let mut cases = vec![(3, 0), (1, 1), (QUESTION_BYTES_MAX, 5), (QUESTION_BYTES_MAX - 3, 9)];
    if hook == Hook::Tc {
        // At XDP a virtual cable's packets have no room to grow.
        cases.extend([(8, 77), (5, longest)]);
    }
    let answered = 2 * cases.len() as u64;
    for (question, answer) in cases {
        let (question, answer) = (vec![b'q'; question], vec![b'a'; answer]);
        assert!(pair.is_left_to_the_process(&ask(1, &question)));
        pair.keep(&ask(1, &question), &answer);
        for request in [2, 3] {
            let again = ask(request, &question);
            assert_eq!(pair.ask(&again), Some(told(&again, &answer)), "{hook:?} {}", answer.len());
        }
        assert!(pair.is_left_to_the_process(&ask(2, &[&question[..question.len() - 1], b"?"].concat())));
    }
    // A row brings the room for its answers, up to a whole frame.
    let (question, answer) = (ask(1, b"question"), [b'a'; 72]);
    let head = [14 | (16 * 32) << 16, 8, 1_u64 << 62];
    let row = [head.as_bytes(), &question.repeat(16), &[0; 776]].concat();
    assert!(pair.is_left_to_the_process(&row));
    pair.keep(&question, &answer);
    let each = [&told(&question, b"")[..8], &answer].concat();
    assert_eq!(pair.ask(&row), Some([[15, 3, head[1], head[2]].as_bytes(), &each.repeat(16)].concat()));
    let stats = pair.leader.stats().unwrap();
    assert_eq!((stats.kernel(Verdict::TxAnswer), stats.kernel(Verdict::DropAnswerFailed)), (answered + 1, 0));
}

#[test]
fn questions_are_answered_again() {
    if !privileged("questions_are_answered_again") || !has_tcx("questions_are_answered_again") {
        return;
    }
    for hook in [Hook::Tc, Hook::Xdp, Hook::XdpGeneric] {
        for family in [Family::V4, Family::V6] {
            answers_while_it_may(hook, family);
        }
    }
}

#[test]
fn what_is_no_longer_right_is_the_process_s_to_answer() {
    if !privileged("what_is_no_longer_right_is_the_process_s_to_answer")
        || !has_tcx("what_is_no_longer_right_is_the_process_s_to_answer")
    {
        return;
    }
    let fabric = fabric(3, Family::V4);
    let mut pair = Pair::new(&fabric, Hook::Tc);
    let question = ask(1, b"a question");
    let mut new = |_: &[u8], answer: &mut Vec<u8>| {
        answer.extend(told(&question, b"new"));
        Some(Rests { until: None, ..RESTS })
    };

    // A change: whoever asked since the answer was written gets the new one.
    pair.keep(&question, b"old");
    assert_eq!(pair.ask(&question), Some(told(&question, b"old")));
    pair.leader.answers().unwrap().changed(GROUND + 1, &mut new);
    assert_eq!(pair.ask(&question), Some(told(&question, b"old")));
    pair.leader.answers().unwrap().changed(GROUND, &mut new);
    assert_eq!(pair.ask(&question), Some(told(&question, b"new")));
    pair.leader.answers().unwrap().changed(GROUND, &mut |_, _| None);
    assert!(pair.is_left_to_the_process(&question));
    pair.keep(&question, b"old");
    pair.leader.answers().unwrap().changed(GROUND, &mut |_, _| unreachable!("nobody asked since"));
    assert!(pair.is_left_to_the_process(&question));

    // Its time.
    pair.keep(&question, b"old");
    pair.leader.answers().unwrap().pass_time(99);
    assert!(!pair.is_left_to_the_process(&question));
    pair.leader.answers().unwrap().pass_time(100);
    assert!(pair.is_left_to_the_process(&question));

    // The leader's.
    pair.keep(&question, b"old");
    let (now, slept) = (pair.leader.now_ns(), pair.leader.slept_ns());
    pair.leader.answers().unwrap().allow_until(now, slept);
    assert!(pair.is_left_to_the_process(&question));
    pair.keep(&question, b"old");
    assert!(!pair.is_left_to_the_process(&question));
    pair.leader.gate().freeze(&mut |_| {}).unwrap();
    assert!(pair.is_left_to_the_process(&question));
    pair.leader.gate().lead(View(3), OpNumber(0)).unwrap();
    assert!(pair.is_left_to_the_process(&question));
}

/// What a firewall keeps from the socket is not answered before it.
#[test]
fn strangers_ask_the_process() {
    if !privileged("strangers_ask_the_process") || !has_tcx("strangers_ask_the_process") {
        return;
    }
    let fabric = fabric(3, Family::V4);
    let mut pair = Pair::new(&fabric, Hook::Tc);
    let question = ask(1, b"a question");
    pair.keep(&question, b"an answer");
    assert!(!pair.is_left_to_the_process(&question));
    pair.client = socket(fabric.host(2), 5556);
    assert!(pair.is_left_to_the_process(&question));
}
