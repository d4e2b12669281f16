//! Tests of AUTH and the password file.

use std::fs::{Permissions, set_permissions, write};
use std::net::TcpListener;

use electrode_server::redis::Server;
use electrode_server::redis::listeners::Listeners;
use electrode_server::redis::passwords::Passwords;
use electrode_testkit::KillOnDrop;

use super::*;

#[test]
fn unauthenticated_requests_are_rejected() {
    let cluster = cluster();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("passwords");
    write(&path, "old\nnew\n").unwrap();
    set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let passwords = Passwords::in_file(&path).unwrap();
    let listeners = Listeners { tcp: Some(listener), passwords, ..Listeners::default() };
    let server = Server::open(listeners, cluster.group(), 0, None).unwrap();
    let connect = || Redis::connect(server.address());

    let mut client = connect();
    for args in [
        &["SET", "k", "v"][..],
        &["PING"],
        &["INFO"],
        &["MULTI"],
        &["EVAL", "return 1", "0"],
        &["WATCH", "k"],
    ] {
        assert_eq!(client.call(args), "-NOAUTH Authentication required.", "{args:?}");
    }
    assert!(client.call(&["HELLO", "3"]).starts_with("-NOAUTH HELLO must be called"));
    assert!(client.call(&["AUTH", "ol"]).starts_with("-WRONGPASS"));
    assert!(client.call(&["AUTH", "root", "old"]).starts_with("-WRONGPASS"));
    assert_eq!(client.call(&["GET", "k"]), "-NOAUTH Authentication required.");
    assert_eq!(client.call(&["AUTH", "old"]), "+OK");
    assert_eq!(client.call(&["GET", "k"]), "(nil)", "the rejected SET had no effect");
    assert_eq!(client.call(&["AUTH", "default", "new"]), "+OK");
    assert_eq!(client.call(&["RESET"]), "+RESET");
    assert_eq!(client.call(&["GET", "k"]), "-NOAUTH Authentication required.");

    let mut hello_client = connect();
    hello_client.send(b"HELLO 2 AUTH default new SETNAME me\r\n");
    let greeting: Vec<String> = (0..15).map(|_| hello_client.reply()).collect();
    assert_eq!(greeting[..2], ["*14", "server"]);
    assert_eq!(hello_client.call(&["CLIENT", "GETNAME"]), "me");
    // A removed password is rejected, but authenticated connections stay open.
    write(&path, "new").unwrap();
    assert!(connect().call(&["AUTH", "old"]).starts_with("-WRONGPASS"));
    assert_eq!(hello_client.call(&["PING"]), "+PONG");

    let mut long = connect();
    long.send(&request(&[b"SET", b"k", &[b'x'; 100_000]]));
    assert_eq!(long.reply(), "-NOAUTH Authentication required.");
    assert!(long.is_closed());
}

#[test]
fn protected_group_requires_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    electrode_replica::Group::loopback(1).unwrap().save(&file).unwrap();
    // 192.0.2.1 is reserved for documentation.
    for listener in ["--resp", "--resp-tls"] {
        let mut replica = vec!["replica", "--id", "0", "--bootstrap", "--config", file.to_str().unwrap()];
        replica.extend([listener, "192.0.2.1:7000"]);
        if listener == "--resp-tls" {
            replica.extend(["--resp-cert", "c.pem", "--resp-key", "k.pem"]);
        }
        let refused = common::run(&replica);
        let stderr = common::stderr(&refused);
        assert!(
            !refused.status.success() && stderr.contains("would need no password on 192.0.2.1:7000"),
            "{stderr}"
        );
    }
}

#[test]
fn passwords_require_authenticated_udp() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let mut group = electrode_replica::Group::loopback(1).unwrap();
    for key_file in [None, Some("keys.toml".into())] {
        group.key_file = key_file;
        group.save(&file).unwrap();
        let mut replica = vec!["replica", "--id", "0", "--bootstrap", "--config", file.to_str().unwrap()];
        replica.extend(["--resp", "127.0.0.1:0", "--resp-passwords", "passwords"]);
        let refused = common::run(&replica);
        let stderr = common::stderr(&refused);
        assert!(!refused.status.success() && stderr.contains("would be unauthenticated"), "{stderr}");
        assert!(stderr.contains("`protected = false`"), "{stderr}");
    }
}

#[test]
fn comments_are_reported_and_never_log_in() {
    let dir = tempfile::tempdir().unwrap();
    let [config, passwords, log] = ["cluster.toml", "passwords", "log"].map(|name| dir.path().join(name));
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], free_ports(1)));
    common::unprotected(electrode_replica::Durability::Memory, vec![address]).save(&config).unwrap();
    write(&passwords, "one\n\n#s3cret\n").unwrap();
    set_permissions(&passwords, Permissions::from_mode(0o600)).unwrap();
    let output = std::fs::File::create(&log).unwrap();
    let mut command = std::process::Command::new(common::program());
    command.args(["replica", "--backend", "udp", "--id", "0", "--resp", &address.to_string()]);
    command.arg("--config").arg(&config).arg("--resp-passwords").arg(&passwords);
    let _replica = KillOnDrop(command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap());
    let logged = || std::fs::read_to_string(&log).unwrap();
    let await_log = |text: &str| common::wait_for(text, || logged().contains(text).then_some(()));
    await_log("line 3 is a comment");
    // The replica reads the passwords before it listens.
    common::wait_for("the Redis listener", || std::net::TcpStream::connect(address).ok());
    let mut client = Redis::connect(address);
    assert!(client.call(&["AUTH", "#s3cret"]).starts_with("-WRONGPASS"));

    // The operator learns of a bad file before any client does, and no earlier password keeps working.
    write(&passwords, "two \n").unwrap();
    await_log("No Redis client can log in");
    let refusal = client.call(&["AUTH", "one"]);
    assert!(refusal.starts_with("-ERR") && !refusal.contains('/'), "{refusal}");

    write(&passwords, "#\none\n").unwrap();
    let reloaded = common::wait_for("the replica to answer", || {
        Some(common::run(&["reload", "--config", config.to_str().unwrap()]))
            .filter(|reload| reload.status.success())
    });
    assert!(common::stdout(&reloaded).contains("line 1 is a comment"), "{reloaded:?}");
    await_log("line 1 is a comment");

    write(&passwords, "one\n// old\n; older\n").unwrap();
    assert_eq!(client.call(&["AUTH", "one"]), "+OK");
    await_log("line 2 is a comment, so it is no password; line 3 is a comment");
    assert!(!logged().contains("s3cret"));
}
