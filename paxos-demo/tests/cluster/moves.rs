//! A member's host is lost, and another one takes its place at another address, while the group serves.

use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;

use crate::common::{KillOnDrop, StopOnDrop, privileged, program, signal, start, wait_for, write_until};
use paxos_demo::cli::BackendChoice;
use paxos_demo::client::Client;
use paxos_demo::cluster::Spec;
use paxos_demo::config::{ClusterConfig, Durability};
use paxos_demo::session::Group;
use paxos_demo::status::RoleName;

const LOST: usize = 2;

fn another_host_takes_its_place(backend: BackendChoice) {
    let mut spec = Spec::new(3).unwrap();
    (spec.program, spec.backend) = (program(), backend);
    let mut cluster = start(spec);
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop_writing = StopOnDrop(stop);
        let client = cluster.client().unwrap();
        let writer = scope.spawn(move || write_until(stop, client));
        cluster.kill(LOST).unwrap();

        // The fourth host, which is the clients'.
        let (file, mut config) = (cluster.config_path(), cluster.config().clone());
        let host = cluster.fabric().expect("virtual hosts").host(3);
        let first = std::mem::replace(&mut config.replicas[LOST], (host.addr(), 7300).into());
        let log =
            |id: usize| std::fs::read_to_string(file.with_file_name(format!("replica-{id}.log"))).unwrap();
        // A file with anything that cannot change is refused whole.
        let other = ClusterConfig { durability: Durability::Disk, ..config.clone() };
        other.save(&file).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
        wait_for("its refusal", || log(0).contains("durability cannot change").then_some(()));
        // Without its first address it would be another group.
        for (first_address, answer) in [(None, "add `first_address = "), (Some(first), "replica 2 is at ")] {
            config.first_addresses.extend(first_address.map(|first| (LOST, first)));
            config.save(&file).unwrap();
            for id in [0, 1] {
                signal(cluster.pid(id).unwrap(), libc::SIGHUP);
                wait_for(answer, || log(id).contains(answer).then_some(()));
            }
        }
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", host.netns().path().display())).arg(program());
        command
            .args(["replica", "--id", "2", "--replace", "--backend", backend.as_str(), "--config"])
            .arg(&file);
        command.arg("--data-dir").arg(file.with_file_name("another"));
        let newcomer = KillOnDrop(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap());

        let group = Group::new(&config);
        let mut client = Client::over(cluster.client_socket().unwrap(), group);
        let mut status = || client.statuses(crate::common::PATIENCE).unwrap().remove(LOST);
        let acks = wait_for("the newcomer to follow", || {
            status()
                .filter(|s| s.replica.role == RoleName::Follower)
                .map(|s| s.node.verdicts.get("tx_ack").copied())
        });
        if backend == BackendChoice::Ebpf {
            wait_for("its kernel to acknowledge", || {
                (status()?.node.verdicts.get("tx_ack").copied() > acks).then_some(())
            });
        }
        drop(stop_writing);
        let written = writer.join().expect("no request failed");

        // It counts like any other: the two go on without replica 0.
        cluster.kill(0).unwrap();
        for key in 0..written {
            assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
        }
        drop(newcomer);
    });
}

#[test]
fn another_host_takes_its_place_over_udp() {
    if privileged("another_host_takes_its_place_over_udp") {
        another_host_takes_its_place(BackendChoice::Udp);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn another_host_takes_its_place_on_the_fast_path() {
    if privileged("another_host_takes_its_place_on_the_fast_path") {
        another_host_takes_its_place(BackendChoice::Ebpf);
    }
}

/// Containers have names, and get their addresses when they start. Each replica reads a hosts file of the test's.
#[test]
fn hosts_that_are_named_are_waited_for_and_followed() {
    if !privileged("hosts_that_are_named_are_waited_for_and_followed") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (hosts, file) = (dir.path().join("hosts"), dir.path().join("cluster.toml"));
    let places = electrode_replica::Group::loopback(4).unwrap().replicas.clone();
    let are_at = |places: &[std::net::SocketAddr]| {
        let lines = places.iter().enumerate().map(|(id, place)| format!("{} db{id}.test\n", place.ip()));
        std::fs::write(&hosts, lines.collect::<String>()).unwrap();
    };
    let entry = |id| format!("[[replicas]]\nindex = {id}\naddress = \"db{id}.test:{}\"\n", places[0].port());
    std::fs::write(&file, format!("group = 1\n{}{}{}", entry(0), entry(1), entry(2))).unwrap();
    let run = |log: &str, arguments: &[&str]| {
        let log = std::fs::File::create(dir.path().join(log)).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", "mount --bind hosts /etc/hosts && exec \"$@\"", "sh"]);
        command.arg(program()).args(arguments).current_dir(dir.path());
        KillOnDrop(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    };
    let start = |id: usize, more: &[&str]| {
        let (id, data) = (id.to_string(), format!("data{id}"));
        run(
            &format!("{id}.log"),
            &[&["replica", "--id", &id, "--data-dir", &data, "--backend", "udp"], more].concat(),
        )
    };
    let hear = |id: usize, words: &str| {
        let log = dir.path().join(format!("{id}.log"));
        wait_for(words, || std::fs::read_to_string(&log).unwrap().contains(words).then_some(()));
    };
    let status = || run("status", &["client", "status", "--wait", "safe"]).0.wait().unwrap().success();

    are_at(&places[..2]);
    let first = [0, 1].map(|id| start(id, &["--bootstrap"]));
    hear(0, "cannot resolve 'db2.test:");
    are_at(&places[..3]);
    let third = start(2, &["--bootstrap"]);
    wait_for("the group", || status().then_some(()));
    assert!(run("put", &["client", "put", "key", "value"]).0.wait().unwrap().success());

    drop(third);
    let [one, two, _, other] = places[..] else { panic!() };
    are_at(&[one, two, other]);
    let third = start(2, &[]);
    hear(0, &format!("replica 2 is at {other}"));
    hear(2, "has caught up to op");
    // Its name is gone when it starts again, and it knows all the same where it was.
    drop(third);
    are_at(&[one, two]);
    let _third = start(2, &[]);
    hear(2, "has caught up to op");
    assert!(run("get", &["client", "get", "key"]).0.wait().unwrap().success(), "two of three are known");
    drop(first);
}

#[test]
fn the_log_level_changes_while_it_runs() {
    let cluster = start(crate::common::loopback(1));
    let file = cluster.config_path();
    let text = std::fs::read_to_string(&file).unwrap();
    let log = || std::fs::read_to_string(file.with_file_name("replica-0.log")).unwrap();
    let read_again = |lines: &str| {
        std::fs::write(&file, format!("{lines}\n{text}")).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
    };
    read_again("log_level = 'warn'\nstate_bytes_max = 5000000");
    let bound = || cluster.statuses(crate::common::PATIENCE).unwrap().remove(0)?.replica.state_bytes_max;
    wait_for("the other bound", || bound().filter(|bytes| *bytes == 5_000_000));
    read_again("log_level = 'loud'");
    wait_for("a warning", || log().contains("unknown variant `loud`").then_some(()));
    assert!(!log().contains("reloaded cluster.toml"), "{}", log());
    read_again("");
    wait_for("news", || log().contains("reloaded cluster.toml: log_level = \"info\"").then_some(()));
}
