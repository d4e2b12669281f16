//! Clients that need a key, too.

use std::fs::{read_to_string, write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use paxos_demo::cluster::process::ReplicaProcess;

use crate::common::{Redis, free_ports, program, run, signal, stderr, stdout, wait_for};

fn key(arguments: &[&str], files: &[&Path]) {
    let done = Command::new(program()).arg("key").args(arguments).args(files).output().unwrap();
    assert!(done.status.success(), "{}", stderr(&done));
}

#[test]
fn who_has_no_key_is_not_heard() {
    let temp = tempfile::tempdir().unwrap();
    let at = |name: &str| temp.path().join(name);
    let (members, clients) = (at("members.toml"), at("clients.toml"));
    key(&["new"], &[&members]);
    key(&["client"], &[&members, &clients]);
    // Neither the group's own file nor anything else is written over.
    let notes = at("notes.txt");
    write(&notes, "mine").unwrap();
    std::fs::set_permissions(&notes, PermissionsExt::from_mode(0o600)).unwrap();
    for taken in [&members, &notes] {
        let before = std::fs::read(taken).unwrap();
        let refused =
            Command::new(program()).args(["key", "client"]).args([&members, taken]).output().unwrap();
        assert!(!refused.status.success() && std::fs::read(taken).unwrap() == before, "{}", stderr(&refused));
    }
    let ports = free_ports(4);
    let replicas =
        (0..3).map(|id| format!("[[replicas]]\nindex = {id}\naddress = \"127.0.0.1:{}\"\n", ports + id));
    let text = format!(
        "group = 1\nkey_file = \"members.toml\"\nclient_key_file = \"clients.toml\"\n{}",
        replicas.collect::<String>()
    );
    let config = at("cluster.toml");
    write(&config, &text).unwrap();
    let resp = format!("127.0.0.1:{}", ports + 3);
    let group = [0, 1, 2].map(|id| {
        let mut command = Command::new(program());
        command.args(["replica", "--backend", "udp", "--bootstrap", "--id", &id.to_string(), "--config"]);
        command.arg(&config).arg("--data-dir").arg(at(&id.to_string()));
        if id == 1 {
            command.args(["--resp", &resp]);
        }
        ReplicaProcess::spawn(command, &at(&format!("log-{id}"))).unwrap()
    });
    let ask = |config: &Path, patience_ms: &str, words: &[&str]| {
        run(&[&["client", "--config", config.to_str().unwrap(), "--timeout-ms", patience_ms], words].concat())
    };
    let is_served = |config: &Path| ask(config, "5000", &["get", "k"]).status.success();
    wait_for("an answer", || ask(&config, "5000", &["put", "k", "v"]).status.success().then_some(()));
    // Long enough to travel in parts.
    let long = "x".repeat(10_000);
    assert!(ask(&config, "5000", &["put", "long", &long]).status.success());
    assert_eq!(stdout(&ask(&config, "5000", &["get", "long"])).trim(), long);
    assert_eq!(Redis::connect(resp.parse().unwrap()).call(&["GET", "k"]), "v", "its replica knows the key");

    // Without the line a client has none; and that of another group is worth nothing.
    let without = at("without.toml");
    write(&without, text.replace("client_key_file = \"clients.toml\"\n", "")).unwrap();
    let (other, others) = (at("other.toml"), at("others.toml"));
    key(&["new"], &[&other]);
    key(&["client"], &[&other, &others]);
    let with_other = at("with-other.toml");
    write(
        &with_other,
        text.replace("clients.toml", "others.toml") + "[timeouts]\nrequest_timeout_ms = 500\n",
    )
    .unwrap();
    for (config, hint) in [(&without, "used no client key"), (&with_other, "used key 1 from")] {
        for request in [&["get", "k"][..], &["put", "k", "w"], &["status"]] {
            let output = ask(config, "400", request);
            assert!(!output.status.success() && stderr(&output).contains(hint), "{output:?}");
        }
    }
    let command =
        |config: &Path, words: &[&str]| run(&[words, &["--config", config.to_str().unwrap()]].concat());
    let backup = ["backup", notes.to_str().unwrap()];
    assert!(command(&config, &backup).status.success());
    let unanswered: [&[&str]; 9] = [
        &backup,
        &["restore", backup[1]],
        &["reload"],
        &["stop", "--id", "0"],
        &["recover"],
        &["member", "list"],
        &["member", "remove", "2", "--timeout-s", "1"],
        &["member", "forget", "2", "--timeout-s", "1"],
        &["member", "upgrade", "--timeout-s", "1"],
    ];
    std::thread::scope(|scope| {
        for words in unanswered {
            scope.spawn(|| {
                let output = command(&with_other, words);
                assert!(!output.status.success() && stderr(&output).contains("others.toml"), "{output:?}");
            });
        }
    });
    assert_eq!(
        notes.metadata().unwrap().permissions().mode() & 0o777,
        0o600,
        "a replaced file stays private"
    );
    let check = |config: &Path| run(&["check", config.to_str().unwrap()]);
    assert!(stderr(&check(&with_other)).contains("key 1 matches no key"));
    let report = stdout(&check(&config));
    assert!(
        report.ends_with(
            "key 1 matches the key file\nAlready running, and can restart here: replica 0, 1, 2\n"
        ),
        "{report}"
    );
    let status = || stdout(&ask(&config, "5000", &["status"]));
    assert!(!status().contains("encrypt"));

    // The group's key changes, and the clients' with it.
    let renew = |said: &str| {
        for (id, replica) in group.iter().enumerate() {
            signal(replica.pid(), libc::SIGHUP);
            let log = at(&format!("log-{id}"));
            wait_for(said, || read_to_string(&log).unwrap().contains(said).then_some(()));
        }
    };
    key(&["add"], &[&members]);
    let report = stdout(&command(&config, &["reload"]));
    assert!(report.starts_with("Replica 0: keys: accepts 1 and 2, sends with 1"), "{report}");
    let add = Command::new(program()).args(["key", "send"]).arg(&members).arg("2").output().unwrap();
    assert!(add.status.success());
    renew("accepts 1 and 2, sends with 2");
    assert!(is_served(&config), "the key of before is good until it is dropped");
    std::fs::copy(&clients, at("old.toml")).unwrap();
    key(&["client"], &[&members, &clients]);
    let drop = Command::new(program()).args(["key", "drop"]).arg(&members).arg("1").output().unwrap();
    assert!(drop.status.success());
    renew("accepts 2, sends with 2");
    assert!(is_served(&config));
    assert_eq!(Redis::connect(resp.parse().unwrap()).call(&["GET", "k"]), "v");
    write(&with_other, text.replace("clients.toml", "old.toml")).unwrap();
    assert!(!ask(&with_other, "400", &["get", "k"]).status.success());
    assert!(stderr(&check(&with_other)).contains("key 1 matches no key"));

    let file = members.to_str().unwrap();
    for (step, shown) in [
        (["add", file, "--encrypt"], "sends with 2, key 3 encrypts"),
        (["send", file, "3"], "sends with 3, key 3 encrypts"),
        (["drop", file, "2"], "sends with 3, encrypted"),
    ] {
        key(&step, &[]);
        assert!(command(&config, &["reload"]).status.success());
        key(&["client"], &[&members, &clients]);
        assert!(status().contains(shown), "{}", status());
    }
}
