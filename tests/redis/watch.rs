//! Tests of WATCH.

use super::{Redis, clients, cluster, common};

const CHANGED: &str = "*-1";

/// Increments an unwatched key in a transaction, and returns the first line of the reply to EXEC.
fn exec(client: &mut Redis) -> String {
    assert_eq!(client.call(&["MULTI"]), "+OK");
    assert_eq!(client.call(&["INCR", "done"]), "+QUEUED");
    let reply = client.call(&["EXEC"]);
    if reply == "*1" {
        client.reply();
    }
    reply
}

fn run(client: &mut Redis, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn changed_key_aborts_transaction() {
    let cluster = cluster();
    let [mut client, mut other, _] = clients(&cluster);
    for (before, change, is_change) in [
        ("SET k v", "SET k v", true),
        ("SET k v", "DEL k", true),
        ("SET k v", "APPEND k w", true),
        ("SET k v", "EXPIRE k 100", true),
        ("SET k v PX 100000", "PERSIST k", true),
        ("SET k v", "MSET a 1 k v", true),
        ("DEL k", "SET k v", true),
        ("SET k v", "SET other v", false),
        ("SET k v", "GET k", false),
        ("SET k v", "SET k w NX", false),
        ("SET k v", "INCR k", false),
        ("DEL k", "DEL k", false),
        ("DEL k", "EXPIRE k 100", false),
    ] {
        run(&mut other, before);
        assert_eq!(client.call(&["WATCH", "unused", "k"]), "+OK");
        run(&mut other, change);
        assert_eq!(exec(&mut client) == CHANGED, is_change, "{before}; {change}");
        assert_eq!(exec(&mut client), "*1", "EXEC clears the watches");
    }
    // A change counts even if it is reverted.
    for changes in [["DEL k", "SET k v"], ["SET k v", "DEL k"]] {
        run(&mut other, changes[1]);
        client.call(&["WATCH", "k"]);
        changes.iter().for_each(|change| drop(run(&mut other, change)));
        assert_eq!(exec(&mut client), CHANGED, "{changes:?}");
    }
    // The client's own writes count too.
    client.call(&["WATCH", "k"]);
    client.call(&["SET", "k", "v"]);
    assert_eq!(exec(&mut client), CHANGED);

    for clear in ["UNWATCH", "MULTI DISCARD", "RESET"] {
        client.call(&["WATCH", "k"]);
        other.call(&["SET", "k", "v"]);
        clear.split(' ').for_each(|word| drop(client.call(&[word])));
        assert_eq!(exec(&mut client), "*1", "{clear}");
    }
    let done = client.call(&["GET", "done"]);
    assert_eq!(done, "22", "aborted transactions have no effect");
}

#[test]
fn expiry_counts_as_change() {
    let cluster = cluster();
    let [mut client, mut other, _] = clients(&cluster);
    // On a busy machine, the key can expire before it is watched.
    common::wait_for("a key to watch", || {
        other.call(&["SET", "k", "v", "PX", "300"]);
        client.call(&["WATCH", "k"]);
        let exists = client.call(&["GET", "k"]) == "v";
        if !exists {
            client.call(&["UNWATCH"]);
        }
        exists.then_some(())
    });
    common::wait_for("the key to expire", || (other.call(&["GET", "k"]) == "(nil)").then_some(()));
    assert_eq!(exec(&mut client), CHANGED);
    client.call(&["WATCH", "k"]);
    assert_eq!(exec(&mut client), "*1", "the key expired before WATCH");
}

#[test]
fn watch_replies_match_redis() {
    let cluster = cluster();
    let [mut client, mut other, _] = clients(&cluster);
    assert_eq!(client.call(&["WATCH"]), "-ERR wrong number of arguments for 'watch' command");
    assert_eq!(client.call(&["WATCH", "k"]), "+OK");
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["WATCH", "k"]), "-ERR WATCH inside MULTI is not allowed");
    assert_eq!(client.call(&["GET", "k"]), "+QUEUED");
    assert_eq!(client.call(&["EXEC"]), "*1");
    assert_eq!(client.reply(), "(nil)");
    // Transactions without writes are aborted too.
    for command in ["PING", "GET k"] {
        client.call(&["WATCH", "k"]);
        other.call(&["SET", "k", "v"]);
        client.call(&["MULTI"]);
        run(&mut client, command);
        assert_eq!(client.call(&["EXEC"]), CHANGED, "{command}");
    }
    let keys: Vec<String> = (0..5000).map(|n| n.to_string()).collect();
    let many: Vec<&str> = std::iter::once("WATCH").chain(keys.iter().map(String::as_str)).collect();
    assert_eq!(client.call(&many), "-ERR a connection can watch at most 4096 keys");
    assert_eq!(client.call(&["UNWATCH"]), "+OK");
    assert_eq!(client.call(&many[..4097]), "+OK");
    assert_eq!(exec(&mut client), "*1");
}

/// WATCH overrides READONLY, because a stale read could predate the watch.
#[test]
fn reads_during_watch_are_linearizable() {
    let cluster = cluster();
    let [mut leader, _, mut client] = clients(&cluster);
    assert_eq!(client.call(&["READONLY"]), "+OK");
    for n in 0..100 {
        leader.call(&["SET", "k", &n.to_string()]);
        assert_eq!(client.call(&["WATCH", "k"]), "+OK");
        assert_eq!(client.call(&["GET", "k"]), n.to_string());
        assert_eq!(exec(&mut client), "*1");
    }
}

#[test]
fn exec_fails_after_a_failed_watch() {
    let cluster = common::start(common::with_long_timeouts(super::spec()));
    let [mut client, ..] = clients(&cluster);
    let long = "k".repeat((1 << 20) + 1);
    for keys in [vec!["k"; 5000], vec!["k"; 70_000], vec![&long[..]]] {
        let watch = [&["WATCH"], &keys[..]].concat();
        assert!(client.call(&watch).starts_with("-ERR"));
        assert_eq!(exec(&mut client), "-EXECABORT Transaction discarded because WATCH failed.");
        assert!(client.call(&watch).starts_with("-ERR"));
        assert_eq!(client.call(&["WATCH", "other"]), "+OK");
        assert_eq!(exec(&mut client), CHANGED);
    }
    assert_eq!(client.call(&["GET", "done"]), "(nil)");
    assert!(client.call(&["SET", "k", &long]).starts_with("-ERR"));
    assert_eq!(exec(&mut client), "*1", "EXEC clears a failed WATCH, and other errors do not abort");
    for clear in ["UNWATCH", "MULTI DISCARD", "RESET"] {
        assert!(client.call(&["WATCH"; 5000]).starts_with("-ERR"));
        clear.split(' ').for_each(|word| drop(client.call(&[word])));
        assert_eq!(exec(&mut client), "*1", "{clear}");
    }
}
