//! Changing member addresses through cluster.toml and host names.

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

fn member_is_replaced_at_new_address(backend: BackendChoice) {
    let mut spec = Spec::new(3).unwrap();
    (spec.program, spec.backend) = (program(), backend);
    let mut cluster = start(spec);
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop_writing = StopOnDrop(stop);
        let client = cluster.client().unwrap();
        let writer = scope.spawn(move || write_until(stop, client));
        cluster.kill(LOST).unwrap();

        // The replacement runs on the clients' host.
        let (file, mut config) = (cluster.config_path(), cluster.config().clone());
        let host = cluster.fabric().expect("virtual hosts").host(3);
        let first = std::mem::replace(&mut config.replicas[LOST], (host.addr(), 7300).into());
        let log =
            |id: usize| std::fs::read_to_string(file.with_file_name(format!("replica-{id}.log"))).unwrap();
        // A file that changes an immutable setting is rejected entirely.
        let other = ClusterConfig { durability: Durability::Disk, ..config.clone() };
        other.save(&file).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
        wait_for("the rejection", || log(0).contains("durability cannot change").then_some(()));
        // Without `first_address`, the configuration hash would change.
        for (first_address, expected) in [(None, "add `first_address = "), (Some(first), "replica 2 is at ")]
        {
            config.first_addresses.extend(first_address.map(|first| (LOST, first)));
            config.save(&file).unwrap();
            for id in [0, 1] {
                signal(cluster.pid(id).unwrap(), libc::SIGHUP);
                wait_for(expected, || log(id).contains(expected).then_some(()));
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
        let mut status = || client.statuses(crate::common::TIMEOUT).unwrap().remove(LOST);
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

        // The replacement votes, so the group tolerates the loss of replica 0.
        cluster.kill(0).unwrap();
        for key in 0..written {
            assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
        }
        drop(newcomer);
    });
}

#[test]
fn member_is_replaced_at_new_address_over_udp() {
    if privileged("member_is_replaced_at_new_address_over_udp") {
        member_is_replaced_at_new_address(BackendChoice::Udp);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn member_is_replaced_at_new_address_over_ebpf() {
    if privileged("member_is_replaced_at_new_address_over_ebpf") {
        member_is_replaced_at_new_address(BackendChoice::Ebpf);
    }
}

/// Containers get new addresses when they start. The replicas resolve names through the test's hosts file.
#[test]
fn host_names_are_resolved_and_followed() {
    if !privileged("host_names_are_resolved_and_followed") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (hosts, file) = (dir.path().join("hosts"), dir.path().join("cluster.toml"));
    let addresses = electrode_replica::Group::loopback(4).unwrap().replicas.clone();
    let write_hosts = |addresses: &[std::net::SocketAddr]| {
        let lines =
            addresses.iter().enumerate().map(|(id, address)| format!("{} db{id}.test\n", address.ip()));
        std::fs::write(&hosts, lines.collect::<String>()).unwrap();
    };
    let entry =
        |id| format!("[[replicas]]\nindex = {id}\naddress = \"db{id}.test:{}\"\n", addresses[0].port());
    std::fs::write(&file, format!("group = 1\n{}{}{}", entry(0), entry(1), entry(2))).unwrap();
    let run = |log: &str, arguments: &[&str]| {
        let log = std::fs::File::create(dir.path().join(log)).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", "mount --bind hosts /etc/hosts && exec \"$@\"", "sh"]);
        command.arg(program()).args(arguments).current_dir(dir.path());
        KillOnDrop(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    };
    let start = |id: usize, flags: &[&str]| {
        let (id, data) = (id.to_string(), format!("data{id}"));
        run(
            &format!("{id}.log"),
            &[&["replica", "--id", &id, "--data-dir", &data, "--backend", "udp"], flags].concat(),
        )
    };
    let await_log = |id: usize, text: &str| {
        let log = dir.path().join(format!("{id}.log"));
        wait_for(text, || std::fs::read_to_string(&log).unwrap().contains(text).then_some(()));
    };
    let status = || run("status", &["client", "status", "--wait", "safe"]).0.wait().unwrap().success();

    write_hosts(&addresses[..2]);
    let first = [0, 1].map(|id| start(id, &["--bootstrap"]));
    await_log(0, "cannot resolve 'db2.test:");
    write_hosts(&addresses[..3]);
    let third = start(2, &["--bootstrap"]);
    wait_for("the group", || status().then_some(()));
    assert!(run("put", &["client", "put", "key", "value"]).0.wait().unwrap().success());

    drop(third);
    let [one, two, _, other] = addresses[..] else { panic!() };
    write_hosts(&[one, two, other]);
    let third = start(2, &[]);
    await_log(0, &format!("replica 2 is at {other}"));
    await_log(2, "has caught up to op");
    // When its name no longer resolves, a restarted replica uses its stored address.
    drop(third);
    write_hosts(&[one, two]);
    let _third = start(2, &[]);
    await_log(2, "has caught up to op");
    assert!(run("get", &["client", "get", "key"]).0.wait().unwrap().success(), "two of three names resolve");
    drop(first);
}

#[test]
fn log_level_is_reloaded() {
    let cluster = start(crate::common::loopback(1));
    let file = cluster.config_path();
    let text = std::fs::read_to_string(&file).unwrap();
    let log = || std::fs::read_to_string(file.with_file_name("replica-0.log")).unwrap();
    let reload = |lines: &str| {
        std::fs::write(&file, format!("{lines}\n{text}")).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
    };
    reload("log_level = 'warn'\nstate_bytes_max = 5000000");
    let limit = || cluster.statuses(crate::common::TIMEOUT).unwrap().remove(0)?.replica.state_bytes_max;
    wait_for("the new limit", || limit().filter(|bytes| *bytes == 5_000_000));
    reload("log_level = 'loud'");
    wait_for("a warning", || log().contains("unknown variant `loud`").then_some(()));
    assert!(!log().contains("reloaded cluster.toml"), "{}", log());
    reload("");
    wait_for("the reload message", || {
        log().contains("reloaded cluster.toml: log_level = \"info\"").then_some(())
    });
}
