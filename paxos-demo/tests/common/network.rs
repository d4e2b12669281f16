//! Helpers that reconfigure the networks of virtual hosts and check that a cluster keeps serving.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use paxos_demo::client::Client;
use paxos_demo::cluster::Cluster;
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;

use super::{StopOnDrop, TIMEOUT, program, throttle, wait_for};

/// The number of keys that [`write_and_verify`] writes.
pub const KEYS: u32 = 200;

/// Runs `ip` on a virtual host.
pub fn ip(cluster: &Cluster, host: usize, arguments: &str) {
    try_ip(cluster, host, arguments).unwrap_or_else(|error| panic!("ip {arguments}: {error}"));
}

/// Runs an `ip` command that the kernel may not support.
pub fn try_ip(cluster: &Cluster, host: usize, arguments: &str) -> Result<(), String> {
    let output = command(cluster, host, "ip").args(arguments.split(' ')).output().unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}

/// Runs `nft` on a virtual host.
pub fn nft(cluster: &Cluster, host: usize, rules: &str) {
    assert!(command(cluster, host, "nft").arg(rules).status().unwrap().success(), "{rules}");
}

fn command(cluster: &Cluster, host: usize, program: &str) -> Command {
    cluster.fabric().expect("virtual hosts").host(host).netns().command(program)
}

/// Writes a wrapper script that drops the `--interface` option of `Cluster`, so that members detect their interface.
pub fn interface_detecting_program(directory: &Path) -> PathBuf {
    let path = directory.join("any-interface");
    let script = "#!/bin/sh\nfor word; do shift; [ \"$word\" = --interface ] || [ \"$before\" = --interface ] || set -- \"$@\" \"$word\"; \
                  before=$word; done\n";
    std::fs::write(&path, format!("{script}exec {} \"$@\"\n", program().display())).unwrap();
    std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    path
}

pub fn statuses(cluster: &Cluster) -> Vec<NodeStatus> {
    wait_for("all to answer", || cluster.statuses(TIMEOUT).unwrap().into_iter().collect())
}

pub fn leader(cluster: &Cluster) -> usize {
    let is_leader = |status: &NodeStatus| status.replica.role == RoleName::Leader;
    wait_for("a leader", || statuses(cluster).iter().position(is_leader))
}

pub fn count(status: &NodeStatus, name: &str) -> u64 {
    let lookup = |counts: &std::collections::BTreeMap<String, u64>| counts.get(name).copied();
    lookup(&status.node.verdicts).or_else(|| lookup(&status.node.endpoint)).unwrap_or(0)
}

/// Returns whether a count of kernel acks or copies is close to two per write. A few are lost while the path changes.
pub fn covers_most_writes(count: u64) -> bool {
    count > u64::from(KEYS) * 3 / 2
}

/// Writes and reads back values that fill a datagram. Returns the number of kernel acks during that time.
pub fn write_and_verify(cluster: &Cluster, client: &mut Client, round: u8) -> u64 {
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

/// Writes short and long values before, during and after `change`, and asserts that no write fails or is lost.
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
        let wait_for_writes = || {
            let before = written.load(Ordering::Relaxed);
            wait_for("writes to go on", || {
                assert!(!writer.is_finished(), "a write failed");
                (written.load(Ordering::Relaxed) >= before + 100).then_some(())
            });
        };
        wait_for_writes();
        let result = change();
        wait_for_writes();
        drop(stop_writing);
        (result, writer.join().unwrap())
    });
    let written = written.into_inner();
    for key in 0..written {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap(), Some(value(key)), "{key} of {written}");
    }
    result
}

/// Waits until a replica's log contains `text`.
pub fn wait_for_log(cluster: &Cluster, id: usize, text: &str) {
    let log = cluster.config_path().with_file_name(format!("replica-{id}.log"));
    wait_for(text, || std::fs::read_to_string(&log).unwrap().contains(text).then_some(()));
}
