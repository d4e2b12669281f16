//! Fuzzes client datagrams and their contents: [`Packet::parse`], [`Command::parse`] and [`Outcome::parse`].

use electrode::types::{ReplicaId, View};
use electrode_replica::internal::wire::Datagram;
use electrode_replica::internal::wire::message;
use electrode_replica::internal::wire::message::{
    ClientReply, ClientRequest, Packet, READ, ReplyStatus, Write, encode_status_reply, encode_status_request,
};
use electrode_store::{Command, Expiry, Outcome, SetCondition, SetOptions, Strings, Watched};

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "client_message",
    run,
    seeds,
    dictionary: &[
        b"\x02\x08\x01\x00\x00\x00",
        b"\x0f\x00\x02\x00\x00\x00",
        b"\x05\xff\xff\xff\xff",
        b"\x08\x00\x01\x00\x00\x00k",
        b"\xff\xff\xff\xff",
    ],
    bytes_max: 1400,
    kilo_executions: 1000,
};

/// Returns an encoded example of each command.
pub(super) fn commands() -> Vec<Vec<u8>> {
    let (key, value) = (&b"key"[..], &b"value"[..]);
    let keys: [&[u8]; 2] = [b"a", b"key"];
    let strings = Strings::new(&keys);
    let options = [
        SetOptions { condition: Some(SetCondition::Absent), expiry: Expiry::In(5), return_old: true },
        SetOptions { condition: Some(SetCondition::Present), expiry: Expiry::Keep, return_old: false },
        SetOptions { condition: None, expiry: Expiry::At(-1), return_old: true },
    ];
    let mut commands = vec![
        Command::Get { key },
        Command::Set { key, value },
        Command::Del { key },
        Command::DelMany { keys: strings },
        Command::Exists { keys: strings },
        Command::MGet { keys: strings },
        Command::MSet { pairs: strings },
        Command::IncrBy { key, delta: i64::MIN },
        Command::Append { key, value },
        Command::Strlen { key },
        Command::Expire { key, ms: 7, absolute: true, condition: None },
        Command::Persist { key },
        Command::Ttl { key },
        Command::DbSize,
    ];
    commands.extend(options.map(|options| Command::SetWith { key, value, options }));
    let encode = |command: &Command<'_>| command.encoded().expect("short");
    let mut encoded: Vec<_> = commands.iter().map(encode).collect();
    let nested: Vec<&[u8]> = encoded[..3].iter().map(Vec::as_slice).collect();
    let nested = Strings::new(&nested);
    let many = encode(&Command::Many { commands: nested });
    let watch = encode(&Command::Watch { keys: strings });
    let mut watched = Watched::default();
    watched.add(&keys, 1);
    let if_unchanged = encode(&Command::IfUnchanged { watched: &watched.bytes(), commands: nested });
    let set = encode(&Command::Set { key: keys[0], value: b"v" });
    let commit = encode(&Command::Commit { watched: &watched.bytes(), commands: Strings::new(&[&set]) });
    encoded.extend([many, watch, if_unchanged, commit, encode(&Command::Clock)]);
    encoded
}

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds: Vec<_> =
        super::pinned::payloads().filter(|payload| payload[0] != message::TAG_PEER).collect();
    let mut add = |write: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = Vec::new();
        write(&mut bytes);
        seeds.push(bytes);
    };
    for command in &commands() {
        let request = ClientRequest { client: 4, request: 1, attempt: 1, command };
        add(&|out| request.encode(out).expect("short"));
    }
    let reply = ClientReply {
        status: ReplyStatus::Ok,
        leader: ReplicaId(2),
        view: View(3),
        client: 4,
        request: 1,
        attempt: 1,
        result: b"\x02value",
    };
    let large = ClientReply::describe_large(b"a long result");
    let values = b"\x05\x01\x00\x00\x00a\xff\xff\xff\xff";
    add(&|out| reply.encode(out));
    add(&|out| ClientReply { result: b"\x04\x01\x00\x00\x00\x00\x00\x00\x00", ..reply }.encode(out));
    add(&|out| ClientReply { result: values, ..reply }.encode(out));
    add(&|out| ClientReply { result: b"\x06\x03", ..reply }.encode(out));
    add(&|out| ClientReply { status: ReplyStatus::NotLeader, result: b"", ..reply }.encode(out));
    add(&|out| ClientReply { status: ReplyStatus::Large, result: &large, ..reply }.encode(out));
    seeds
}

fn run(input: &[u8]) {
    // Only the messages that bincode decodes allocate, for a list or for the text of an error.
    let bytes_max = if matches!(input.first(), Some(16 | 17 | 24..=26)) { 4096 } else { 0 };
    let Ok(packet) = bounded(bytes_max, || Packet::parse(input)) else { return };
    let mut written = Vec::new();
    match packet {
        Packet::Request(request) => {
            request.encode(&mut written).expect("parsed input is within the limits");
            check_command(request.command);
        }
        Packet::Reply(reply) => {
            reply.encode(&mut written);
            assert_eq!(reply.encoded_bytes(), written.len());
            check_outcome(reply.result);
            if let Some((bytes, checksum)) = reply.large() {
                let encoded = [&(bytes as u32).to_le_bytes()[..], &checksum.to_le_bytes()].concat();
                assert_eq!(reply.result, encoded, "no trailing bytes");
            }
        }
        // A fragment of a large command or result, and its ack.
        Packet::Fragment(part) => {
            part.encode(&mut written);
            assert!(part.offset as usize + part.bytes.len() <= part.total_bytes as usize);
        }
        Packet::FragmentAck(ack) => ack.encode(&mut written),
        Packet::StatusRequest { nonce, bytes } => {
            assert_eq!(bytes, input.len(), "the request size bounds the reply");
            encode_status_request(nonce, bytes, &mut written);
        }
        Packet::Conditional(conditions, write) => {
            conditions.encode(&mut written);
            match write {
                Write::Request(request) => {
                    request.encode(&mut written).expect("parsed input is within the limits")
                }
                Write::Fragment(fragment) => fragment.encode(&mut written),
            }
        }
        Packet::AdminRequest(request) => written = request.encode(),
        Packet::AdminResponse(response) => written = response.encode(),
        Packet::RecoveryRequest(request) => written = request.encode(),
        Packet::RecoveryStatus(status) => written = status.encode(),
        Packet::Beacon(beacon) => written = beacon.encode(),
        Packet::MemberListRequest(change) => change.encode(&mut written),
        Packet::MemberList(roster) => roster.encode(&mut written),
        // A batch of reads, and its reply.
        Packet::ReadBatch(batch) => {
            assert!(batch.requests().count() * 80 < input.len(), "each read has a minimum size");
            batch.requests().for_each(|request| check_command(request.command));
            batch.encode(&mut written);
        }
        Packet::ReadBatchReply(batch) => {
            batch.replies(std::iter::repeat((4, READ))).for_each(|reply| check_outcome(reply.result));
            batch.encode(&mut written);
        }
        // The reply to a membership change.
        Packet::ChangeReply(response) => response.encode(&mut written),
        Packet::StatusReply { nonce, json } => encode_status_reply(nonce, json, &mut written),
        // A snapshot request, and a chunk of the snapshot.
        Packet::SnapshotRequest(query) => {
            assert_eq!(query.bytes, input.len(), "the request size bounds the reply");
            query.encode(&mut written);
        }
        Packet::SnapshotChunk(part) => part.encode(&mut written),
        Packet::Peer(body) => written = [&[message::TAG_PEER], body].concat(),
    }
    assert_eq!(written, input, "the encoding is canonical");
}

/// Checks that a valid command has a canonical encoding and valid nested commands.
pub(super) fn check_command(bytes: &[u8]) {
    let Ok(command) = bounded(0, || Command::parse(bytes)) else { return };
    let written = command.encoded().expect("parsed input is within the limits");
    assert_eq!(written, bytes, "the encoding is canonical");
    if let Command::Many { commands } = command {
        assert!(
            commands.iter().all(|inner| !matches!(Command::parse(inner), Err(_) | Ok(Command::Many { .. })))
        );
        assert_eq!(commands.iter().count(), commands.len());
    }
    if command.has_short_result() && command.is_read() {
        assert!(!matches!(command, Command::Get { .. } | Command::MGet { .. }));
    }
}

/// Checks that a valid result has a canonical encoding.
pub(super) fn check_outcome(bytes: &[u8]) {
    let Ok(outcome) = bounded(0, || Outcome::parse(bytes)) else { return };
    let mut written = Vec::new();
    outcome.encode(&mut written);
    assert_eq!(written, bytes, "the encoding is canonical");
    if let Outcome::Values(values) | Outcome::Results(values) = outcome {
        let consumed: usize = values.iter().map(|value| 4 + value.map_or(0, <[u8]>::len)).sum();
        assert_eq!(consumed + 1, bytes.len(), "every value is read");
    }
}
