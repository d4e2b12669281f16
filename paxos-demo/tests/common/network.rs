//! The networks of virtual hosts, and whether a group goes on there.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use paxos_demo::client::Client;
use paxos_demo::cluster::Cluster;
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;

use super::{PATIENCE, StopOnDrop, program, throttle, wait_for};

/// Written by each [`work`].
pub const KEYS: u32 = 200;

/// Does something to the network of a virtual host.
pub fn ip(cluster: &Cluster, host: usize, arguments: &str) {
    try_ip(cluster, host, arguments).unwrap_or_else(|error| panic!("ip {arguments}: {error}"));
}

/// The same, which this kernel may not be able to do.
pub fn try_ip(cluster: &Cluster, host: usize, arguments: &str) -> Result<(), String> {
    let output = command(cluster, host, "ip").args(arguments.split(' ')).output().unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}

/// Changes the filters of a virtual host.
pub fn nft(cluster: &Cluster, host: usize, rules: &str) {
    assert!(command(cluster, host, "nft").arg(rules).status().unwrap().success(), "{rules}");
}

fn command(cluster: &Cluster, host: usize, program: &str) -> Command {
    cluster.fabric().expect("virtual hosts").host(host).netns().command(program)
}

/// Who asks for eBPF has a group whose members look for their interface themselves: `Cluster` names one.
pub fn of_any_interface(directory: &Path) -> PathBuf {
    let path = directory.join("any-interface");
    let script = "#!/bin/sh\nfor word; do shift; [ \"$word\" = --interface ] || [ \"$before\" = --interface ] || set -- \"$@\" \"$word\"; \
                  before=$word; done\n";
    std::fs::write(&path, format!("{script}exec {} \"$@\"\n", program().display())).unwrap();
    std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    path
}

pub fn statuses(cluster: &Cluster) -> Vec<NodeStatus> {
    wait_for("all to answer", || cluster.statuses(PATIENCE).unwrap().into_iter().collect())
}

pub fn leader(cluster: &Cluster) -> usize {
    let leads = |status: &NodeStatus| status.replica.role == RoleName::Leader;
    wait_for("a leader", || statuses(cluster).iter().position(leads))
}

pub fn count(status: &NodeStatus, name: &str) -> u64 {
    let of = |counts: &std::collections::BTreeMap<String, u64>| counts.get(name).copied();
    of(&status.node.verdicts).or_else(|| of(&status.node.endpoint)).unwrap_or(0)
}

/// Whether the kernel did it for each write, but for those that were lost while the way changed: both followers acknowledge
/// each, which were copied to both.
pub fn is_each(count: u64) -> bool {
    count > u64::from(KEYS) * 3 / 2
}

/// Writes values as long as a datagram holds, and reads them again. How often kernels acknowledged meanwhile.
pub fn work(cluster: &Cluster, client: &mut Client, round: u8) -> u64 {
    let before = statuses(cluster);
    for key in 0..KEYS {
        client.put(&key.to_le_bytes(), &[round; 1290]).unwrap();
    }
    for key in 0..KEYS {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&[round; 1290][..]), "{key}");
    }
    let after = wait_for("all to apply the same", || {
        let all = statuses(cluster);
        all.iter().all(|status| status.replica.applied == all[0].replica.applied).then_some(all)
    });
    let acks = |all: &[NodeStatus]| -> u64 { all.iter().map(|status| count(status, "tx_ack")).sum() };
    acks(&after).saturating_sub(acks(&before))
}

/// Somebody writes, short and long values in turn, while `change` happens to the group, and goes on after it. No write fails, and none
/// is lost.
pub fn under_load<T>(mut client: Client, change: impl FnOnce() -> T) -> T {
    let value = |key: u64| [key as u8; 1290][..if key.is_multiple_of(2) { 8 } else { 1290 }].to_vec();
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    let (result, mut client) = std::thread::scope(|scope| {
        let stop_writing = StopOnDrop(&stop);
        let writer = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let key = written.load(Ordering::Relaxed);
                client.put(&key.to_le_bytes(), &value(key)).unwrap();
                written.store(key + 1, Ordering::Relaxed);
                throttle();
            }
            client
        });
        let goes_on = || {
            let before = written.load(Ordering::Relaxed);
            wait_for("writes to go on", || {
                assert!(!writer.is_finished(), "a write failed");
                (written.load(Ordering::Relaxed) >= before + 100).then_some(())
            });
        };
        goes_on();
        let result = change();
        goes_on();
        drop(stop_writing);
        (result, writer.join().unwrap())
    });
    let written = written.into_inner();
    for key in 0..written {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap(), Some(value(key)), "{key} of {written}");
    }
    result
}

/// Waits until a replica's log has these words.
pub fn hear(cluster: &Cluster, id: usize, words: &str) {
    let log = cluster.config_path().with_file_name(format!("replica-{id}.log"));
    wait_for(words, || std::fs::read_to_string(&log).unwrap().contains(words).then_some(()));
}
