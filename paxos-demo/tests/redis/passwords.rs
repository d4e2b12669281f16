//! AUTH: a listener with passwords answers only those who know one.

use std::fs::{Permissions, set_permissions, write};
use std::net::TcpListener;

use paxos_demo::config::ClusterConfig;
use paxos_demo::redis::Server;
use paxos_demo::redis::doors::Doors;
use paxos_demo::redis::passwords::Passwords;

use super::*;

#[test]
fn who_knows_no_password_gets_nothing() {
    let cluster = cluster();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("passwords");
    write(&path, "old\nnew\n").unwrap();
    set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let passwords = Passwords::in_file(&path).unwrap();
    let doors = Doors { tcp: Some(listener), passwords, ..Doors::default() };
    let server = Server::open(doors, cluster.group(), 0, None).unwrap();
    let connect = || Redis::connect(server.address());

    let mut client = connect();
    for words in [
        &["SET", "k", "v"][..],
        &["PING"],
        &["INFO"],
        &["MULTI"],
        &["EVAL", "return 1", "0"],
        &["WATCH", "k"],
    ] {
        assert_eq!(client.call(words), "-NOAUTH Authentication required.", "{words:?}");
    }
    assert!(client.call(&["HELLO", "3"]).starts_with("-NOAUTH HELLO must be called"));
    assert!(client.call(&["AUTH", "ol"]).starts_with("-WRONGPASS"));
    assert!(client.call(&["AUTH", "root", "old"]).starts_with("-WRONGPASS"));
    assert_eq!(client.call(&["GET", "k"]), "-NOAUTH Authentication required.");
    assert_eq!(client.call(&["AUTH", "old"]), "+OK");
    assert_eq!(client.call(&["GET", "k"]), "(nil)", "nothing was done before");
    assert_eq!(client.call(&["AUTH", "default", "new"]), "+OK");
    assert_eq!(client.call(&["RESET"]), "+RESET");
    assert_eq!(client.call(&["GET", "k"]), "-NOAUTH Authentication required.");

    let mut greeted = connect();
    greeted.send(b"HELLO 2 AUTH default new SETNAME me\r\n");
    let greeting: Vec<String> = (0..15).map(|_| greeted.reply()).collect();
    assert_eq!(greeting[..2], ["*14", "server"]);
    assert_eq!(greeted.call(&["CLIENT", "GETNAME"]), "me");
    // What is known no more lets nobody in, and those that are there stay.
    write(&path, "new").unwrap();
    assert!(connect().call(&["AUTH", "old"]).starts_with("-WRONGPASS"));
    assert_eq!(greeted.call(&["PING"]), "+PONG");

    let mut long = connect();
    long.send(&request(&[b"SET", b"k", &[b'x'; 100_000]]));
    assert_eq!(long.reply(), "-NOAUTH Authentication required.");
    assert!(long.is_closed());
}

#[test]
fn a_protected_group_lets_nobody_in_without_one() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let mut config = ClusterConfig::new(7, vec![([127, 0, 0, 1], 7100).into()]);
    config.protected = true;
    config.save(&file).unwrap();
    // An address that no host has.
    for listener in ["--resp", "--resp-tls"] {
        let mut replica = vec!["replica", "--id", "0", "--bootstrap", "--config", file.to_str().unwrap()];
        replica.extend([listener, "192.0.2.1:7000"]);
        if listener == "--resp-tls" {
            replica.extend(["--resp-cert", "c.pem", "--resp-key", "k.pem"]);
        }
        let refused = common::run(&replica);
        let said = common::stderr(&refused);
        assert!(
            !refused.status.success() && said.contains("would need no password on 192.0.2.1:7000"),
            "{said}"
        );
    }
}

#[test]
fn nobody_goes_round_the_passwords_over_udp() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    // The first is an address that no host has.
    for (host, protected) in [([192, 0, 2, 1], false), ([127, 0, 0, 1], true)] {
        ClusterConfig { protected, ..ClusterConfig::new(7, vec![(host, 7100).into()]) }.save(&file).unwrap();
        let mut replica = vec!["replica", "--id", "0", "--bootstrap", "--config", file.to_str().unwrap()];
        replica.extend(["--resp", "127.0.0.1:0", "--resp-passwords", "passwords"]);
        let refused = common::run(&replica);
        let said = common::stderr(&refused);
        assert!(!refused.status.success() && said.contains(".1:7100 would be unauthenticated"), "{said}");
    }
}

struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_password_that_looks_like_a_comment_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let [config, passwords, log] = ["cluster.toml", "passwords", "log"].map(|name| dir.path().join(name));
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], free_ports(1)));
    ClusterConfig::new(7, vec![address]).save(&config).unwrap();
    write(&passwords, "one\n\n#s3cret\n").unwrap();
    set_permissions(&passwords, Permissions::from_mode(0o600)).unwrap();
    let output = std::fs::File::create(&log).unwrap();
    let mut command = std::process::Command::new(common::program());
    command.args(["replica", "--backend", "udp", "--id", "0", "--resp", &address.to_string()]);
    command.arg("--config").arg(&config).arg("--resp-passwords").arg(&passwords);
    let _replica = KillOnDrop(command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap());
    let logged = || std::fs::read_to_string(&log).unwrap();
    let await_log = |text: &str| common::wait_for(text, || logged().contains(text).then_some(()));
    await_log("line 3 looks like a comment");
    // The replica reads the passwords before it listens.
    common::wait_for("the Redis listener", || std::net::TcpStream::connect(address).ok());
    let mut client = Redis::connect(address);
    assert_eq!(client.call(&["AUTH", "#s3cret"]), "+OK", "existing passwords stay valid");

    write(&passwords, "#\none\n").unwrap();
    let reloaded = common::wait_for("the replica to answer", || {
        Some(common::run(&["reload", "--config", config.to_str().unwrap()])).filter(|it| it.status.success())
    });
    assert!(common::stdout(&reloaded).contains("line 1 looks like a comment"), "{reloaded:?}");
    await_log("line 1 looks like a comment");

    write(&passwords, "one\n// old\n; older\n").unwrap();
    assert_eq!(client.call(&["AUTH", "one"]), "+OK");
    await_log("lines 2, 3 look like comments");
    assert!(!logged().contains("s3cret"));
}
