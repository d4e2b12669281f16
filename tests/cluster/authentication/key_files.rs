//! Key files: creating them, their permissions, and members that lack one.

use std::path::Path;
use std::process::Command;

use paxos_demo::lab::cluster::process::ReplicaProcess;

use super::support::*;
use crate::harness::*;

fn replica(config: &Path, log: &Path) -> ReplicaProcess {
    let mut command = Command::new(program());
    command.arg("replica").arg("--config").arg(config).args(["--id", "2", "--backend", "udp"]);
    ReplicaProcess::spawn(command, log).unwrap()
}

/// Both the keyless member and its peers log the mismatch.
#[test]
fn member_without_key_is_reported() {
    let mut cluster = start(Spec { authenticated: true, ..loopback(3) });
    cluster.kill(2).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let text = std::fs::read_to_string(cluster.config_path()).unwrap();
    let keyless: String =
        text.lines().filter(|l| !l.contains("key_file")).map(|l| format!("{l}\n")).collect();
    assert_ne!(text, keyless);
    let config = dir.path().join("cluster.toml");
    std::fs::write(&config, keyless).unwrap();
    let third = replica(&config, &dir.path().join("log"));
    let warning = "only one side has a key";
    wait_for("the warning of a member with the key", || {
        cluster.log_tail(0).filter(|log| log.contains(warning))
    });
    wait_for("the warning of the keyless member", || {
        Some(third.log_tail()).filter(|log| log.contains(warning))
    });
    // Clients need no key, but their configuration must have `key_file` too.
    let put = |config: &Path| {
        run(&["client", "--config", config.to_str().unwrap(), "--timeout-ms", "2000", "put", "k", "v"])
    };
    assert!(!put(&config).status.success());
    wait_until("a response", || put(&cluster.config_path()).status.success());
}

#[test]
fn member_with_another_key_is_reported() {
    let mut cluster = start(Spec { authenticated: true, ..loopback(3) });
    cluster.kill(2).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let [config, keys] = ["cluster.toml", "other.toml"].map(|name| dir.path().join(name));
    succeed(cli("key new --no-encrypt").arg(&keys));
    let text = std::fs::read_to_string(cluster.config_path()).unwrap();
    let settings: String =
        text.lines().filter(|l| !l.contains("key_file")).map(|l| format!("{l}\n")).collect();
    std::fs::write(&config, format!("key_file = 'other.toml'\n{settings}")).unwrap();
    let third = replica(&config, &dir.path().join("log"));
    let warning = "packets fail authentication";
    wait_for_log(&cluster, 0, warning);
    wait_until("the third member's warning", || third.log_tail().contains(warning));
    let status = || cli("client status --config").arg(cluster.config_path()).output().unwrap();
    wait_until("the status to name the key", || all_output(&status()).contains("key 1 differs"));
}

#[test]
fn world_readable_key_file_is_rejected() {
    let mut cluster = start(Spec { authenticated: true, ..loopback(3) });
    cluster.kill(2).unwrap();
    let path = cluster.key_file().unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(&path, mode).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut third = replica(&cluster.config_path(), &dir.path().join("log"));
    let status = wait_for("the replica to exit", || third.exited().unwrap());
    assert_eq!(status.code(), Some(1));
    assert!(third.log_tail().contains("chmod 600"), "{}", third.log_tail());
}

#[test]
fn key_commands_edit_key_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    let key = |arguments: &[&str]| {
        let (step, rest) = arguments.split_first().unwrap();
        run(&[&["key", step, path.to_str().unwrap()], rest].concat())
    };
    for (arguments, expected) in [
        (&["new"][..], "accepts 1, sends with 1"),
        (&["add"], "accepts 1 and 2, sends with 1"),
        (&["send", "2"], "accepts 1 and 2, sends with 2"),
        (&["drop", "1"], "accepts 2, sends with 2"),
    ] {
        let output = key(arguments);
        assert_eq!(output.status.code(), Some(0));
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.contains(expected), "{printed}");
    }
    let output = key(&["drop", "2"]);
    assert_exit(&output, 1, "switch to another key first");
}

/// Stored data does not depend on the keys, so a full restart can enable or disable authentication.
#[test]
fn data_survives_toggling_authentication() {
    require_root!();
    let dir = tempfile::tempdir().unwrap();
    for (authenticated, expected) in [(false, None), (true, Some("0")), (false, Some("1"))] {
        let mut spec = spec(BackendChoice::Auto);
        spec.durability = Durability::Disk;
        spec.data_dir = Some(dir.path().to_owned());
        spec.authenticated = authenticated;
        let cluster = start(spec);
        assert!(statuses(&cluster).iter().all(|status| status.node.keys.is_some() == authenticated));
        let mut client = cluster.client().unwrap();
        assert_eq!(client.get(b"k").unwrap().as_deref(), expected.map(str::as_bytes));
        client.put(b"k", if authenticated { b"1" } else { b"0" }).unwrap();
    }
}
