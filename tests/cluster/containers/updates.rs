//! Rolling updates and administration while DNS is outdated or silent, or a path is broken.

use super::manifest;
use super::pods::{Pod, Testbed};
use crate::harness::*;

#[test]
fn rolling_update_needs_no_current_dns_record_of_a_peer() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let mut pods = testbed.bootstrap().map(Some);
    for id in [2, 1, 0] {
        pods[id].take().unwrap().terminate();
        // Each pod learns its own new address from DNS, and never that of another.
        testbed.set_cached_dns_records(
            id,
            &[0, 1, 2].map(|other| (other, if other == id { id + 3 } else { other })),
        );
        pods[id].insert(testbed.start(id, id + 3)).await_ready();
        // Both others must be able to go on with the new pod alone.
        for pod in pods.iter().flatten() {
            pod.assert_serves();
            wait_until("permission to stop", || {
                pod.get(("/safe-to-stop", manifest::port("metrics"))).contains(" 200 ")
            });
        }
    }
    let [first, second, third] = pods.map(Option::unwrap);
    assert!(first.exec("client status").contains(&testbed.fabric.host(5).addr().to_string()));
    assert!(first.exec("member save").contains("up to date"), "host names stay");
    first.exec("transfer-leader 1");
    drop(second);
    assert_eq!(third.redis().call(&["INCR", "votes"]), ":1");
}

#[test]
fn restart_and_commands_do_not_wait_for_a_silent_name_server() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let [_first, _second, third] = testbed.bootstrap();
    // A lookup takes longer than the test waits.
    let _name_server = testbed.silence_dns();
    third.terminate();
    let mut third = testbed.start(2, 2);
    third.assert_serves();
    assert_eq!(third.exec("client status").matches("in view").count(), 3);

    testbed.fabric.set_host_link(2, false).unwrap();
    third.await_not_ready("no contact with the leader");
    third.exec("reload");
    // The container ends with its first process, so the command gets no exit status.
    let _ = third.try_exec("stop --id 2");
    wait_until("the pod to exit", || third.has_exited());
}

#[test]
fn voters_without_a_path_between_them_are_not_ready() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let pods = testbed.bootstrap();
    pods[0].exec("transfer-leader 0");
    let route = |action| {
        let other = testbed.fabric.host(2).addr().to_string();
        succeed(testbed.fabric.host(1).netns().command("ip").args(["route", action, "blackhole", &other]));
    };
    route("add");
    pods[1].await_not_ready("no contact with replica 2");
    pods[2].await_not_ready("no contact with replica 1");
    wait_until("the reason against stopping the leader", || {
        pods[0]
            .get(("/safe-to-stop", manifest::port("metrics")))
            .contains("replica 1 has no contact with replica 2")
    });
    pods[0].assert_serves();
    route("del");
    pods.iter().for_each(Pod::await_ready);
}
