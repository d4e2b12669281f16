//! Two releases in one group: under load its members are replaced one after the other, forwards and back.
//!
//! `scripts/releases` builds the other release and names its program in `ELECTRODE_OLD_PROGRAM`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use paxos_demo::cli::BackendChoice;
use paxos_demo::config::Durability;

use super::recorder::Recorder;
use super::site::Site;
use super::{EVERYTHING, alone, judge, record, run, seed, spec};
use crate::common::{self, Redis, signal};

/// Requests that a group of two releases must answer before the next member is replaced.
const ANSWERED_MIN: u64 = 3000;
/// Warnings that a member may print in all its lives together; there is no reason for any.
const WARNINGS_MAX: usize = 5;
/// A value that travels in parts. Some dozens of them, and a log on disk gives way to a snapshot.
const LARGE_BYTES: usize = 1 << 20;

fn old_program() -> PathBuf {
    let program = std::env::var_os("ELECTRODE_OLD_PROGRAM");
    program.expect("ELECTRODE_OLD_PROGRAM names the program of another release: run scripts/releases").into()
}

/// All that can be asked of a group, by clients of both releases and at each member's port for Redis clients.
fn ask_everybody(site: &Site, turn: usize) {
    for (program, other) in [(common::program(), old_program()), (old_program(), common::program())] {
        let value = format!("{turn} of {}", program.display());
        assert_eq!(client(site, &program, &["put", "release", &value]), "OK");
        assert_eq!(client(site, &other, &["get", "release"]), value);
        assert_eq!(client(site, &other, &["delete", "release"]), "1");
        let status = client(site, &program, &["status"]);
        assert_eq!(status.lines().count(), site.replicas(), "{status}");
        client(site, &program, &["status", "--json"]);
    }
    for id in 0..site.replicas() {
        let mut redis = Redis::connect(site.cluster.resp_address(id).expect("asked for"));
        let (key, large) = (format!("redis{turn}-{id}"), "x".repeat(LARGE_BYTES / 8));
        assert_eq!(redis.call(&["SET", &key, "41", "NX", "PX", "100000"]), "+OK");
        assert_eq!(redis.call(&["INCR", &key]), ":42");
        assert_eq!(redis.call(&["MSET", "large", &large, "small", &key]), "+OK");
        assert_eq!(redis.call(&["GET", "large"]), large);
        assert_eq!(redis.call(&["DEL", &key, "small"]), ":2");
    }
}

/// What `program client` prints. It fails if it is not answered; `status`, if a single member does not answer.
fn client(site: &Site, program: &Path, request: &[&str]) -> String {
    let mut command = Command::new(program);
    command.arg("client").arg("--config").arg(site.cluster.config_path());
    command.arg("--netns").arg(site.cluster.client_netns().expect("tests on virtual hosts"));
    let output = command.args(request).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} client {request:?}: {error}", program.display());
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

/// As an operator does it: SIGTERM, the other program on the same directory, and on once the next one may go.
fn replace(site: &mut Site, id: usize, program: &Path) {
    println!("replica {id} goes on as {}", program.display());
    signal(site.cluster.pid(id).unwrap(), libc::SIGTERM);
    common::wait_for("its end", || site.cluster.has_ended(id).then_some(()));
    site.cluster.kill(id).unwrap();
    site.cluster.use_program(id, program.to_owned());
    site.cluster.restart(id).unwrap();
    client(site, &common::program(), &["status", "--wait", "safe"]);
    site.await_normal(site.replicas());
}

/// Replaces all members, the leader last.
fn replace_all(site: &mut Site, program: &Path, recorder: &Recorder) {
    let leader = site.leader().expect("all are in normal operation");
    for turn in 1..=site.replicas() {
        replace(site, (leader + turn) % site.replicas(), program);
        ask_everybody(site, turn);
        let enough = recorder.answered() + ANSWERED_MIN;
        common::wait_for("answers", || (recorder.answered() >= enough).then_some(()));
    }
}

/// Snapshots on the members' disks.
fn snapshots(site: &Site) -> Vec<BTreeSet<OsString>> {
    let dir = site.cluster.config_path();
    let of = |id| {
        let files = std::fs::read_dir(dir.with_file_name(format!("replica-{id}"))).unwrap();
        let names = files.map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("snapshot-")).collect()
    };
    (0..site.replicas()).map(of).collect()
}

/// Writes until each member has put a snapshot in the place of its log: the other release is to read it.
fn write_until_snapshots(site: &Site) {
    let before = snapshots(site);
    let mut client = site.cluster.client().unwrap();
    common::wait_for("snapshots", || {
        client.put(b"large", &[b'x'; LARGE_BYTES]).unwrap();
        snapshots(site).iter().zip(&before).all(|(now, before)| now != before).then_some(())
    });
}

/// A warning that comes again and again hides what matters.
fn assert_few_warnings(site: &Site) {
    for id in 0..site.replicas() {
        let log = site.cluster.config_path().with_file_name(format!("replica-{id}.log"));
        let log = std::fs::read_to_string(log).unwrap();
        let warnings: Vec<_> =
            log.lines().filter(|line| line.starts_with("warning: ") || line.contains(" WARN ")).collect();
        assert!(warnings.len() <= WARNINGS_MAX, "replica {id} warns of too much: {warnings:#?}");
    }
}

fn upgrade_and_back(durability: Durability, backend: BackendChoice) {
    let _alone = alone();
    let (seed, old, new) = (seed(), old_program(), common::program());
    let mut spec = spec(3, backend);
    spec.durability = durability;
    spec.resp_port = Some(common::free_ports(3));
    spec.program.clone_from(&old);
    let mut site = Site::start(spec);
    let recorder = record(&site, 24, Duration::from_millis(2), seed);
    for program in [&new, &old, &new] {
        if durability == Durability::Disk {
            write_until_snapshots(&site);
        }
        replace_all(&mut site, program, &recorder);
    }
    assert_few_warnings(&site);
    upgrade_protocol(&mut site);
    judge(site, recorder);
}

/// Only the operator ends the possibility of a rollback.
fn upgrade_protocol(site: &mut Site) {
    let count = |site: &Site, version| {
        client(site, &common::program(), &["status"]).matches(&format!("protocol version {version}")).count()
    };
    // A release that has the command starts its groups at version 3.
    let has_upgrade =
        Command::new(old_program()).args(["member", "upgrade", "--help"]).output().unwrap().status.success();
    assert_eq!(count(site, if has_upgrade { 3 } else { 1 }), site.replicas());
    let mut upgrade = Command::new(common::program());
    upgrade.args(["member", "upgrade", "--config"]).arg(site.cluster.config_path());
    upgrade.arg("--netns").arg(site.cluster.fabric().expect("tests on virtual hosts").host(0).netns().path());
    assert!(upgrade.status().unwrap().success());
    common::wait_for("the new version", || (count(site, 3) == site.replicas()).then_some(()));
    ask_everybody(site, 0);
}

/// Everything that can happen, to a group that has keys and stays half upgraded. What both releases make of the same ops is
/// the same in the end.
fn everything_happens_between(durability: Durability, backend: BackendChoice) {
    let mut spec = spec(5, backend);
    spec.durability = durability;
    spec.authenticated = true;
    spec.program = old_program();
    run(spec, EVERYTHING, |site| {
        for id in [0, 3] {
            replace(site, id, &common::program());
        }
    });
}

/// What the first release does not know waits until it is gone, and then it cannot come back and differ.
fn watch_waits_for_everybody(durability: Durability, backend: BackendChoice) {
    let _alone = alone();
    let (old, new) = (old_program(), common::program());
    let mut spec = spec(3, backend);
    spec.durability = durability;
    spec.resp_port = Some(common::free_ports(3));
    spec.program.clone_from(&old);
    let mut site = Site::start(spec);
    let watch = |site: &Site, id| {
        let mut client = Redis::connect(site.cluster.resp_address(id).expect("asked for"));
        let reply = client.call(&["WATCH", "k"]);
        (reply, client)
    };
    for id in [2, 0, 1] {
        replace(&mut site, id, &new);
        if id != 1 {
            let (reply, _) = watch(&site, id);
            assert!(reply.starts_with("-ERR this command requires that every replica"), "{reply}");
        }
    }
    let mut client = common::wait_for("a watched key", || {
        let (reply, client) = watch(&site, 0);
        (reply == "+OK").then_some(client)
    });
    client.send(b"MULTI\r\nSET k v\r\nEXEC\r\n");
    assert_eq!([0; 4].map(|_| client.reply()), ["+OK", "+QUEUED", "*1", "+OK"]);

    site.await_agreement();
    signal(site.cluster.pid(2).unwrap(), libc::SIGTERM);
    common::wait_for("its end", || site.cluster.has_ended(2).then_some(()));
    site.cluster.kill(2).unwrap();
    site.cluster.use_program(2, old);
    site.cluster.restart(2).unwrap();
    common::wait_for("its refusal", || site.cluster.has_ended(2).then_some(()));
    let said = site.cluster.log_tail(2).unwrap();
    assert!(said.contains("schema 4, this program writes 3"), "{said}");
    site.cluster.kill(2).unwrap();
    site.cluster.use_program(2, new);
    site.cluster.restart(2).unwrap();
    site.await_agreement();
}

macro_rules! with_another_release {
    ($($name:ident: $run:ident($durability:ident, $backend:ident);)*) => { $(
        #[test]
        #[ignore = "needs the program of another release: scripts/releases runs it"]
        fn $name() {
            assert!(common::privileged(stringify!($name)), "run it as root");
            $run(Durability::$durability, BackendChoice::$backend);
        }
    )* };
}

with_another_release! {
    upgraded_in_memory_over_udp: upgrade_and_back(Memory, Udp);
    upgraded_in_memory_over_ebpf: upgrade_and_back(Memory, Ebpf);
    upgraded_on_disk_over_udp: upgrade_and_back(Disk, Udp);
    upgraded_on_disk_over_ebpf: upgrade_and_back(Disk, Ebpf);
    watched_in_memory_over_ebpf: watch_waits_for_everybody(Memory, Ebpf);
    watched_on_disk_over_udp: watch_waits_for_everybody(Disk, Udp);
    half_upgraded_in_memory_over_udp: everything_happens_between(Memory, Udp);
    half_upgraded_in_memory_over_ebpf: everything_happens_between(Memory, Ebpf);
    half_upgraded_on_disk_over_ebpf: everything_happens_between(Disk, Ebpf);
}
