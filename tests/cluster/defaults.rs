//! The program refuses settings that lose data or admit strangers, before it changes any file.

use std::fs;
use std::path::Path;
use std::process::Output;

use crate::harness::*;

/// No host has an address of this documentation range, so a start that is not refused fails to bind.
const ON_NETWORK: &str = "replicas = [{ index = 0, address = '192.0.2.1:7100' }]";
const ON_LOOPBACK: &str = "replicas = [{ index = 0, address = '127.0.0.1:7100' }]";
const DISK: &str = "durability = 'disk'";
const MEMBER_KEY: &str = "key_file = 'keys.toml'";
const BOTH_KEYS: &str = "key_file = 'keys.toml'\nclient_key_file = 'clients.toml'";

fn run_in(dir: &Path, line: &str) -> Output {
    cli(line).current_dir(dir).output().unwrap()
}

fn files(dir: &Path) -> Vec<(std::ffi::OsString, Vec<u8>)> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let mut files: Vec<_> =
        entries.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap())).collect();
    files.sort();
    files
}

#[test]
fn init_never_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    assert_exit(&run_in(dir.path(), "init 192.0.2.1:7100 192.0.2.2"), 1, "not an address and port");
    assert_eq!(files(dir.path()), []);
    succeed(cli("init 192.0.2.1:7100 192.0.2.2:7100").current_dir(&dir));
    let written = files(dir.path());
    assert_eq!(
        written.iter().map(|(name, _)| name).collect::<Vec<_>>(),
        ["clients.toml", "cluster.toml", "keys.toml"]
    );
    assert_exit(&run_in(dir.path(), "init 192.0.2.3:7100"), 1, "already exists");
    assert_eq!(files(dir.path()), written);
}

#[test]
fn unsafe_start_names_the_line_that_allows_it() {
    let (dir, volatile) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
    succeed(cli("init 192.0.2.1:7100").current_dir(&dir));
    fs::copy(dir.path().join("keys.toml"), dir.path().join("passwords")).unwrap();
    fs::write(dir.path().join("passwords"), "secret\n").unwrap();
    let on_tmpfs = format!("--data-dir {}/data", volatile.path().display());
    for (lines, flags, cause) in [
        (&[ON_LOOPBACK][..], "--data-dir data", "`durability = \"memory\"`"),
        (&[ON_NETWORK], "--data-dir data", "`protected = false`"),
        (&[DISK, ON_NETWORK], "--data-dir data", "`protected = false`"),
        (&[DISK, MEMBER_KEY, ON_NETWORK], "--data-dir data", "client_key_file"),
        (&["durability = 'memory'", BOTH_KEYS, ON_NETWORK], "", "--data-dir"),
        (&["durability = 'memory'\nprotected = false", ON_NETWORK], "", "--data-dir"),
        (&[DISK, BOTH_KEYS, ON_NETWORK], &on_tmpfs, "tmpfs"),
        (&[DISK, BOTH_KEYS, ON_LOOPBACK], "--data-dir data --resp 192.0.2.1:7000", "--resp-passwords"),
        (
            &[DISK, ON_LOOPBACK],
            "--data-dir data --resp 127.0.0.1:7000 --resp-passwords passwords",
            "client_key_file",
        ),
    ] {
        fs::write(dir.path().join("cluster.toml"), format!("group = 1\n{}", lines.join("\n"))).unwrap();
        let before = files(dir.path());
        let output = run_in(dir.path(), &format!("replica --config cluster.toml --id 0 --bootstrap {flags}"));
        assert_exit(&output, 1, cause);
        assert!(files(dir.path()) == before && files(volatile.path()).is_empty(), "{lines:?} {flags}");
    }
}

#[test]
fn leftover_bootstrap_flag_stops_a_restart() {
    let mut group = LoopbackGroup::new(1, |config| config.durability = Durability::Disk);
    group.start_with(0, "--bootstrap");
    group.await_success("client put key value");
    group.running[0].take().unwrap().terminate();
    let before = files(&group.dir.path().join("disk-0/data"));
    assert_exit(&group.run("replica --id 0 --data-dir disk-0/data --bootstrap"), 1, "remove --bootstrap");
    assert!(files(&group.dir.path().join("disk-0/data")) == before);
    group.start_with(0, "");
    wait_until("the value", || stdout(&group.run("client get key")).contains("value"));
}

/// Release 0.1.6 let a member of a `memory` group run without a directory.
#[test]
fn member_without_a_directory_gets_one_as_a_replacement() {
    let mut group = LoopbackGroup::new(3, |_| {});
    for id in 0..3 {
        let mut replica = group.command(&format!("replica --id {id} --backend udp --bootstrap"));
        group.running[id] = Some(KillOnDrop(replica.stdout(std::process::Stdio::null()).spawn().unwrap()));
    }
    group.await_success("client put key value");
    for id in 0..3 {
        group.await_success("client status --wait safe");
        group.running[id].take().unwrap().terminate();
        group.start_with(id, "--replace");
    }
    wait_until("the value", || stdout(&group.run("client get key")).contains("value"));
}
