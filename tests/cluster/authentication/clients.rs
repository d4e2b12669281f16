//! Client authentication and the rotation of client keys.

use std::fs::{read_to_string, write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use paxos_demo::lab::cluster::process::ReplicaProcess;

use crate::harness::*;

fn run_key_command(arguments: &[&str], files: &[&Path]) {
    succeed(cli("key").args(arguments).args(files));
}

#[test]
fn clients_need_a_valid_key() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    let (members, clients) = (path("members.toml"), path("clients.toml"));
    run_key_command(&["new", "--no-encrypt"], &[&members]);
    run_key_command(&["client"], &[&members, &clients]);
    // `paxos-demo key client` overwrites neither the members' key file nor an unrelated file.
    let notes = path("notes.txt");
    write(&notes, "mine").unwrap();
    std::fs::set_permissions(&notes, PermissionsExt::from_mode(0o600)).unwrap();
    for existing in [&members, &notes] {
        let before = std::fs::read(existing).unwrap();
        let refused =
            Command::new(program()).args(["key", "client"]).args([&members, existing]).output().unwrap();
        assert!(
            !refused.status.success() && std::fs::read(existing).unwrap() == before,
            "{}",
            stderr(&refused)
        );
    }
    for mode in [0o600, 0o644] {
        std::fs::set_permissions(&notes, PermissionsExt::from_mode(mode)).unwrap();
        let refused = stderr(&run(&["key", "client", members.to_str().unwrap(), notes.to_str().unwrap()]));
        assert!(refused.contains("notes.txt: exists, and is not a valid clients' key file"), "{refused}");
    }
    let ports = free_ports(4);
    let replicas =
        (0..3).map(|id| format!("[[replicas]]\nindex = {id}\naddress = \"127.0.0.1:{}\"\n", ports + id));
    let text = format!(
        "group = 1\ndurability = 'memory'\nkey_file = \"members.toml\"\nclient_key_file = \"clients.toml\"\n{}",
        replicas.collect::<String>()
    );
    let config = path("cluster.toml");
    write(&config, &text).unwrap();
    write(path("passwords"), "secret").unwrap();
    std::fs::set_permissions(path("passwords"), PermissionsExt::from_mode(0o600)).unwrap();
    let resp = format!("127.0.0.1:{}", ports + 3);
    let group = [0, 1, 2].map(|id| {
        let mut command = Command::new(program());
        command.args(["replica", "--backend", "udp", "--bootstrap", "--id", &id.to_string(), "--config"]);
        command.arg(&config).arg("--data-dir").arg(path(&id.to_string()));
        if id == 1 {
            command.args(["--resp", &resp]);
        }
        ReplicaProcess::spawn(command, &path(&format!("log-{id}"))).unwrap()
    });
    let client = |config: &Path, timeout_ms: &str, args: &[&str]| {
        run(&[&["client", "--config", config.to_str().unwrap(), "--timeout-ms", timeout_ms], args].concat())
    };
    let is_served = |config: &Path| client(config, "5000", &["get", "k"]).status.success();
    wait_until("a response", || client(&config, "5000", &["put", "k", "v"]).status.success());
    // This value needs several fragments.
    let long = "x".repeat(10_000);
    assert!(client(&config, "5000", &["put", "long", &long]).status.success());
    assert_eq!(stdout(&client(&config, "5000", &["get", "long"])).trim(), long);
    let mut redis = Redis::connect(resp.parse().unwrap());
    assert_eq!(redis.call(&["AUTH", "secret"]), "+OK");
    assert_eq!(redis.call(&["GET", "k"]), "v", "the Redis front end has the client key");

    // Clients with no key, or with another group's key, get no response.
    let keyless_config = path("without.toml");
    write(&keyless_config, text.replace("client_key_file = \"clients.toml\"\n", "")).unwrap();
    let (other_keys, other_client_keys) = (path("other.toml"), path("others.toml"));
    run_key_command(&["new"], &[&other_keys]);
    run_key_command(&["client"], &[&other_keys, &other_client_keys]);
    let wrong_key_config = path("with-other.toml");
    write(
        &wrong_key_config,
        text.replace("clients.toml", "others.toml") + "[timeouts]\nrequest_timeout_ms = 500\n",
    )
    .unwrap();
    for (config, hint) in [(&keyless_config, "used no client key"), (&wrong_key_config, "used key 1 from")] {
        for request in [&["get", "k"][..], &["put", "k", "w"], &["status"]] {
            let output = client(config, "400", request);
            assert!(!output.status.success() && stderr(&output).contains(hint), "{output:?}");
        }
    }
    let command =
        |config: &Path, args: &[&str]| run(&[args, &["--config", config.to_str().unwrap()]].concat());
    let file = path("store.backup");
    write(&file, "").unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    let backup = ["backup", file.to_str().unwrap()];
    assert!(command(&config, &backup).status.success());
    let admin_commands: [&[&str]; 9] = [
        &backup,
        &["restore", "--merge", backup[1]],
        &["reload"],
        &["stop", "--id", "0"],
        &["recover"],
        &["member", "list"],
        &["member", "remove", "2", "--timeout-s", "1"],
        &["member", "forget", "2", "--timeout-s", "1"],
        &["member", "upgrade", "--timeout-s", "1"],
    ];
    std::thread::scope(|scope| {
        for args in admin_commands {
            scope.spawn(|| {
                let output = command(&wrong_key_config, args);
                assert!(!output.status.success() && stderr(&output).contains("others.toml"), "{output:?}");
            });
        }
    });
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600, "a replaced file stays private");
    let check = |config: &Path| run(&["check", config.to_str().unwrap()]);
    assert!(stderr(&check(&wrong_key_config)).contains("key 1 matches no key"));
    let report = stdout(&check(&config));
    assert!(
        report.ends_with(
            "key 1 matches the key file\nAlready running, and can restart here: replica 0, 1, 2\n"
        ),
        "{report}"
    );
    let status = || stdout(&client(&config, "5000", &["status"]));
    assert!(!status().contains("encrypt"));

    // Rotate the group's key and the derived client key.
    let reload_all = |expected: &str| {
        for (id, replica) in group.iter().enumerate() {
            signal(replica.pid(), libc::SIGHUP);
            let log = path(&format!("log-{id}"));
            wait_until(expected, || read_to_string(&log).unwrap().contains(expected));
        }
    };
    run_key_command(&["add"], &[&members]);
    let report = stdout(&command(&config, &["reload"]));
    assert!(report.starts_with("Replica 0: keys: accepts 1 and 2, sends with 1"), "{report}");
    succeed(cli("key send").arg(&members).arg("2"));
    reload_all("accepts 1 and 2, sends with 2");
    assert!(is_served(&config), "the old key is valid until it is dropped");
    std::fs::copy(&clients, path("old.toml")).unwrap();
    run_key_command(&["client"], &[&members, &clients]);
    succeed(cli("key drop").arg(&members).arg("1"));
    reload_all("accepts 2, sends with 2");
    assert!(is_served(&config));
    assert_eq!(redis.call(&["GET", "k"]), "v");
    write(&wrong_key_config, text.replace("clients.toml", "old.toml")).unwrap();
    assert!(!client(&wrong_key_config, "400", &["get", "k"]).status.success());
    assert!(stderr(&check(&wrong_key_config)).contains("key 1 matches no key"));

    let file = members.to_str().unwrap();
    for (step, shown) in [
        (["add", file, "--encrypt"], "sends with 2, key 3 encrypts"),
        (["send", file, "3"], "sends with 3, key 3 encrypts"),
        (["drop", file, "2"], "sends with 3, encrypted"),
    ] {
        run_key_command(&step, &[]);
        assert!(command(&config, &["reload"]).status.success());
        run_key_command(&["client"], &[&members, &clients]);
        assert!(status().contains(shown), "{}", status());
    }
}
