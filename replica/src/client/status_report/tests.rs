use std::net::UdpSocket;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::client::session::Group;
use crate::client::status_client::StatusClient;
use crate::core::status::PendingRecovery;
use crate::node::safe_to_stop::{NotSafe, StopCheck};
use crate::wire::message::Packet;

/// Returns the replies of a follower and of the leader, which were captured from a running group of release 0.2.0.
fn recorded() -> std::str::Lines<'static> {
    include_str!("replies.txt").lines()
}

/// Returns a reply of a leader that has every optional field.
fn complete() -> Value {
    let mut reply: Value = serde_json::from_str(recorded().last().unwrap()).unwrap();
    let fields = json!({
        "acks": "early", "unsynced_ms": 5, "log_syncs": 6, "volume": "it is read-only", "unacked": { "2": 7 },
        "removed": 8, "reached": 3, "unreached": 4, "unwritable": true, "recovery": "needed", "recovered_op": 9,
        "auto_recovered_s": 10, "conflicts": [1], "unreached_voters": [2], "not_upgraded": [0],
    });
    reply.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    reply["node"]["verdicts"] = json!({ "pass_message": 11 });
    reply
}

fn parse(reply: &Value) -> serde_json::Result<StatusReport> {
    StatusReport::parse(reply.to_string().as_bytes())
}

fn json_of(datagram: &[u8]) -> &[u8] {
    let Ok(Packet::StatusReply { nonce: 9, json }) = Packet::parse(datagram) else { panic!("{datagram:?}") };
    json
}

/// Asserts that the views equal what a program reads with the released types alone.
fn assert_views(json: &[u8]) -> StatusReport {
    let (report, text) = (StatusReport::parse(json).unwrap(), String::from_utf8_lossy(json));
    assert_eq!(report.status, serde_json::from_slice(json).unwrap(), "{text}");
    assert_eq!(report.group, serde_json::from_slice(json).unwrap(), "{text}");
    assert_eq!(report.ack_status(), serde_json::from_slice(json).ok(), "{text}");
    report
}

#[test]
fn reads_the_replies_of_the_last_release() {
    assert_eq!(recorded().count(), 2);
    for json in recorded() {
        let (report, fields) = (assert_views(json.as_bytes()), serde_json::from_str::<Value>(json).unwrap());
        assert_eq!(report.reached.map(u64::from), fields["reached"].as_u64(), "{json}");
        assert_eq!((report.removed, report.unreached, report.unwritable), (0, 0, false), "{json}");
        let written = report.into_reply(9, usize::MAX).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(json_of(&written)).unwrap(), fields);
    }
}

#[test]
fn every_field_keeps_its_name() {
    let report = assert_views(complete().to_string().as_bytes());
    assert_eq!((report.removed, report.reached, report.unreached, report.unwritable), (8, Some(3), 4, true));
    let written = report.into_reply(9, usize::MAX).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(json_of(&written)).unwrap(), complete());
}

#[test]
fn empty_progress_differs_from_none() {
    let mut report = parse(&complete()).unwrap();
    for (unacked, reached) in [(None, None), (Some(BTreeMap::new()), Some(0))] {
        (report.unacked, report.reached) = (unacked, reached);
        assert_eq!(assert_views(json_of(&report.clone().into_reply(9, usize::MAX).unwrap())), report);
    }
}

#[test]
fn short_replies_shed_fields_in_order() {
    let whole = parse(&complete()).unwrap();
    let mut stages = Vec::new();
    for bytes_max in (0..=whole.clone().into_reply(9, usize::MAX).unwrap().len()).rev() {
        let Some(reply) = whole.clone().into_reply(9, bytes_max) else { continue };
        assert!(reply.len() <= bytes_max);
        let report = assert_views(json_of(&reply));
        let essentials = |report: &StatusReport| {
            (
                report.status.replica.clone(),
                report.progress(),
                report.removed,
                report.reached,
                report.unreached,
                report.unwritable,
            )
        };
        assert_eq!(essentials(&report), essentials(&whole));
        assert_eq!(report.ack_status().is_some(), report.volume.is_some());
        let counters =
            [&report.status.node.endpoint, &report.status.node.verdicts].map(|counters| !counters.is_empty());
        assert!(counters[1] || !counters[0], "the verdicts outlast the endpoint's counters");
        stages.push((report.group == whole.group, report.ack_status().is_some()));
        if stages.len() == 2 {
            assert!(
                stages[1].0 && report.status.node.endpoint != whole.status.node.endpoint,
                "counters go first"
            );
        }
    }
    stages.dedup();
    assert_eq!(stages, [(true, true), (false, true), (false, false)]);
}

#[test]
fn truncated_or_invalid_replies_are_errors() {
    let text = complete().to_string();
    assert!((0..text.len()).all(|length| StatusReport::parse(&text.as_bytes()[..length]).is_err()));
    for field in complete().as_object().unwrap().keys() {
        let mut reply = complete();
        reply[field] = json!(-1.5);
        assert!(parse(&reply).is_err(), "{field}");
    }
}

#[test]
fn additions_of_later_releases_are_ignored() {
    let (mut reply, mut expected) = (complete(), parse(&complete()).unwrap());
    assert_eq!(expected.group.recovery, Some(PendingRecovery::Needed));
    for field in ["acks", "recovery", "added_later"] {
        reply[field] = json!("added_later");
    }
    (expected.acks, expected.group.recovery) = (None, None);
    assert_eq!(parse(&reply).unwrap(), expected);
}

/// Checks whether replica 0 may stop, in a group of three in which replica 2 adds `fields` to its replies.
fn check_stop(fields: &Value) -> std::io::Result<Option<NotSafe>> {
    let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let addresses: Vec<_> = sockets.iter().map(|socket| socket.local_addr().unwrap()).collect();
    let group = Group::new(&crate::Group::new(7, addresses.clone()));
    let serve = |id: usize| {
        let mut reply = json!({
            "id": id, "view": 0, "last_normal_view": 0, "role": if id == 0 { "leader" } else { "follower" }, "leader": 0,
            "last_op": 9, "commit": 9, "applied": 9, "digest": "00000000000000000000000000000000", "log_first_op": 1,
            "log_bytes": 0, "keys": 0, "client_sessions": 0, "counters": {}, "node": { "is_short": true }, "unacked": {},
        });
        if id == 2 {
            reply.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        }
        let (mut buffer, mut datagram) = ([0; 2048], Vec::new());
        // An empty datagram ends the loop.
        while let (length @ 1.., from) = sockets[id].recv_from(&mut buffer).unwrap() {
            let Some(Packet::StatusRequest { nonce, .. }) = group.parse(&buffer[..length]) else { continue };
            let mut payload = Vec::new();
            message::encode_status_reply(nonce, reply.to_string().as_bytes(), &mut payload);
            group.encode_payload(&payload, &mut datagram);
            sockets[id].send_to(&datagram, from).unwrap();
        }
    };
    std::thread::scope(|scope| {
        (0..3).for_each(|id| drop(scope.spawn(move || serve(id))));
        let client = StatusClient::open(group.clone()).unwrap();
        let round = StopCheck::default().wait(&client, Some(0), Duration::ZERO);
        addresses.iter().for_each(|address| drop(sockets[0].send_to(&[], address)));
        round.map(|(_, reason)| reason)
    })
}

#[test]
fn an_invalid_reply_never_makes_a_stop_safe() {
    assert_eq!(check_stop(&json!({})).unwrap(), None);
    assert_eq!(check_stop(&json!({ "unwritable": true })).unwrap(), Some(NotSafe::Unwritable(2)));
    for fields in [json!({ "unwritable": "yes" }), json!({ "unwritable": true, "reached": -1 })] {
        assert_eq!(check_stop(&fields).unwrap_err().kind(), std::io::ErrorKind::InvalidData, "{fields}");
    }
}
