//! Changing member addresses through cluster.toml and host names.

use std::process::{Command, Stdio};

use electrode_store::session::Group;

use crate::harness::*;

const LOST_REPLICA: usize = 2;

fn member_is_replaced_at_new_address(backend: BackendChoice) {
    let mut cluster = start(virtual_hosts(3, backend));
    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    let mut replacement = None;
    let written = write_keys_during(cluster.client().unwrap(), || {
        cluster.kill(LOST_REPLICA).unwrap();

        // The replacement runs on the clients' host.
        let host = cluster.fabric().expect("virtual hosts").host(3);
        let first = std::mem::replace(&mut config.replicas[LOST_REPLICA], (host.addr(), 7300).into());
        // A file that changes an immutable setting is rejected entirely.
        let mut incompatible = config.clone();
        incompatible.durability = Durability::Disk;
        incompatible.save(&file).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
        wait_for_log(&cluster, 0, "durability cannot change");
        // The configuration hash covers each member's original address, so the reload is rejected until
        // `first_address` records that address.
        for (first_address, expected) in [(None, "add `first_address = "), (Some(first), "replica 2 is at ")]
        {
            config.first_addresses.extend(first_address.map(|first| (LOST_REPLICA, first)));
            config.save(&file).unwrap();
            for id in [0, 1] {
                signal(cluster.pid(id).unwrap(), libc::SIGHUP);
                wait_for_log(&cluster, id, expected);
            }
        }
        let mut command = host.netns().command(program());
        command
            .args(["replica", "--id", "2", "--replace", "--backend", backend.as_str(), "--config"])
            .arg(&file);
        command.arg("--data-dir").arg(file.with_file_name("another"));
        replacement = Some(KillOnDrop(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()));

        let group = Group::new(&config);
        let mut client = Client::over(cluster.client_socket().unwrap(), group);
        let mut status = || client.statuses(TIMEOUT).unwrap().remove(LOST_REPLICA);
        let acks = wait_for("the replacement to follow", || {
            status()
                .filter(|s| s.replica.role == RoleName::Follower)
                .map(|s| s.node.verdicts.get("tx_ack").copied())
        });
        if backend == BackendChoice::Ebpf {
            wait_for("kernel acks from the replacement", || {
                (status()?.node.verdicts.get("tx_ack").copied() > acks).then_some(())
            });
        }
    });

    // The replacement votes, so the group tolerates the loss of replica 0.
    cluster.kill(0).unwrap();
    assert_keys(&mut Client::over(cluster.client_socket().unwrap(), Group::new(&config)), written);
}

over_both_backends!(member_is_replaced_at_new_address);

/// Containers get new addresses when they start. The replicas resolve names through the test's hosts file.
#[test]
fn host_names_are_resolved_and_followed() {
    require_root!();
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
    std::fs::write(
        &file,
        format!("group = 1\ndurability = 'memory'\nprotected = false\n{}{}{}", entry(0), entry(1), entry(2)),
    )
    .unwrap();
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
        wait_until(text, || std::fs::read_to_string(&log).unwrap().contains(text));
    };
    let status = || run("status", &["client", "status", "--wait", "safe"]).0.wait().unwrap().success();

    write_hosts(&addresses[..2]);
    let first = [0, 1].map(|id| start(id, &["--bootstrap"]));
    await_log(0, "cannot resolve 'db2.test:");
    write_hosts(&addresses[..3]);
    let third = start(2, &["--bootstrap"]);
    wait_until("the group", status);
    assert!(run("put", &["client", "put", "key", "value"]).0.wait().unwrap().success());

    drop(third);
    let [address0, address1, _, new_address] = addresses[..] else { panic!() };
    write_hosts(&[address0, address1, new_address]);
    let third = start(2, &[]);
    await_log(0, &format!("replica 2 is at {new_address}"));
    await_log(2, "has caught up to op");
    // When its name no longer resolves, a restarted replica uses its stored address.
    drop(third);
    write_hosts(&[address0, address1]);
    let _third = start(2, &[]);
    await_log(2, "has caught up to op");
    assert!(run("get", &["client", "get", "key"]).0.wait().unwrap().success(), "two of three names resolve");
    drop(first);
}
