//! Commands under adverse conditions: read-only or broken files, pipes and a small MTU.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use crate::harness::*;

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cli(line);
    command.arg("--config").arg(cluster.config_path());
    command
}

#[test]
fn leadership_goes_to_the_chosen_voter() {
    let mut cluster = start(loopback(3));
    let transfer = |cluster: &Cluster, to: &str| {
        into_result(command(cluster, &format!("transfer-leader {to}")).output().unwrap())
    };
    let mut client = cluster.client().unwrap();
    let keys = write_keys_during(cluster.client().unwrap(), || {
        for to in ["2", "2", "1"] {
            // On a busy machine, the successor may not catch up in time.
            assert_eq!(
                wait_for("a transfer", || transfer(&cluster, to).ok()),
                format!("Replica {to} is the leader.\n")
            );
        }
        assert!(!wait_for("a transfer", || transfer(&cluster, "").ok()).contains("Replica 1"));
    });
    assert_keys(&mut client, keys);
    assert!(transfer(&cluster, "7").unwrap_err().contains("replica 7 is not a voter"));
    cluster.kill(1).unwrap();
    wait_until("a refusal", || transfer(&cluster, "1").unwrap_err().contains("no successor"));
    client.put(b"still", b"serving").unwrap();
}

#[test]
fn backup_and_restore_work_in_a_pipe_and_keep_scripts() {
    let [old, new] = [(); 2].map(|()| start(Spec { resp_port: Some(free_ports(1)), ..loopback(1) }));
    write_keys(&mut old.client().unwrap(), 100);
    let sha = connect_redis(&old, 0).call(&["SCRIPT", "LOAD", "return 7"]);
    let mut backup = KillOnDrop(command(&old, "backup -").stdout(Stdio::piped()).spawn().unwrap());
    let restored = succeed(command(&new, "restore --merge -").stdin(backup.0.stdout.take().unwrap()));
    assert_eq!(stdout(&restored), "100 keys were written, 0 had expired\n1 script was loaded\n");
    assert_eq!(backup.exit_code(), Some(0));
    assert_keys(&mut new.client().unwrap(), 100);
    assert_eq!(connect_redis(&new, 0).call(&["EVALSHA", &sha, "0"]), ":7");

    assert_exit(
        &command(&new, "restore --merge -").output().unwrap(),
        1,
        "standard input cannot be restored",
    );
    let full = File::options().write(true).open("/dev/full").unwrap();
    assert_exit(&command(&old, "backup -").stdout(full).output().unwrap(), 1, "No space left");
}

#[test]
fn remote_commands_work_over_a_smaller_mtu() {
    require_root!();
    let cluster = start(virtual_hosts(3, BackendChoice::Udp));
    let (dir, value) = (tempfile::tempdir().unwrap(), vec![7; 200_000]);
    cluster.client().unwrap().put(b"long", &value).unwrap();
    // The host after the members is that of the clients.
    ip(&cluster, 3, "link set eth0 mtu 1300");
    for line in ["client status", "member list", "backup store.backup", "restore --merge store.backup"] {
        let mut command = host_netns(&cluster, 3).command(program());
        succeed(command.args(line.split(' ')).arg("--config").arg(cluster.config_path()).current_dir(&dir));
    }
    assert!(fs::metadata(dir.path().join("store.backup")).unwrap().len() > 200_000);
}

#[test]
fn stop_needs_no_valid_files() {
    let mut cluster = start(loopback(3));
    write_keys(&mut cluster.client().unwrap(), 1);
    let text = fs::read_to_string(cluster.config_path()).unwrap();
    await_agreement(&mut cluster);
    fs::write(cluster.config_path(), "not TOML").unwrap();
    wait_until("replica 2 to stop", || command(&cluster, "stop --id 2").status().unwrap().success());
    assert_exit(&command(&cluster, "stop --id 2").output().unwrap(), 1, "cluster.toml");

    // The replica ignores requests with another group number, and its group now needs it.
    fs::write(cluster.config_path(), text.replacen("group = ", "group = 1 # ", 1)).unwrap();
    assert_exit(&command(&cluster, "stop --id 1").output().unwrap(), 1, "--force");
    assert!(!cluster.has_ended(1));
    succeed(&mut command(&cluster, "stop --id 1 --force"));
}

#[test]
fn member_is_added_although_the_file_is_read_only() {
    require_root!();
    let cluster = start(loopback(1));
    let (path, address) = (cluster.config_path(), format!("127.0.0.1:{}", free_ports(1)));
    let text = fs::read_to_string(&path).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let entry = format!("\n[[replicas]]\nindex = 1\naddress = '{address}'\nvotes = false\n");
    fs::write(dir.path().join("cluster.toml"), text + &entry).unwrap();
    let _added = KillOnDrop(cli("replica --id 1 --bootstrap").current_dir(&dir).spawn().unwrap());

    let mut add = Command::new("unshare");
    add.args(["--mount", "sh", "-ec", "mount --bind -o ro \"$0\" \"$0\"; exec \"$@\""])
        .arg(path.parent().unwrap());
    let output = succeed(add.arg(program()).args(["member", "add", "1", &address, "--config"]).arg(path));
    assert!(stdout(&output).contains("Replica 1 is a voter"), "{output:?}");
    assert!(stderr(&output).contains("was not written: Read-only file system"), "{output:?}");
}

#[test]
fn reload_skips_replicas_in_other_network_namespaces() {
    require_root!();
    let fabric =
        electrode::fabric::Fabric::new(electrode::fabric::FabricConfig { hosts: 2, ..Default::default() })
            .unwrap();
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(&dir, Some(65534), None).unwrap();
    succeed(Command::new("cp").arg(program()).arg(dir.path()));
    let config =
        unprotected(Durability::Memory, (0..2).map(|id| (fabric.host(id).addr(), 7100).into()).collect());
    config.save(&dir.path().join("cluster.toml")).unwrap();
    let as_nobody = |host: usize, line: &str| {
        let mut command = fabric.host(host).netns().command("setpriv");
        command
            .args(["--reuid=65534", "--regid=65534", "--clear-groups", "./paxos-demo"])
            .args(line.split(' '))
            .current_dir(&dir);
        command
    };
    let _replicas = [0, 1].map(|id| {
        KillOnDrop(as_nobody(id, &format!("replica --id {id} --data-dir {id} --bootstrap")).spawn().unwrap())
    });
    wait_until("both replicas", || as_nobody(0, "client status").status().unwrap().success());
    let printed = stdout(&succeed(&mut as_nobody(0, "reload")));
    assert!(printed.contains("Replica 0: reloaded") && printed.contains("unreachable): 1."), "{printed}");
}

#[test]
fn data_and_backups_are_closed_to_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let config = format!(
        "group = 1\ndurability = 'disk'\nreplicas = [{{ index = 0, address = 'localhost:{}' }}]",
        free_ports(1)
    );
    fs::write(dir.path().join("cluster.toml"), config).unwrap();
    let without_umask = |line: &str| {
        let mut command = Command::new("sh");
        command
            .args(["-c", "umask 0; exec \"$@\"", "sh"])
            .arg(program())
            .args(line.split(' '))
            .current_dir(&dir);
        command
    };
    let _replica = KillOnDrop(without_umask("replica --id 0 --bootstrap --data-dir data").spawn().unwrap());
    for line in ["client put key value", "backup store.backup"] {
        wait_until(line, || without_umask(line).status().unwrap().success());
    }
    let exposed =
        succeed(Command::new("find").args(["data", "store.backup", "-perm", "/o=rwx"]).current_dir(&dir));
    assert_eq!(stdout(&exposed), "");
}
