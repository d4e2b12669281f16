//! Tests of the command line that both examples share.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

use electrode_replica::Group;
use electrode_testkit::KillOnDrop;

use super::eventually;

const PROGRAM: &str = env!("CARGO_BIN_EXE_sqlite");

#[track_caller]
fn assert_refused(command: &mut Command, cause: &str) {
    let output = command.output().unwrap();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause),
        "{output:?}"
    );
}

#[test]
fn mistyped_directory_starts_no_empty_database() {
    // The loopback group has fixed ports, so it gets a network namespace.
    if !Command::new("unshare").args(["--net", "true"]).status().is_ok_and(|status| status.success()) {
        return electrode_testkit::skip("a mistyped directory", "it needs root");
    }
    let dir = tempfile::tempdir().unwrap();
    let script = r#"ip link set lo up && exec timeout 60 "$0" mistyped"#;
    assert_refused(
        Command::new("unshare").args(["--net", "sh", "-c", script, PROGRAM]).current_dir(&dir),
        "bootstrap",
    );
}

#[test]
fn group_with_keys_serves_only_its_own_user() {
    let dir = tempfile::tempdir().unwrap();
    let address = Group::loopback(1).unwrap().replicas[0];
    Group::init(dir.path().join("cluster.toml"), [address]).unwrap();
    let member = |flags: &str| {
        let mut command = Command::new("sh");
        let script = format!(r#"umask 0 && exec "$0" data --config cluster.toml --id 0 {flags}"#);
        command.args(["-c", &script, PROGRAM]).current_dir(&dir);
        command
    };
    assert_refused(&mut member("--bootstrap"), "use --socket");
    assert!(!dir.path().join("data").exists());

    // The second start finds the socket of the first.
    let socket = dir.path().join("http.sock");
    for flags in ["--socket http.sock --bootstrap", "--socket http.sock"] {
        let _member = KillOnDrop(member(flags).spawn().unwrap());
        eventually(|| {
            let (mut stream, mut response) = (UnixStream::connect(&socket).ok()?, String::new());
            stream.write_all(b"POST /execute HTTP/1.0\r\ncontent-length: 14\r\n\r\n[[\"SELECT 7\"]]").ok()?;
            stream.read_to_string(&mut response).ok()?;
            response.ends_with("[[[7]]]").then_some(())
        });
        assert_eq!(socket.metadata().unwrap().mode() & 0o777, 0o600);
        assert!(TcpStream::connect(address).is_err());
    }
}
