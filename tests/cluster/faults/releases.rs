//! Mixed-version clusters: rolling upgrades and downgrades under load.
//!
//! `scripts/releases` builds the other release and names its program in `ELECTRODE_OLD_PROGRAM`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::Testbed;
use super::recorder::Recorder;
use super::{ALL_FAULTS, exclusive, run, seed, start_recorder, verify};
use crate::harness::*;

/// Number of requests that must complete before the next member is restarted.
const RESPONSES_MIN: u64 = 3000;
/// Warnings that a member may log over all its restarts. None are expected.
const WARNINGS_MAX: usize = 5;
/// The size of a value that needs many fragments. A few dozen such writes trigger a snapshot.
const LARGE_BYTES: usize = 1 << 20;

fn old_program() -> PathBuf {
    let program = std::env::var_os("ELECTRODE_OLD_PROGRAM");
    program.expect("ELECTRODE_OLD_PROGRAM names the program of another release: run scripts/releases").into()
}

/// Exercises the clients of both releases and every member's Redis port.
fn exercise_clients(testbed: &Testbed, round: usize) {
    for (program, other) in [(program(), old_program()), (old_program(), program())] {
        let value = format!("{round} of {}", program.display());
        assert_eq!(client(testbed, &program, &["put", "release", &value]), "OK");
        assert_eq!(client(testbed, &other, &["get", "release"]), value);
        assert_eq!(client(testbed, &other, &["delete", "release"]), "1");
        let status = client(testbed, &program, &["status"]);
        assert_eq!(status.lines().count(), testbed.replicas(), "{status}");
        client(testbed, &program, &["status", "--json"]);
    }
    for id in 0..testbed.replicas() {
        let mut redis = connect_redis(&testbed.cluster, id);
        let (key, large) = (format!("redis{round}-{id}"), "x".repeat(LARGE_BYTES / 8));
        assert_eq!(redis.call(&["SET", &key, "41", "NX", "PX", "100000"]), "+OK");
        assert_eq!(redis.call(&["INCR", &key]), ":42");
        assert_eq!(redis.call(&["MSET", "large", &large, "small", &key]), "+OK");
        assert_eq!(redis.call(&["GET", "large"]), large);
        // From protocol version 4, these commands have log entries or queries of their own.
        for (request, reply) in [
            ("SETRANGE large 1 yz", format!(":{}", large.len())),
            ("GETRANGE large 0 3", "xyzx".into()),
            ("RENAME small moved", "+OK".into()),
            ("MEMORY USAGE small", "(nil)".into()),
            ("GETEX moved PX 100000", key.clone()),
            ("GETDEL moved", key.clone()),
        ] {
            assert_eq!(redis.call(&request.split(' ').collect::<Vec<_>>()), reply, "{request}");
        }
        assert_eq!(redis.call(&["DEL", &key, "moved"]), ":1");
    }
}

/// Runs `program client`, asserts success and returns stdout. `status` succeeds only if all members respond.
fn client(testbed: &Testbed, program: &Path, request: &[&str]) -> String {
    let mut command = Command::new(program);
    command.arg("client").arg("--config").arg(testbed.cluster.config_path());
    command.arg("--netns").arg(testbed.cluster.client_netns().expect("the cluster runs on virtual hosts"));
    stdout(&succeed(command.args(request))).trim_end().to_owned()
}

/// Restarts a replica with another binary as an operator would, and waits until the next one is safe to stop.
fn restart_with_binary(testbed: &mut Testbed, id: usize, program: &Path) {
    println!("replica {id} restarts as {}", program.display());
    signal(testbed.cluster.pid(id).unwrap(), libc::SIGTERM);
    wait_until("the replica to exit", || testbed.cluster.has_ended(id));
    testbed.cluster.kill(id).unwrap();
    testbed.cluster.use_program(id, program.to_owned());
    testbed.cluster.restart(id).unwrap();
    client(testbed, &crate::common::program(), &["status", "--wait", "safe"]);
    await_serving(&mut testbed.cluster, |_| true);
}

/// Restarts all members with `program`, one at a time and the leader last.
fn rolling_restart(testbed: &mut Testbed, program: &Path, recorder: &Recorder) {
    let leader = poll_leader(&testbed.cluster).expect("all are in normal operation");
    for round in 1..=testbed.replicas() {
        restart_with_binary(testbed, (leader + round) % testbed.replicas(), program);
        exercise_clients(testbed, round);
        let target = recorder.answered() + RESPONSES_MIN;
        wait_until("responses", || recorder.answered() >= target);
    }
}

/// Returns the names of each member's snapshot files.
fn snapshots(testbed: &Testbed) -> Vec<BTreeSet<OsString>> {
    let dir = testbed.cluster.config_path();
    let snapshots_of = |id| {
        let files = std::fs::read_dir(dir.with_file_name(format!("replica-{id}"))).unwrap();
        let names = files.map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("snapshot-")).collect()
    };
    (0..testbed.replicas()).map(snapshots_of).collect()
}

/// Writes until every member has a new snapshot, for the other release to read.
fn write_until_snapshots(testbed: &Testbed) {
    let before = snapshots(testbed);
    let mut client = testbed.cluster.client().unwrap();
    wait_until("snapshots", || {
        client.put(b"large", &[b'x'; LARGE_BYTES]).unwrap();
        snapshots(testbed).iter().zip(&before).all(|(now, before)| now != before)
    });
}

/// Asserts that no replica logged more than `WARNINGS_MAX` warnings, because repeated warnings would hide important ones.
fn assert_few_warnings(testbed: &Testbed) {
    for id in 0..testbed.replicas() {
        let log = replica_log(&testbed.cluster, id);
        let warnings: Vec<_> =
            log.lines().filter(|line| line.starts_with("warning: ") || line.contains(" WARN ")).collect();
        assert!(warnings.len() <= WARNINGS_MAX, "replica {id} logged too many warnings: {warnings:#?}");
    }
}

fn start_old_release(durability: Durability, backend: BackendChoice) -> Testbed {
    let resp_port = Some(free_ports(3));
    let mut spec = Spec { durability, resp_port, program: old_program(), ..virtual_hosts(3, backend) };
    // The releases differ in the tags of encrypted datagrams (E4).
    (spec.authenticated, spec.encrypted) = [durability != Durability::Memory; 2].into();
    Testbed::start(spec)
}

fn upgrade_and_back(durability: Durability, backend: BackendChoice) {
    let _exclusive = exclusive();
    let (seed, old, new) = (seed(), old_program(), program());
    let mut testbed = start_old_release(durability, backend);
    let recorder = start_recorder(&testbed, 24, Duration::from_millis(2), seed);
    let refusal = member_upgrade(&testbed);
    assert!(crate::common::stderr(&refusal).contains("its leader runs an older release"), "{refusal:?}");
    for program in [&new, &old, &new] {
        if durability == Durability::Disk {
            // After the second snapshot, today's release writes to a recycled segment.
            write_until_snapshots(&testbed);
            write_until_snapshots(&testbed);
        }
        rolling_restart(&mut testbed, program, &recorder);
    }
    assert_few_warnings(&testbed);
    upgrade_protocol(&mut testbed);
    verify(testbed, recorder);
}

fn member_upgrade(testbed: &Testbed) -> std::process::Output {
    let mut upgrade = Command::new(program());
    upgrade.args(["member", "upgrade", "--config"]).arg(testbed.cluster.config_path());
    upgrade.arg("--netns").arg(host_netns(&testbed.cluster, 0).path()).output().unwrap()
}

/// Checks that replacing the binaries left the protocol version unchanged, then raises it with `member
/// upgrade`. After that, a downgrade is impossible.
fn upgrade_protocol(testbed: &mut Testbed) {
    let count = |testbed: &Testbed, version| {
        client(testbed, &program(), &["status"]).matches(&format!("protocol version {version}")).count()
    };
    assert_eq!(count(testbed, 4), testbed.replicas());
    assert!(member_upgrade(testbed).status.success());
    wait_until("the new version", || count(testbed, 5) == testbed.replicas());
    exercise_clients(testbed, 0);
}

/// Injects all faults into an authenticated, half-upgraded cluster. Both releases must reach the same state.
fn mixed_faults_half_upgraded(durability: Durability, backend: BackendChoice) {
    let mut spec = virtual_hosts(5, backend);
    spec.durability = durability;
    spec.authenticated = true;
    spec.program = old_program();
    run(spec, ALL_FAULTS, |testbed| {
        for id in [0, 3] {
            restart_with_binary(testbed, id, &program());
        }
    });
}

macro_rules! with_another_release {
    ($($name:ident: $run:ident($durability:ident, $backend:ident);)*) => { $(
        #[test]
        #[ignore = "needs the program of another release: scripts/releases runs it"]
        fn $name() {
            assert!(electrode_testkit::has_root!(), "run it as root");
            $run(Durability::$durability, BackendChoice::$backend);
        }
    )* };
}

with_another_release! {
    upgraded_in_memory_over_udp: upgrade_and_back(Memory, Udp);
    upgraded_in_memory_over_ebpf: upgrade_and_back(Memory, Ebpf);
    upgraded_on_disk_over_udp: upgrade_and_back(Disk, Udp);
    upgraded_on_disk_over_ebpf: upgrade_and_back(Disk, Ebpf);
    upgraded_in_process_over_ebpf: upgrade_and_back(Process, Ebpf);
    half_upgraded_in_memory_over_udp: mixed_faults_half_upgraded(Memory, Udp);
    half_upgraded_in_memory_over_ebpf: mixed_faults_half_upgraded(Memory, Ebpf);
    half_upgraded_on_disk_over_ebpf: mixed_faults_half_upgraded(Disk, Ebpf);
}
