//! Fuzzes [`electrode::internal::model`], the Rust model of the ingress programs, with Ethernet frames.
//! It checks invariants that hold for any frame. Other tests compare the model with the programs.
//!
//! The first byte selects the state: bit 0 leader, bit 1 IPv6, bit 2 programs disabled (frozen), bit 3
//! logging without acks, bit 4 log slots of 16 bytes. With bit 7, the rest is a UDP payload that is wrapped
//! in a valid frame, so that mutations get past the address and checksum checks.

use std::net::SocketAddr;

use electrode::internal::abi::Kind;
use electrode::internal::model::frame::Checksum;
use electrode::internal::model::params::{BUSY_TRIES, SWAP_TRIES};
use electrode::internal::model::{Action, Config, Kernel, Params, Round, frame};
use electrode::internal::read_cache::{CacheEntry, ClientHash, QUERY_HEADER_BYTES, Query, ReadBatch, slots};
use electrode::internal::wire::Origin;
use electrode::internal::words::GateWord;
use electrode::internal::{wire, words};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{GateState, Verdict};

use zerocopy::IntoBytes;

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "frame",
    run,
    seeds,
    dictionary: &[b"\x08\x00\x45\x00", b"\x86\xdd\x60\x00", b"ELEC\x01", b"\x00\x00\x00\x00\x00\x00\x01\x00"],
    bytes_max: 512,
    kilo_executions: 1000,
};

const LEAD: u8 = 1;
const IPV6: u8 = 2;
const FROZEN: u8 = 4;
const LOG_ONLY: u8 = 8;
const SMALL_SLOTS: u8 = 16;
const WRAP: u8 = 128;
const MACS: [frame::Mac; 2] = [[2, 0, 0, 0, 0, 0xaa], [2, 0, 0, 0, 0, 0xbb]];
const EPOCH: Epoch = Epoch(5);

fn members(flags: u8) -> Vec<SocketAddr> {
    let member = |i: u8| match flags & IPV6 {
        0 => SocketAddr::from(([10, 0, 0, i + 1], 9000 + u16::from(i))),
        _ => SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, u16::from(i) + 1], 9000 + u16::from(i))),
    };
    (0..3).map(member).collect()
}

fn kernel(flags: u8) -> Kernel {
    let me = u8::from(flags & LEAD == 0);
    let members = members(flags);
    let mut kernel = Kernel::new(Params {
        config_hash: 0x1122_3344_5566_7788,
        group: 7,
        slots: 8,
        slot_payload_bytes: if flags & SMALL_SLOTS == 0 { 256 } else { 16 },
        window: 8,
        incarnation: 20 + u32::from(me),
        own: members[usize::from(me)],
        me: ReplicaId(me),
        offload_fast_ack: true,
        offload_quorum: true,
        log_only: flags & LOG_ONLY != 0,
        lease_required: false,
        authenticated: false,
        // The number of slots in the kernel read cache, and its hash seed.
        answers: if flags & LEAD == 0 { 0 } else { 4 },
        answer_seed: 0,
        partial_checksums: false,
        busy_tries: BUSY_TRIES,
        swap_tries: SWAP_TRIES,
    });
    kernel.config = Config { view: 3, leader: 0, members };
    // The gate is the shared word that holds the programs' role, the epoch and the log's tail. Freezing it disables them.
    let state = match flags {
        _ if flags & FROZEN != 0 => GateState::Frozen,
        _ if flags & LEAD != 0 => GateState::Lead,
        _ => GateState::Follow,
    };
    let op = OpNumber(10);
    kernel.control.gate = GateWord { state, busy: false, epoch: EPOCH, op }.pack();
    kernel.control.durable = words::tagged(EPOCH, OpNumber(8));
    kernel.control.released = 6;
    kernel.control.own_mac = words::mac_word(Some(MACS[1]));
    if flags & LEAD != 0 {
        // Put one response into the read cache (`answers`), allow member 1 as a client (`callers`), and start the lease.
        let query = Query::of(&cached_query()).expect("a valid query");
        let slot = slots(query.hash(0), 4)[0];
        kernel.answers[slot as usize] = CacheEntry::new(0, &query, &[7; 100]);
        let client_hash = ClientHash::new(0, kernel.config.members[1]);
        kernel.callers[client_hash.index(4)] = client_hash.word(0);
        kernel.control.answer_until_ns = 1;
    }
    (0..3).for_each(|member| kernel.control.incarnation[member] = 20 + member as u64);
    // Open a round, which counts the acks for op 12.
    let ack_word = words::ack_word(EPOCH, OpNumber(12));
    *kernel.round_mut(OpNumber(12)) =
        Round { vote: ack_word, op: 12, view: 3, round_tag: 77, voters: 0b110, threshold: 2 };
    kernel
}

/// Returns a query whose response is in the read cache.
fn cached_query() -> Vec<u8> {
    [[1, 0, 4, 0, 1, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 128].as_slice(), b"who?"].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    let client = Origin { group: 7, config_hash: 0x1122_3344_5566_7788, sender: None, incarnation: 0 };
    let batch =
        [[14 | 64 << 16, 9, 1u64 << 62].as_bytes(), &cached_query(), &[0; 4], &cached_query(), &[0; 200]]
            .concat();
    for (flags, request) in [(LEAD, cached_query()), (LEAD | IPV6, cached_query()), (LEAD, batch)] {
        let header = client.message(View(0), ReplicaSet::EMPTY, request.len() as u16);
        let query = [header.as_bytes(), &request].concat();
        seeds.push([&[flags | WRAP], &query[..]].concat());
        seeds.push([vec![flags], wrap(flags, &query)].concat());
    }
    let leader = Origin { sender: Some(ReplicaId(0)), incarnation: 20, ..client };
    // A query for the follower's last op, as sent by a quorum read.
    seeds.push([&[WRAP], leader.ask_tail(View(3), 1, ReplicaSet::all(3)).as_bytes()].concat());
    for (datagram, role_flag) in super::wire::seeds().into_iter().zip([0, LEAD, 0, 0]) {
        for flags in [0, IPV6, LOG_ONLY, FROZEN] {
            let flags = flags | role_flag;
            seeds.push([&[flags | WRAP], &datagram[..]].concat());
            seeds.push([vec![flags], wrap(flags, &datagram)].concat());
        }
    }
    seeds
}

/// Builds a frame that carries `datagram` from the leader to member 1, or from member 1 to the leader if `LEAD` is set.
fn wrap(flags: u8, datagram: &[u8]) -> Vec<u8> {
    let members = members(flags);
    let (from, to) = if flags & LEAD == 0 { (members[0], members[1]) } else { (members[1], members[0]) };
    frame::build(MACS, from, to, datagram, Checksum::Full)
}

fn wants_socket_reply(kernel: &Kernel, frame: &[u8]) -> bool {
    let datagram = frame::parse(frame, kernel.params.own).expect("the frame was logged");
    let (header, _) = wire::parse(datagram.payload(frame)).expect("the frame was logged");
    header.leader_epoch.get() & 0x4000 != 0
}

fn run(input: &[u8]) {
    let Some((&flags, rest)) = input.split_first() else { return };
    let frame = if flags & WRAP == 0 { rest.to_vec() } else { wrap(flags, rest) };
    let before = kernel(flags);
    let mut after = before.clone();
    // The allocation limit allows for a working copy of the frame, a copy in the log and a reply.
    let outcome = bounded(4 * frame.len() + 4096, || after.process(&frame));

    let counter_delta = |verdict: &Verdict| after.counter(*verdict) - before.counter(*verdict);
    let incremented: Vec<_> = Verdict::ALL.iter().filter(|verdict| counter_delta(verdict) != 0).collect();
    assert_eq!(incremented, [&outcome.verdict], "F11: one counter");
    let name = outcome.verdict.name();
    match &outcome.action {
        Action::Pass => assert!(name.starts_with("pass_"), "{name} passes"),
        Action::Drop => assert!(name.starts_with("drop_"), "{name} drops"),
        // A hit in the read cache.
        Action::Reply(reply) if outcome.verdict == Verdict::TxAnswer => {
            check_cached_response(&before, &frame, reply)
        }
        Action::Reply(reply) => check_reply(&before, &after, &frame, reply),
    }

    // F10: only user space changes the state, epoch and view. The tail advances only when a Prepare is logged.
    let (old_gate, new_gate) = (before.gate(), after.gate());
    assert_eq!(
        (old_gate.state, old_gate.epoch, &before.config),
        (new_gate.state, new_gate.epoch, &after.config)
    );
    assert!(!new_gate.busy, "F7: the busy bit is cleared");
    // F13: a Prepare that asks for an ack from the socket is logged too.
    let is_logged = matches!(outcome.verdict, Verdict::TxAck | Verdict::DropLogged)
        || outcome.verdict == Verdict::PassOffloadOff && before.slots != after.slots;
    assert_eq!(new_gate.op > old_gate.op, is_logged, "{name}: only logging advances the tail");
    if !is_logged {
        assert_eq!(before.slots, after.slots, "{name} writes no slot");
    }
    let is_ack_counted = outcome.verdict == Verdict::DropVote || name.contains("quorum");
    assert_eq!(before.rounds != after.rounds, is_ack_counted, "{name}: only a counted ack changes a round");

    // A duplicate frame is neither logged nor counted again.
    let duplicate = after.clone().process(&frame);
    let repeated = match outcome.verdict {
        Verdict::TxAck => Verdict::TxAckRepeated,
        Verdict::DropLogged if before.params.log_only => Verdict::DropNotDurable,
        Verdict::DropLogged if wants_socket_reply(&before, &frame) => Verdict::PassOffloadOff,
        Verdict::DropLogged => Verdict::TxAckRepeated,
        Verdict::DropVote => Verdict::DropVoteRepeated,
        same => same,
    };
    assert_eq!(duplicate.verdict, repeated, "verdict for a duplicate, after {name}");
    if let (Action::Reply(first), Action::Reply(second)) = (&outcome.action, &duplicate.action) {
        assert_eq!(first, second, "A2: an ack is a function of its packet");
    }
}

/// L14: only a leader serves from the read cache, and the sender gets the response to its own query.
fn check_cached_response(before: &Kernel, frame: &[u8], reply: &[u8]) {
    let request = frame::parse(frame, before.params.own).expect("an answered frame is ours");
    let (_, query) = wire::parse(request.payload(frame)).expect("the request is well-formed");
    let datagram = frame::parse(reply, request.from).expect("the response goes to the sender");
    assert!(datagram.checksum_is_right(reply));
    let (_, response) = wire::parse(datagram.payload(reply)).expect("the response is well-formed");
    let responses = |query| {
        before.answers.iter().flatten().filter_map(|entry| entry.respond_to(query)).collect::<Vec<_>>()
    };
    if let Some(batch) = ReadBatch::of(query) {
        assert!(response.len() <= query.len(), "no amplification");
        let (mut next, mut count) = (Some(QUERY_HEADER_BYTES), 0);
        while let Some(at) = next {
            let (query, after) = batch.query_at(at).expect("the batch contains only queries");
            assert_eq!(responses(query).len(), 1);
            (next, count) = (after, count + 1);
        }
        assert_eq!(response[32..], [&[7; 76][..], &[0; 4]].concat().repeat(count));
    } else {
        assert_eq!(responses(query), [response]);
    }
    assert_eq!(before.gate().state, GateState::Lead);
}

/// F9, L16: an ack, or a report of the follower's last op, covers only logged ops and echoes the request.
fn check_reply(before: &Kernel, after: &Kernel, frame: &[u8], reply: &[u8]) {
    let prepare = frame::parse(frame, before.params.own).expect("an answered frame is ours");
    let (header, _) = wire::parse(prepare.payload(frame)).expect("the request is well-formed");
    let datagram = frame::parse(reply, prepare.from).expect("the ack is for the sender");
    assert_eq!(datagram.from, before.params.own);
    assert!(datagram.checksum_is_right(reply));
    let (ack, payload) = wire::parse(datagram.payload(reply)).expect("the ack is well-formed");
    let (kind, last) = match header.kind() {
        Some(Kind::AskTail) => (Kind::Tail, before.gate().op),
        _ => (Kind::PrepareOk, header.last()),
    };
    assert_eq!((ack.kind(), payload.len()), (Some(kind), 0));
    assert_eq!(ack.batch(), wire::Batch { last, ..header.batch() });
    assert!(ack.last() <= after.gate().op, "A1: acked implies logged");
    assert_eq!(before.gate().state, GateState::Follow, "F2: only a follower acks");
}
