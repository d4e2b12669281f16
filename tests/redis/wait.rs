//! Tests of WAIT and WAITAOF.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use electrode_replica::Durability;
use electrode_server::redis::Server;
use paxos_demo::lab::cluster::{Cluster, Spec};

use super::common::{self, Redis, start, wait_for, with_long_timeouts};
use super::{connect, spec};

/// Starts a group whose leader stays replica 0.
fn stable_cluster(durability: Durability) -> Cluster {
    start(with_long_timeouts(Spec { durability, ..spec() }))
}

/// Reads a reply, with the items of an array in brackets.
fn reply(client: &mut Redis) -> String {
    let line = client.reply();
    let Some(count) = line.strip_prefix('*') else { return line };
    let items: Vec<_> = (0..count.parse().unwrap()).map(|_| reply(client)).collect();
    format!("[{}]", items.join(" "))
}

/// Sends one command per line, and reads the first reply.
fn call(client: &mut Redis, lines: &str) -> String {
    client.send(format!("{lines}\n").as_bytes());
    reply(client)
}

/// Starts a command that blocks. The reply to the preceding command must arrive meanwhile.
fn block(client: &mut Redis, line: &str) {
    assert_eq!(call(client, &format!("ECHO before\n{line}")), "before");
}

fn await_reply(client: &mut Redis, line: &str, expected: &str) {
    wait_for(line, || (call(client, line) == expected).then_some(()));
}

/// The errors are those of Redis 8.8.
#[test]
fn arguments_transactions_and_scripts() {
    let cluster = stable_cluster(Durability::Process);
    let client = &mut connect(&cluster, 1);
    for (line, expected) in [
        ("WAIT 1", "-ERR wrong number of arguments for 'wait' command"),
        ("WAITAOF 1 0", "-ERR wrong number of arguments for 'waitaof' command"),
        ("WAIT x 0", "-ERR value is not an integer or out of range"),
        ("WAIT 0 x", "-ERR timeout is not an integer or out of range"),
        ("WAIT 0 -1", "-ERR timeout is negative"),
        ("WAIT 0 9223372036854775807", "-ERR timeout is out of range"),
        ("WAIT 2 9000000000000000000", ":2"),
        ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
        ("WAITAOF x 0 0", "-ERR value is not an integer or out of range"),
        ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
        ("WAITAOF 0 x 0", "-ERR value is out of range, must be positive"),
        ("MULTI", "+OK"),
        ("SET k v", "+QUEUED"),
        ("WAIT 3 0", "+QUEUED"),
        ("WAITAOF 1 3 0", "+QUEUED"),
        ("WAIT 0 -1", "+QUEUED"),
        ("EXEC", "[+OK :0 [:0 :0] -ERR timeout is negative]"),
        (r#"EVAL "return {redis.call('wait', 3, 0), redis.call('waitaof', 1, 3, 0)}" 0"#, "[:0 [:0 :0]]"),
        ("READONLY", "+OK"),
        ("WAITAOF 1 2 0", "[:1 :2]"),
    ] {
        assert_eq!(call(client, line), expected, "{line}");
    }
}

#[test]
fn waitaof_is_an_error_in_memory_mode() {
    let cluster = stable_cluster(Durability::Memory);
    for line in ["WAITAOF 1 0 0", "WAITAOF 0 1 0", r#"EVAL "return redis.pcall('waitaof', 1, 0, 0)" 0"#] {
        let error = call(&mut connect(&cluster, 0), line);
        assert!(error.starts_with("-ERR WAITAOF cannot be used with durability memory"), "{error}");
    }
}

#[test]
fn only_members_with_the_writes_count() {
    for (durability, command, [none, one, two]) in [
        (Durability::Memory, "WAIT", [":0", ":1", ":2"]),
        (Durability::Process, "WAITAOF 1", ["[:0 :0]", "[:1 :1]", "[:1 :2]"]),
        (Durability::Disk, "WAITAOF 1", ["[:0 :0]", "[:1 :1]", "[:1 :2]"]),
    ] {
        let mut cluster = stable_cluster(durability);
        let mut clients = [0, 1].map(|id| connect(&cluster, id));
        assert_eq!(call(&mut clients[0], &format!("{command} 2 0")), two);
        cluster.kill(2).unwrap();
        for client in &mut clients {
            assert_eq!(call(client, &format!("SET k v\n{command} 1 0\nGET k")), "+OK");
            assert_eq!([reply(client), reply(client)], [one, "v"]);
            await_reply(client, &format!("{command} 2 50"), one);
            block(client, &format!("{command} 2 0"));
        }
        cluster.restart(2).unwrap();
        assert_eq!(clients.each_mut().map(reply), [two; 2]);

        // The connection stays usable after a timeout without any response.
        common::pause(cluster.pid(0).unwrap());
        assert_eq!(call(&mut clients[1], &format!("{command} 1 10")), none);
        common::signal(cluster.pid(0).unwrap(), libc::SIGCONT);
        assert_eq!(call(&mut clients[1], "INCR n"), ":1");
    }
}

#[test]
fn wait_outlasts_the_leader_and_the_request_timeout() {
    let mut spec = Spec { durability: Durability::Process, ..spec() };
    spec.timeouts.request_timeout_ms = 700;
    let mut cluster = start(spec);
    let [mut client, mut other] = [1, 1].map(|id| connect(&cluster, id));
    // These connections stay open however long the election takes on a busy machine.
    assert_eq!([call(&mut client, "READONLY"), call(&mut other, "READONLY")], ["+OK"; 2]);
    await_reply(&mut client, "SET k v", "+OK");
    cluster.kill(2).unwrap();
    block(&mut client, "WAITAOF 1 2 0");
    cluster.kill(0).unwrap();
    // This takes one request timeout.
    assert_eq!(call(&mut other, "WAIT 0 0"), ":0");
    cluster.restart(2).unwrap();
    await_reply(&mut other, "SET k w", "+OK");
    cluster.restart(0).unwrap();
    assert_eq!(reply(&mut client), "[:1 :2]");
}

#[test]
fn disconnect_and_shutdown_end_a_wait() {
    let mut cluster = stable_cluster(Durability::Process);
    let [mut leaving, mut staying] = [1, 1].map(|id| connect(&cluster, id));
    block(&mut leaving, "WAIT 3 0\nSET late v");
    drop(leaving);
    wait_for("the disconnect", || {
        call(&mut staying, "INFO clients").contains("connected_clients:1\r").then_some(())
    });
    assert_eq!(call(&mut staying, "GET late"), "(nil)");
    block(&mut staying, "WAITAOF 1 3 0");
    cluster.stop_gracefully(1);
    assert_eq!(reply(&mut staying), "-UNBLOCKED this replica is shutting down");
}

/// Replaces the disks of replicas 1 and 2, and recovers the group from replica 0, which keeps its connections.
fn recover(cluster: &mut Cluster) {
    let config = cluster.config_path();
    let program = config.with_file_name("replace");
    let script = format!("#!/bin/sh\nexec '{}' \"$@\" --replace\n", common::program().display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    (1..3).for_each(|id| cluster.kill(id).unwrap());
    for id in 1..3 {
        std::fs::remove_dir_all(config.with_file_name(format!("replica-{id}"))).unwrap();
        cluster.use_program(id, program.clone());
        cluster.restart(id).unwrap();
    }
    wait_for("the recovery", || {
        let output = common::run(&["recover", "--config", config.to_str().unwrap()]);
        common::stdout(&output).contains("The group resumed").then_some(())
    });
}

#[test]
fn recovery_fails_one_wait_of_each_connection_with_unsynced_writes() {
    let mut spec = Spec { durability: Durability::Process, ..spec() };
    spec.timeouts.request_timeout_ms = common::TIMEOUT.as_millis() as u64;
    let mut cluster = start(spec);
    let over_udp = Server::start(TcpListener::bind("127.0.0.1:0").unwrap(), cluster.group(), 0).unwrap();
    let mut synced = connect(&cluster, 0);
    await_reply(&mut synced, "WATCH k", "+OK");
    assert_eq!(call(&mut synced, "SET k v\nWAITAOF 1 2 0"), "+OK");
    assert_eq!(reply(&mut synced), "[:1 :2]");

    // The scripts run concurrently, so that one connection commits for several.
    let scripts = [r#"EVAL "return redis.call('incr', KEYS[1])" 1 hot"#; 8];
    let large = format!("SET large {}", "v".repeat(5000));
    let others = ["INCR a\nINCR b", "MULTI\nINCR a\nEXEC", "INCRBYFLOAT f 1", "INCR a\nWAIT 2 0", &large];
    let mut writers = Vec::new();
    for address in [cluster.resp_address(0).unwrap(), over_udp.address()] {
        writers.extend(scripts.iter().chain(&others).map(|lines| (Redis::connect(address), *lines)));
    }
    let write = |writers: &mut [(Redis, &str)]| {
        writers.iter_mut().for_each(|(client, lines)| client.send(format!("{lines}\n").as_bytes()));
        for (client, lines) in writers {
            lines.lines().for_each(|line| assert!(!reply(client).starts_with('-'), "{line}"));
        }
    };
    write(&mut writers);
    let mut blocked = connect(&cluster, 0);
    assert_eq!(call(&mut blocked, "SET k v\nWAIT 3 0"), "+OK");

    recover(&mut cluster);
    assert!(reply(&mut blocked).starts_with("-WRITESLOST "));
    assert_eq!(call(&mut synced, "WAITAOF 1 2 0"), "[:1 :2]");
    // A write after the recovery must not hide the earlier ones.
    assert_eq!(call(&mut writers[0].0, "SET k w"), "+OK");
    for (client, lines) in &mut writers {
        let error = call(client, "WAITAOF 1 0 0");
        assert!(error.starts_with("-WRITESLOST "), "{lines}: {error}");
    }
    write(&mut writers);
    for (client, lines) in &mut writers {
        assert_eq!(call(client, "WAITAOF 1 2 0"), "[:1 :2]", "{lines}");
    }
}

const REDIS_PY: &str = "
import redis, sys
client = redis.Redis.from_url(sys.argv[1], socket_timeout=60)
print(client.set('k', 'v'), client.wait(2, 0), client.execute_command('WAITAOF', 1, 2, 0))
for transaction in False, True:
    print(client.pipeline(transaction).incr('n').wait(2, 0).execute_command('WAITAOF', 1, 2, 0).execute())
";

#[test]
fn redis_py_waits() {
    let python = || Command::new("/usr/bin/python3");
    if !python().args(["-c", "import redis"]).output().is_ok_and(|output| output.status.success()) {
        return electrode_testkit::skip("redis-py", "install Debian's python3-redis");
    }
    let cluster = stable_cluster(Durability::Process);
    let url = format!("redis://{}", cluster.resp_address(2).unwrap());
    let output = python().args(["-c", REDIS_PY, &url]).output().unwrap();
    let expected = "True 2 [1, 2]\n[1, 2, [1, 2]]\n[2, 0, [0, 0]]\n";
    assert_eq!(common::stdout(&output), expected, "{}", common::stderr(&output));
}
