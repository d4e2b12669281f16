//! Jumbo frames, and the fallback when a member or switch does not support them.

use super::*;

/// A value size that fits in one op with jumbo frames, but needs six ops with standard frames.
const VALUE_BYTES: usize = 7000;
const WRITES: u64 = 50;

fn jumbo_cluster(backend: BackendChoice, change: impl FnOnce(&mut Spec)) -> Cluster {
    let mut spec = Spec { mtu: 9000, log_slots: 1024, ..virtual_hosts(MEMBERS, backend) };
    change(&mut spec);
    start(spec)
}

/// Writes and reads back long values. Returns the ops per write and the number of kernel acks.
fn write_long(cluster: &Cluster, round: u8) -> (u64, u64) {
    let (mut client, before) = (cluster.client().unwrap(), statuses(cluster));
    let value =
        |key: u64| (0..VALUE_BYTES).map(|at| (at as u64 * (key + 1)) as u8 ^ round).collect::<Vec<_>>();
    (0..WRITES).for_each(|key| client.put(format!("long {key}").as_bytes(), &value(key)).unwrap());
    for key in 0..WRITES {
        assert_eq!(client.get(format!("long {key}").as_bytes()).unwrap(), Some(value(key)), "{key}");
    }
    let after = await_applied(cluster);
    assert!(after.iter().all(|status| status.replica.digest == after[0].replica.digest));
    let [acks_before, acks] = [&before, &after].map(|all| total(all, "tx_ack"));
    ((after[0].replica.applied.0 - before[0].replica.applied.0) / WRITES, acks.saturating_sub(acks_before))
}

fn await_jumbo_frames(cluster: &Cluster, backend: BackendChoice) {
    wait_until("one op per value, acknowledged by both kernels", || {
        let (ops, acks) = write_long(cluster, 1);
        ops == 1 && (backend == BackendChoice::Udp || acks >= 2 * WRITES)
    });
}

fn jumbo_frames_need_all_members(backend: BackendChoice) {
    let mut cluster = jumbo_cluster(backend, |spec| {
        (spec.authenticated, spec.durability) = (true, Durability::Disk);
    });
    wait_until("one op per value", || write_long(&cluster, 1).0 == 1);
    let initial_leader = leader(&cluster);
    wait_for_log(&cluster, initial_leader, "Prepares use jumbo frames, with up to 8848 bytes");

    // One member restarts with standard frames. It must still fetch the jumbo batches that it missed.
    let (standard_mtu_member, path) = ((initial_leader + 1) % MEMBERS, cluster.config_path());
    let text = std::fs::read_to_string(&path).unwrap();
    cluster.kill(standard_mtu_member).unwrap();
    cluster.client().unwrap().put(b"missed", &[7; VALUE_BYTES]).unwrap();
    std::fs::write(&path, text.replace("mtu = 9000\n", "")).unwrap();
    restart(&mut cluster, standard_mtu_member);
    assert!(write_long(&cluster, 2).0 >= 6);
    wait_for_log(&cluster, initial_leader, "Prepares use standard frames until every member");

    std::fs::write(&path, text).unwrap();
    for id in [standard_mtu_member, initial_leader] {
        under_load(cluster.client().unwrap(), || restart(&mut cluster, id));
    }
    wait_until("one op per value", || write_long(&cluster, 3).0 == 1);
    assert_eq!(cluster.client().unwrap().get(b"missed").unwrap(), Some(vec![7; VALUE_BYTES]));
}

over_both_backends!(jumbo_frames_need_all_members);

fn switch_without_jumbo_frames_is_detected(backend: BackendChoice) {
    let cluster = jumbo_cluster(backend, |_| {});
    await_jumbo_frames(&cluster, backend);
    set_switch_mtu(&cluster, "1500");
    assert!(write_long(&cluster, 2).0 >= 6);
    let advice = "Check that every switch supports jumbo frames";
    wait_until(advice, || (0..MEMBERS).any(|id| replica_log(&cluster, id).contains(advice)));
    set_switch_mtu(&cluster, "9000");
    await_jumbo_frames(&cluster, backend);
}

over_both_backends!(switch_without_jumbo_frames_is_detected);

/// At XDP, a jumbo frame spans several pages.
#[cfg(feature = "ebpf")]
#[test]
#[ignore = "release tier"]
fn every_hook_acknowledges_jumbo_frames() {
    use electrode_server::server::choices::HookChoice;
    require_root!();
    for hook in [HookChoice::Tc, HookChoice::Xdp, HookChoice::XdpGeneric] {
        for authenticated in [false, true] {
            let cluster = jumbo_cluster(BackendChoice::Ebpf, |spec| {
                (spec.hook, spec.authenticated) = (hook, authenticated)
            });
            await_jumbo_frames(&cluster, BackendChoice::Ebpf);
        }
    }
}
