//! Rolling updates and administration while DNS is outdated or silent, or a path is broken.

use super::pods::{Pod, Testbed};
use crate::harness::*;

#[test]
fn rolling_update_waits_for_dns_and_keeps_the_quorum() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    let mut records = [(0, 0), (1, 1), (2, 2)];
    let publish = |id: usize, records: &[_]| testbed.set_own_dns_records(&format!("electrode-{id}"), records);
    (0..3).for_each(|id| publish(id, &records));
    let mut pods = testbed.bootstrap().map(Some);
    for id in [2, 1, 0] {
        let [early, late] = [1, 2].map(|offset| (id + offset) % 3);
        wait_until("permission to stop", || pods[id].as_ref().unwrap().safe_to_stop().contains(" 200 "));
        pods[id].take().unwrap().terminate();
        records[id].1 += 3;
        [id, early].into_iter().for_each(|id| publish(id, &records));
        pods[id] = Some(testbed.start(id, id + 3));
        let pod = |id: usize| pods[id].as_ref().unwrap();
        pod(id).await_not_ready(&format!("no contact with replica {late}"));
        assert!(!pod(early).safe_to_stop().contains(" 200 "), "the other two do not reach each other");
        assert_eq!(pod(early).redis().call(&["GET", "key"]), "value");
        publish(late, &records);
        [id, early, late].into_iter().for_each(|id| pod(id).assert_serves());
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
    testbed.blackhole("add", 1, 2);
    pods[1].await_not_ready("no contact with replica 2");
    pods[2].await_not_ready("no contact with replica 1");
    wait_until("the reason against stopping the leader", || {
        pods[0].safe_to_stop().contains("replica 1 has no contact with replica 2")
    });
    pods[0].assert_serves();
    testbed.blackhole("del", 1, 2);
    pods.iter().for_each(Pod::await_ready);
}
