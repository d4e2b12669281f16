//! Encrypted groups, observed by a packet capture on the switch.

use std::sync::atomic::{AtomicBool, Ordering};

use electrode_replica::internal::config::edit::Step;
use electrode_replica::internal::config::{KeyFile, edit};
use tempfile::TempDir;

use super::spoofer::Sniffer;
use super::support::*;
use crate::harness::*;

/// A marker contained in every stored key and value. The tests search the captured packets for it.
const SECRET: &str = "confidential";

/// A cluster with a client key and Redis listeners, and a packet capture of its traffic.
struct CapturedCluster {
    cluster: Cluster,
    capture: Sniffer,
    dir: TempDir,
}

/// Runs `paxos-demo key` with file names relative to `dir`.
fn run_key_command(dir: &TempDir, arguments: &str) {
    succeed(cli(&format!("key {arguments}")).current_dir(dir));
}

impl CapturedCluster {
    fn start(mut spec: Spec, encrypts: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        run_key_command(&dir, if encrypts { "new keys.toml" } else { "new --no-encrypt keys.toml" });
        run_key_command(&dir, "client keys.toml clients.toml");
        (spec.data_dir, spec.resp_port) = (Some(dir.path().into()), Some(free_ports(REPLICAS as u16)));
        spec.timeouts.request_timeout_ms = 30_000;
        let cluster = start(spec);
        let capture = Sniffer::lossless(cluster.fabric().unwrap().switch());
        Self { cluster, capture, dir }
    }

    /// Writes and reads values of one and of many datagrams, natively and through every running replica's Redis listener.
    fn write_and_read(&self) {
        let mut client = self.cluster.client().unwrap();
        for count in [1, 107, 3000] {
            let (key, value) = (format!("{SECRET}-{count}"), SECRET.repeat(count));
            client.put(key.as_bytes(), value.as_bytes()).unwrap();
            for id in (0..REPLICAS).filter(|id| self.cluster.pid(*id).is_some()) {
                let mut redis = connect_redis(&self.cluster, id);
                assert_eq!(redis.call(&["SET", &key, &value]), "+OK");
                assert_eq!(redis.call(&["GET", &key]), value);
                assert_eq!(client.get(key.as_bytes()).unwrap().unwrap(), value.as_bytes());
            }
        }
    }

    fn command(&self, name: &str, arguments: &[&str]) {
        let config = self.cluster.config_path();
        let host = host_netns(&self.cluster, REPLICAS);
        let output =
            host.run(|| run(&[&[name, "--config", config.to_str().unwrap()], arguments].concat())).unwrap();
        assert!(output.status.success(), "{name}: {}", stderr(&output));
    }

    fn has_leaked(&mut self) -> bool {
        self.capture.has_seen(SECRET.as_bytes())
    }

    /// Replaces key `old` by the documented steps.
    fn rotate(&mut self, old: u32, flag: &str) {
        for step in [
            format!("add keys.toml{flag}"),
            format!("send keys.toml {}", old + 1),
            format!("drop keys.toml {old}"),
        ] {
            if step.starts_with("drop") {
                run_key_command(&self.dir, "client keys.toml clients.toml");
            }
            run_key_command(&self.dir, &step);
            let ids = KeyFile::load(&self.cluster.key_file().unwrap()).unwrap().ids();
            for id in 0..REPLICAS {
                reload_keys(&self.cluster, id, &ids);
                self.write_and_read();
            }
        }
    }
}

/// Checks each phase for leaked plaintext. A control run without encryption proves that the capture would detect a leak.
fn capture_contains_no_plaintext(backend: BackendChoice) {
    for encrypts in [true, false] {
        let mut group = CapturedCluster::start(spec(backend), encrypts);
        group.write_and_read();
        assert_eq!(group.has_leaked(), !encrypts, "writes and reads");

        let leader = statuses(&group.cluster)[0].replica.view.0 as usize % REPLICAS;
        group.cluster.kill(leader).unwrap();
        group.write_and_read();
        assert_eq!(group.has_leaked(), !encrypts, "failover");

        group.cluster.restart(leader).unwrap();
        await_agreement(&mut group.cluster);
        assert_eq!(group.has_leaked(), !encrypts, "catch-up");

        let backup = group.dir.path().join("backup");
        group.command("backup", &[backup.to_str().unwrap()]);
        assert!(String::from_utf8_lossy(&std::fs::read(backup).unwrap()).contains(SECRET));
        assert_eq!(group.has_leaked(), !encrypts, "backup");

        group.command("member", &["list"]);
        // The kernel still sends acks, and rejects no packet for its authentication tag or size.
        assert_eq!(sum_counter(&group.cluster, "tx_ack") > 0, backend == BackendChoice::Ebpf);
        assert_eq!(
            sum_counter(&group.cluster, "drop_tag") + sum_counter(&group.cluster, "pass_too_large"),
            0
        );

        // Kill the other replicas, so that only replica 0 can answer the local read.
        (1..REPLICAS).for_each(|id| group.cluster.kill(id).unwrap());
        let mut redis = connect_redis(&group.cluster, 0);
        assert_eq!(redis.call(&["READONLY"]), "+OK");
        assert_eq!(redis.call(&["GET", &format!("{SECRET}-1")]), SECRET);
    }
}

fn encryption_is_enabled_rotated_and_disabled(backend: BackendChoice) {
    let (mut group, done) = (
        CapturedCluster::start(with_long_timeouts(spec(backend)), false),
        std::sync::Arc::new(AtomicBool::new(false)),
    );
    let (mut redis, is_done) = (connect_redis(&group.cluster, 1), done.clone());
    let counter = std::thread::spawn(move || {
        for count in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            assert_eq!(redis.call(&["INCR", SECRET]), format!(":{count}"));
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    });
    for (old, flag, encrypts) in [(1, " --encrypt", true), (2, "", true), (3, " --no-encrypt", false)] {
        group.rotate(old, flag);
        assert_eq!(group.has_leaked(), old != 2, "while key {old} was replaced");
        group.write_and_read();
        assert_eq!(group.has_leaked(), !encrypts, "after key {old} was replaced");
    }
    done.store(true, Ordering::Relaxed);
    counter.join().unwrap();
    await_agreement(&mut group.cluster);
    assert!(statuses(&group.cluster).iter().all(|status| status.replica.counters.view_changes == 0));
}

/// After a crash, a write survives only in the followers' pinned kernel logs. They must recover it, although
/// its encryption key has been removed from the key file.
#[test]
#[ignore = "release tier"]
fn pinned_log_survives_crash_and_key_change() {
    require_root!();
    if !cfg!(feature = "ebpf") {
        return electrode_testkit::skip(&electrode_testkit::test_name(), "this build has no eBPF");
    }
    let mut spec = spec(BackendChoice::Ebpf);
    (spec.durability, spec.timeouts.leader_timeout_ms) = (Durability::Process, 2000);
    let mut group = CapturedCluster::start(spec, true);
    group.write_and_read();
    await_agreement(&mut group.cluster);
    write_until_kernels_ack(group.cluster.client().unwrap());
    (1..REPLICAS).for_each(|id| pause(group.cluster.pid(id).unwrap()));
    group.cluster.client().unwrap().put(b"last", SECRET.as_bytes()).unwrap();
    (0..REPLICAS).for_each(|id| group.cluster.kill(id).unwrap());
    for step in ["add keys.toml", "send keys.toml 2", "drop keys.toml 1", "client keys.toml clients.toml"] {
        run_key_command(&group.dir, step);
    }
    (1..REPLICAS).for_each(|id| group.cluster.restart(id).unwrap());
    assert_eq!(group.cluster.client().unwrap().get(b"last").unwrap().unwrap(), SECRET.as_bytes());
    assert!(!group.has_leaked());
}

#[test]
fn encryption_without_a_client_key_is_refused() {
    let mut spec = with_long_timeouts(spec(BackendChoice::Udp));
    spec.loopback = true;
    let mut cluster = start(spec);
    edit::apply(&cluster.key_file().unwrap(), Step::Add, Some(true)).unwrap();
    signal(cluster.pid(1).unwrap(), libc::SIGHUP);
    // The file watcher logs the same reason, but only the reload says that the keys are unchanged.
    wait_for_log(
        &cluster,
        1,
        "set client_key_file in cluster.toml and restart the replica. The keys are unchanged",
    );
    assert_eq!(statuses(&cluster)[1].node.keys.as_ref().unwrap().accepts, [1]);
    cluster.kill(2).unwrap();
    cluster.restart(2).unwrap();
    // Only a start that fails adds the hint.
    wait_for_log(&cluster, 2, "set client_key_file in cluster.toml and restart the replica (see");
}

over_both_backends!(capture_contains_no_plaintext);
over_both_backends!(encryption_is_enabled_rotated_and_disabled);
