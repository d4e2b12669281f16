//! Processes that have a member's directory and key, but to which no name of the group leads (M11, M12).

use std::process::Command;

use super::pods::{Pod, Testbed};
use crate::harness::*;

const SILENT_MEMBER: &str = "replica 2 does not respond";

/// Starts a snapshot of member 2's volume on a test host, whose DNS has only that name. Sends it a write, and returns
/// the connection, which waits for the reply.
fn run_copy<'a>(testbed: &'a Testbed, original: &Pod<'_>) -> (Pod<'a>, Redis) {
    // The group is idle, and `cp` fails if a file is replaced meanwhile.
    wait_until("a copy", || {
        _ = std::fs::remove_dir_all(testbed.path("copy"));
        original.await_ready();
        Command::new("cp")
            .arg("-a")
            .args(["electrode-2", "copy"].map(|name| testbed.path(name)))
            .status()
            .unwrap()
            .success()
    });
    testbed.set_own_dns_records("copy", &[(2, 5)]);
    let copy = testbed.start_with_volume(2, 5, "copy");
    copy.await_log("does not respond");
    let mut redis = copy.redis();
    redis.send(b"SET test data\r\n");
    (copy, redis)
}

#[test]
fn copy_takes_no_seat_in_a_partition_or_a_restart() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let [first, second, third] = testbed.bootstrap();
    first.exec("transfer-leader 0");
    let (copy, _pending_write) = run_copy(&testbed, &third);

    // Member 1 and the copy would be a quorum.
    let set_partition = |action| {
        for (a, b) in [(1, 0), (1, 2), (5, 0), (5, 2)] {
            testbed.blackhole(action, a, b);
            testbed.blackhole(action, b, a);
        }
    };
    set_partition("add");
    first.await_log("replica 1 does not respond");
    second.await_not_ready("no contact with the leader");
    assert_eq!(first.redis().call(&["INCR", "votes"]), ":1");
    set_partition("del");
    second.assert_serves();

    let warnings = |pod: &Pod<'_>| pod.log().matches(SILENT_MEMBER).count();
    first.exec("transfer-leader 0");
    let before = warnings(&first);
    third.terminate();
    wait_until("the seat to stay empty", || warnings(&first) > before);
    let third = testbed.start(2, 2);
    third.assert_serves();
    assert_eq!(third.redis().call(&["INCR", "votes"]), ":2");
    assert_eq!(third.redis().call(&["GET", "test"]), "(nil)");
    let status = copy.try_exec("client status").unwrap_or_else(|error| error);
    assert!(
        !status.contains(&testbed.fabric.host(0).addr().to_string()),
        "a command reaches production: {status}"
    );
    assert!(!copy.passes_probe("readiness"));
}

#[test]
fn replaced_host_does_not_take_its_seat_back() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let [first, second, old] = testbed.bootstrap();
    first.exec("transfer-leader 0");
    testbed.fabric.set_host_link(2, false).unwrap();
    testbed.set_dns_records(&[(0, 0), (1, 1), (2, 3)]);
    let replacement = testbed.start_with_volume(2, 3, "replacement");
    replacement.assert_serves();
    testbed.fabric.set_host_link(2, true).unwrap();

    first.exec("transfer-leader 0");
    let before = first.log().matches(SILENT_MEMBER).count();
    replacement.terminate();
    wait_until("the seat to stay empty", || first.log().matches(SILENT_MEMBER).count() > before);
    let replacement = testbed.start_with_volume(2, 3, "replacement");
    replacement.assert_serves();
    second.terminate();
    assert_eq!(replacement.redis().call(&["INCR", "votes"]), ":1");
    assert!(!old.passes_probe("readiness"));
}
