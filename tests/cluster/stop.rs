//! `paxos-demo stop`: the safe-to-stop check and PID verification.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use electrode::fabric::{Fabric, FabricConfig};
use electrode::internal::wire::Origin;
use electrode::types::{ReplicaSet, View};
use electrode_replica::internal::wire::message;
use electrode_replica::internal::wire::message::Packet;
use electrode_store::session::Group;
use zerocopy::IntoBytes;

use crate::harness::*;

/// Returns the exit code and the combined stdout and stderr.
fn stop(config: &Path, id: usize, flags: &[&str]) -> (Option<i32>, String) {
    let output = cli(&format!("stop --id {id} --config")).arg(config).args(flags).output().unwrap();
    (output.status.code(), all_output(&output))
}

/// Impersonates replica 0 while `command` runs, reporting `pid` in status replies. Asserts that the command
/// fails, and returns its output.
fn with_fake_replica(
    socket: UdpSocket,
    config: &Path,
    pid: u32,
    command: impl FnOnce() -> (Option<i32>, String) + Send,
) -> String {
    let config = electrode_replica::Group::load_partial(config).unwrap();
    let origin =
        Origin { group: config.group, config_hash: config.wire_hash(), sender: None, incarnation: 0 };
    let group = Group::new(&config);
    socket.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
    let (code, text) = std::thread::scope(|scope| {
        let command = scope.spawn(command);
        let mut buffer = [0; 2048];
        while !command.is_finished() {
            let (length, from) = match socket.recv_from(&mut buffer) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => continue,
                other => other.unwrap(),
            };
            let Some(Packet::StatusRequest { nonce, .. }) = group.parse(&buffer[..length]) else { continue };
            let json = serde_json::json!({
                "id": 0, "view": 0, "last_normal_view": 0, "role": "leader", "leader": 0, "last_op": 1, "commit": 1,
                "applied": 1, "digest": "00000000000000000000000000000000", "log_first_op": 1, "log_bytes": 0, "keys": 0,
                "client_sessions": 0, "counters": {}, "node": {"pid": pid},
            });
            let mut payload = Vec::new();
            message::encode_status_reply(nonce, json.to_string().as_bytes(), &mut payload);
            let header = origin.message(View(0), ReplicaSet::EMPTY, payload.len() as u16);
            socket.send_to(&[header.as_bytes(), &payload].concat(), from).unwrap();
        }
        command.join().unwrap()
    });
    assert_eq!(code, Some(1), "{text}");
    text
}

/// `--wait safe` succeeds, whereas a plain `status` fails because of the unreachable replica.
#[test]
#[ignore = "release tier"]
fn one_of_five_is_safe_to_stop_while_another_is_down() {
    let mut cluster = start(loopback(5));
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    cluster.kill(4).unwrap();
    let status = |flags: &[&str]| {
        let mut command = Command::new(program());
        command.args(["client", "status"]).args(flags).arg("--config").arg(cluster.config_path());
        command.output().unwrap().status.code()
    };
    assert_eq!((status(&[]), status(&["--wait", "safe"])), (Some(1), Some(0)));
}

#[test]
fn stop_that_loses_data_needs_force() {
    let mut cluster = start(loopback(3));
    let config = cluster.config_path();
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    let (code, text) = stop(&config, 0, &[]);
    assert_eq!((code, text.as_str()), (Some(0), "Replica 0 has stopped.\n"));
    assert!(cluster.has_ended(0));
    assert_eq!(cluster.client().unwrap().get(b"k").unwrap().as_deref(), Some(&b"v"[..]));

    let (code, text) = stop(&config, 1, &[]);
    assert_eq!(code, Some(1), "{text}");
    assert!(
        text.contains("would lose data, because replica 0 does not respond") && text.contains("--force"),
        "{text}"
    );
    assert!(!cluster.has_ended(1));
    let (code, text) = stop(&config, 1, &["--force"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        cluster.has_ended(1) && text.contains("The group is unavailable until replica 1 is back"),
        "{text}"
    );

    let (code, text) = stop(&config, 1, &[]);
    assert!(code == Some(1) && text.contains("replica 1 does not respond at 127.0.0.1:"), "{text}");
    let (code, text) = stop(&config, 3, &[]);
    assert!(code == Some(1) && text.contains("lists replicas 0 to 2"), "{text}");
}

/// `stop` reports an unresponsive replica at once. A pending SIGTERM takes effect when the process continues.
#[test]
fn hung_replica_is_reported() {
    let mut cluster = start(loopback(3));
    let (config, pid) = (cluster.config_path(), cluster.pid(0).unwrap());
    signal(pid, libc::SIGSTOP);
    for flags in [&[][..], &["--force"]] {
        let (code, text) = stop(&config, 0, flags);
        assert!(
            code == Some(1)
                && text.contains("replica 0 does not respond")
                && text.contains("it is down, hangs"),
            "{text}"
        );
    }
    signal(pid, libc::SIGTERM);
    signal(pid, libc::SIGCONT);
    wait_until("the replica to exit", || cluster.has_ended(0));
}

/// SIGURG cancels a shutdown that is delayed because another replica is down. This is needed when two
/// replicas are stopped at the same time.
#[test]
fn delayed_shutdown_can_be_cancelled() {
    let mut cluster = start(loopback(3));
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    cluster.kill(0).unwrap();
    let pid = cluster.pid(1).unwrap();
    signal(pid, libc::SIGTERM);
    wait_for_log(&cluster, 1, "delaying shutdown because replica 0 does not respond");
    signal(pid, libc::SIGURG);
    wait_for_log(&cluster, 1, "not stopping");
    restart(&mut cluster, 0);
    assert_eq!(cluster.client().unwrap().get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
    assert_eq!(stop(&cluster.config_path(), 1, &[]).0, Some(0));
}

#[test]
#[ignore = "release tier"]
fn only_one_of_two_concurrent_stops_succeeds() {
    let mut cluster = start(loopback(3));
    let config = cluster.config_path();
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    for _ in 0..by_tier(1, 3) {
        let results = std::thread::scope(|scope| {
            let config = &config;
            [1, 2].map(|id| scope.spawn(move || stop(config, id, &[]))).map(|thread| thread.join().unwrap())
        });
        let stopped = results.iter().filter(|(code, _)| *code == Some(0)).count();
        assert_eq!(stopped, 1, "{results:?}");
        assert_eq!(cluster.client().unwrap().get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
        let gone = if results[0].0 == Some(0) { 1 } else { 2 };
        assert!(cluster.has_ended(gone));
        restart(&mut cluster, gone);
    }
}

#[test]
fn disk_mode_allows_any_stop() {
    let mut cluster = start(Spec { durability: Durability::Disk, ..loopback(3) });
    write_keys(&mut cluster.client().unwrap(), 1);
    await_applied(&cluster);
    for (id, unavailable) in [(2, false), (1, true), (0, true)] {
        let (code, text) = stop(&cluster.config_path(), id, &[]);
        assert_eq!((code, text.contains("The group is unavailable")), (Some(0), unavailable), "{text}");
        assert!(cluster.has_ended(id));
        // A stop that costs the quorum is graceful too.
        let mut files = std::fs::read_dir(cluster.config_path().with_file_name(format!("replica-{id}")))
            .unwrap()
            .map(|file| file.unwrap().file_name());
        assert!(files.any(|name| name.to_string_lossy().starts_with("snapshot-")), "replica {id}");
    }
}

/// A replica's reported PID may belong to an unrelated local process, if the replica runs on another host or the PID was reused.
#[test]
fn unrelated_process_is_not_signalled() {
    let temp = tempfile::tempdir().unwrap();
    let config = temp.path().join("cluster.toml");
    let socket = || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        unprotected(Durability::Memory, vec![socket.local_addr().unwrap()]).save(&config).unwrap();
        socket
    };
    let mut bystander = KillOnDrop(Command::new("sleep").arg("600").spawn().unwrap());
    let text = with_fake_replica(socket(), &config, bystander.0.id(), || stop(&config, 0, &["--force"]));
    assert!(text.contains("does not run here") && text.contains("on the replica's host"), "{text}");
    let text = with_fake_replica(socket(), &config, u32::MAX, || stop(&config, 0, &["--force"]));
    assert!(text.contains("does not run here"), "{text}");
    // The test process owns the socket, but is not a replica.
    let text = with_fake_replica(socket(), &config, std::process::id(), || stop(&config, 0, &["--force"]));
    assert!(text.contains("not `paxos-demo replica`"), "{text}");
    assert!(!bystander.has_exited());
}

#[test]
fn replica_in_another_namespace_is_not_signalled() {
    require_root!();
    let mut cluster = start(Spec { loopback: false, ..loopback(3) });
    let config = cluster.config_path();
    let fabric = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }).unwrap();
    let host = fabric.host(0).netns();
    let socket = host.run(|| UdpSocket::bind(cluster.config().replicas[0])).unwrap().unwrap();
    let pid = cluster.pid(0).unwrap();
    let other_netns = fabric.host(1).netns().path();
    let text = with_fake_replica(socket, &config, pid, || {
        stop(&config, 0, &["--force", "--netns", other_netns.to_str().unwrap()])
    });
    assert!(text.contains("does not run here") && alive(pid), "{text}");

    let client_netns = cluster.client_netns().unwrap();
    let (code, text) = stop(&config, 0, &["--netns", client_netns.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{text}");
    assert!(cluster.has_ended(0));
}

/// If the stopping replica executed the request, a retry at another replica would apply it twice.
#[test]
fn unanswered_redis_request_is_not_executed_on_shutdown() {
    let mut cluster = start(Spec { resp_port: Some(free_ports(3)), ..loopback(3) });
    let mut client = cluster.client().unwrap();
    for id in [1, 0, 2, 1] {
        let address = cluster.resp_address(id).expect("the spec has a Redis port");
        let keys: Vec<String> =
            (0..8).map(|number| format!("{}-{number}", cluster.pid(id).unwrap())).collect();
        let count = |key: &String| {
            let (mut stream, mut line, mut answered) =
                (BufReader::new(TcpStream::connect(address).unwrap()), String::new(), 0);
            let incr = request(&[b"INCR", key.as_bytes()]);
            while stream.get_mut().write_all(&incr).is_ok()
                && stream.read_line(&mut line).is_ok_and(|bytes| bytes > 0)
            {
                answered += 1;
                assert_eq!(std::mem::take(&mut line), format!(":{answered}\r\n"));
            }
            answered
        };
        let answered = std::thread::scope(|scope| {
            let clients: Vec<_> = keys.iter().map(|key| scope.spawn(|| count(key))).collect();
            keys.iter().for_each(|key| drop(wait_for("a count", || client.get(key.as_bytes()).unwrap())));
            cluster.stop_gracefully(id);
            clients.into_iter().map(|client| client.join().unwrap()).collect::<Vec<u64>>()
        });
        for (key, answered) in keys.iter().zip(answered) {
            assert_eq!(
                client.get(key.as_bytes()).unwrap(),
                Some(answered.to_string().into_bytes()),
                "replica {id}"
            );
        }
        restart(&mut cluster, id);
    }
}
