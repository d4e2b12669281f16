//! Tests of the state size limit: a full cluster rejects writes that would grow the state, and keeps serving other requests.

use std::net::UdpSocket;
use std::time::Instant;

use electrode_replica::internal::core::Status;
use electrode_replica::internal::wire::message::{Packet, ReplyStatus};
use electrode_store::Command;
use electrode_store::client::open_socket;
use electrode_store::session::{Group, Session};

use crate::harness::*;

const STATE_BYTES_MAX: u64 = 8 << 20;
const OOM_ERROR: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn converged_statuses(cluster: &Cluster) -> Vec<Status> {
    await_applied(cluster).into_iter().map(|status| status.replica).collect()
}

/// Resends a datagram to a member until it replies.
fn send_until_reply(socket: &UdpSocket, group: &Group, member: usize, datagram: &[u8]) -> ReplyStatus {
    socket.set_read_timeout(Some(group.retry())).unwrap();
    let mut buffer = [0; 2048];
    wait_for("a response", || {
        socket.send_to(datagram, group.members()[member]).unwrap();
        let length = socket.recv(&mut buffer).ok()?;
        match group.parse(&buffer[..length]) {
            Some(Packet::Reply(reply)) => Some(reply.status),
            _ => None,
        }
    })
}

#[test]
fn full_cluster_rejects_growing_writes() {
    let mut cluster = start(Spec { resp_port: Some(free_ports(3)), ..loopback(3) });

    // One follower gets a lower limit, which it reports to the leader after the next write.
    let path = cluster.config_path();
    let config_text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("state_bytes_max = {STATE_BYTES_MAX}\n{config_text}")).unwrap();
    restart(&mut cluster, 2);
    let mut redis = connect_redis(&cluster, 1);
    let leader = wait_for("the leader to learn the limit", || {
        assert_eq!(redis.call(&["SET", "probe", "x"]), "+OK");
        let statuses = cluster.statuses(TIMEOUT).unwrap();
        statuses.iter().flatten().position(|status| {
            let Status { id, leader, state_bytes_max, .. } = status.replica;
            id == leader && state_bytes_max == Some(STATE_BYTES_MAX)
        })
    });

    // Build one write manually, so that it can be retransmitted later.
    let ticket = serde_json::from_value(serde_json::json!({"session": 7, "number": 1})).unwrap();
    let (group, mut session) = (cluster.group(), Session::of_ticket(ticket));
    let socket = open_socket(&group).unwrap();
    let command = Command::IncrBy { key: b"counter", delta: 1 }.encoded().unwrap();
    session.begin(&group, &command, Instant::now());
    let saved_request = session.packets().next().unwrap().to_vec();
    assert_eq!(send_until_reply(&socket, &group, leader, &saved_request), ReplyStatus::Ok);

    // Fill the store with long values, and the remainder with short ones.
    let fill = |redis: &mut Redis, name: &str, bytes: usize| {
        let value = "v".repeat(bytes);
        let full = (0..2 * STATE_BYTES_MAX as usize / bytes).find(|key| {
            match &redis.call(&["SET", &format!("{name}{key}"), &value])[..] {
                "+OK" => false,
                refusal => {
                    assert_eq!(refusal, OOM_ERROR);
                    true
                }
            }
        });
        full.expect("the store fills up")
    };
    let long_values = fill(&mut redis, "long", 200_000);
    assert!((30..=41).contains(&long_values), "{long_values}");
    fill(&mut redis, "short", 300);
    let full = converged_statuses(&cluster);
    assert!(full.iter().all(|status| status.digest == full[0].digest), "{full:?}");
    assert!(
        full[leader].refused_writes >= 2 && full[leader].state_bytes > STATE_BYTES_MAX / 10 * 9,
        "{:?}",
        full[leader]
    );

    // A retransmitted write gets its cached result and is not applied again.
    assert_eq!(send_until_reply(&socket, &group, leader, &saved_request), ReplyStatus::Ok);
    assert_eq!(redis.call(&["GET", "counter"]), "1");
    let error = cluster.client().unwrap().put(b"another", &[0; 2000]).unwrap_err().to_string();
    assert!(error.contains("raise state_bytes_max"), "{error}");
    let info = redis.call(&["INFO"]);
    assert!(info.contains("used_memory:8") && info.contains("maxmemory:"), "{info}");

    // Deletions are admitted, even in a pipeline with rejected writes.
    let value = [b'v'; 300];
    let pipeline = [&[&b"SET"[..], b"early", &value][..], &[b"DEL", b"long0"], &[b"SET", b"late", &value]];
    redis.send(&pipeline.map(request).concat());
    assert_eq!(pipeline.map(|_| redis.reply()), [OOM_ERROR, ":1", "+OK"]);
    assert_eq!(redis.call(&["DEL", "long1"]), ":1");
    assert_eq!(redis.call(&["SET", "long0", &"w".repeat(200_000)]), "+OK");
    let after = converged_statuses(&cluster);
    assert!(after.iter().all(|status| status.digest == after[0].digest), "{after:?}");
}
