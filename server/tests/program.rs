//! The deployed executable. The integration tests run the same commands in `paxos-demo`, which has a command line of its own.

use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};

fn server(line: &str, dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_electrode-server"));
    command.args(line.split(' ')).current_dir(dir).stdin(Stdio::null());
    command
}

#[test]
fn help_lists_only_the_commands_of_operators() {
    let help = String::from_utf8(server("--help", Path::new(".")).output().unwrap().stdout).unwrap();
    let (about, commands) = help.split_once("Commands:\n").unwrap();
    let names = commands
        .lines()
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.split_whitespace().next());
    assert_eq!(
        names.collect::<Vec<_>>().join(" "),
        "replica init bootstrap check client stop reload member backup restore adopt key recover transfer-leader completions help"
    );
    assert!(!about.contains("benchmark"), "{about}");
}

#[test]
fn replica_cannot_emulate_a_disk() {
    for option in ["--bench-sync-us", "--bench-stall-one-in", "--bench-stall-us"] {
        let output = server(&format!("replica --id 0 {option} 1"), Path::new(".")).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains(&format!("unexpected argument '{option}'")), "{error}");
    }
}

#[test]
fn replica_serves_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    let address = UdpSocket::bind("127.83.20.1:0").unwrap().local_addr().unwrap();
    let config =
        format!("group = 1\ndurability = 'disk'\nreplicas = [{{ index = 0, address = '{address}' }}]\n");
    std::fs::write(dir.path().join("cluster.toml"), config).unwrap();
    let mut replica =
        server("replica --id 0 --backend udp --data-dir data --bootstrap", dir.path()).spawn().unwrap();
    let run = |line| server(line, dir.path()).output().unwrap();
    let put = run("client --timeout-ms 60000 put greeting hello");
    let (get, stop) = (run("client --timeout-ms 60000 get greeting"), run("stop --id 0 --force"));
    if !stop.status.success() {
        replica.kill().unwrap();
    }
    assert!(replica.wait().unwrap().success(), "{stop:?}");
    assert_eq!(get.stdout.trim_ascii(), b"hello", "{put:?} {get:?}");
}
