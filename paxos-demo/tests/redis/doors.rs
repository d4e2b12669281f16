//! Clients that encrypt, and clients on the same machine: as redis-cli comes to a replica with these options.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use paxos_demo::cluster::Cluster;
use paxos_demo::config::ClusterConfig;
use paxos_demo::redis::Server;
use paxos_demo::redis::certificate::Certificate;
use paxos_demo::redis::connection::{self, Connection};
use paxos_demo::redis::doors::{Doors, Limits, UnixDoor};
use paxos_demo::redis::local::{Client, Shared};
use paxos_demo::redis::pipeline::Pipeline;
use paxos_demo::redis::remote::{Remote, Room};
use paxos_demo::session::Group;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::common::PATIENCE;
use super::*;

/// A certificate for `name`, which it signs itself.
fn certify(dir: &Path, name: &str) {
    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"])
        .args(["-days", "2", "-keyout", "key.pem", "-out", "cert.pem", "-subj", &format!("/CN={name}")])
        .args(["-addext", &format!("subjectAltName=DNS:{name},IP:127.0.0.1")])
        .current_dir(dir)
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

fn cli(dir: &Path, arguments: &[&str]) -> String {
    let output = Command::new("redis-cli").args(arguments).current_dir(dir).output();
    let output = output.expect("redis-cli runs: scripts/setup installs redis-tools");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
}

fn serve(cluster: &Cluster, dir: &Path) -> (Server, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let certificate = Certificate::load(&dir.join("cert.pem"), &dir.join("key.pem")).unwrap();
    let unix = UnixDoor::at(&dir.join("redis.sock")).unwrap();
    let doors = Doors { tls: Some((listener, certificate)), unix: Some(unix), ..Doors::default() };
    (Server::open(doors, cluster.group(), 0, None).unwrap(), address)
}

#[test]
fn clients_may_encrypt_or_use_a_socket_of_this_machine() {
    let cluster = cluster();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    certify(dir, "one");
    let (server, address) = serve(&cluster, dir);
    assert_eq!(server.address(), address);
    let port = address.port().to_string();
    let by_tls = |words: &[&str]| {
        cli(dir, &[&["-h", "127.0.0.1", "-p", &port, "--tls", "--cacert", "cert.pem"], words].concat())
    };
    assert_eq!(by_tls(&["SET", "k", "v"]), "OK");
    assert_eq!(cli(dir, &["-s", "redis.sock", "GET", "k"]), "v");
    let long = "x".repeat(100_000);
    assert_eq!(by_tls(&["SET", "long", &long]), "OK");
    assert_eq!(by_tls(&["GET", "long"]), long);

    // Whoever does not encrypt gets nothing, and holds nobody up.
    let silent = TcpStream::connect(address).unwrap();
    let mut in_clear = TcpStream::connect(address).unwrap();
    in_clear.write_all(b"PING\r\n").unwrap();
    let mut said = Vec::new();
    // It may be told why, and by a reset.
    let _ = in_clear.read_to_end(&mut said);
    assert!(said.len() < 10 && !said.starts_with(b"+"), "{said:?}");

    // A renewed certificate is shown to the next client; one that cannot be used is not.
    certify(dir, "two");
    assert_eq!(by_tls(&["GET", "k"]), "v");
    std::fs::copy(dir.join("cert.pem"), dir.join("good.pem")).unwrap();
    std::fs::write(dir.join("cert.pem"), "nonsense").unwrap();
    let with_good = ["-h", "127.0.0.1", "-p", &port, "--tls", "--cacert", "good.pem", "GET", "k"];
    assert_eq!(cli(dir, &with_good), "v");
    drop(silent);

    drop(server);
    assert!(!dir.join("redis.sock").exists(), "it goes with its server");
}

/// What carries the bytes may keep some of them until it is told to hand them on, as TLS does.
#[test]
fn no_end_of_a_reply_is_kept_back() {
    let group = Group::new(&ClusterConfig::new(1, vec![([127, 0, 0, 1], 1).into()]));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (ours, mut theirs) = tokio::net::UnixStream::pair().unwrap();
        let shared = Shared {
            clients: Default::default(),
            clients_max: 1,
            served: Default::default(),
            commands: Default::default(),
            errors: Default::default(),
            said: Default::default(),
            started: Instant::now(),
            replica: 0,
            port: 0,
            scripts: Default::default(),
            passwords: Default::default(),
        };
        let remote = Remote::open(Arc::new(group), 0, Room::default()).await.unwrap();
        let (client, pipeline) = (Client::new(Arc::new(shared), 1), Pipeline::new(remote));
        let stream = tokio::io::BufStream::new(ours);
        let mut connection = Connection::new(stream, client, pipeline, connection::budget(1 << 20));
        theirs.write_all(b"ECHO hello\r\n").await.unwrap();
        let mut reply = [0; 11];
        tokio::select! {
            _ = connection.serve() => panic!("it goes on"),
            read = timeout(PATIENCE, theirs.read_exact(&mut reply)) => drop(read.expect("a reply").unwrap()),
        }
        assert_eq!(&reply, b"$5\r\nhello\r\n");
    });
}

#[test]
fn what_cannot_be_a_door_is_said() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    certify(dir, "one");
    let load = || Certificate::load(&dir.join("cert.pem"), &dir.join("key.pem")).map(drop);
    load().unwrap();
    std::fs::set_permissions(dir.join("key.pem"), std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(load().unwrap_err().to_string().contains("chmod 600"));
    std::fs::remove_file(dir.join("key.pem")).unwrap();
    assert!(load().unwrap_err().to_string().contains("No such file"));

    let path = dir.join("redis.sock");
    std::fs::write(&path, "somebody's").unwrap();
    UnixDoor::at(&path).unwrap_err();
    assert_eq!(std::fs::read(&path).unwrap(), b"somebody's");
    std::fs::remove_file(&path).unwrap();
    // A server that was killed leaves its own.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let door = UnixDoor::at(&path).unwrap();
    UnixStream::connect(&path).unwrap();
    UnixDoor::at(&path).unwrap_err();
    drop(door);
}

#[test]
fn who_runs_a_server_says_how_much_of_it_clients_may_take() {
    let cluster = cluster();
    let limits = Limits { connections: 2, argument_bytes: 100, ..Limits::default() };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let doors = Doors { tcp: Some(listener), limits, ..Doors::default() };
    let server = Server::open(doors, cluster.group(), 0, None).unwrap();
    let mut clients = [(); 2].map(|()| Redis::connect(server.address()));
    for client in &mut clients {
        assert_eq!(client.call(&["SET", "k", &"v".repeat(100)]), "+OK");
    }
    assert_eq!(Redis::connect(server.address()).reply(), "-ERR max number of clients reached");
    let [client, _] = &mut clients;
    let refused = client.call(&["SET", "k", &"v".repeat(101)]);
    assert!(refused.contains("the limits are 100 bytes per argument"), "{refused}");
    client.send(format!("SET k {}\r\n", "v".repeat(101)).as_bytes());
    assert!(client.reply().contains("the limits are 100 bytes per argument"));
    assert_eq!(client.call(&["STRLEN", "k"]), ":100", "the connection goes on");
}
