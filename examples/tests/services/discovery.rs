//! Tests of the discovery example, with the commands of its README.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use electrode_replica::Group;

use super::timeout;

/// A process that is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn spawn(dir: &Path, arguments: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_discovery"));
    Process(
        command
            .current_dir(dir)
            .arg("cluster.toml")
            .args(arguments.split(' '))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    )
}

#[test]
fn lease_outlives_an_outage_and_its_end_reaches_a_watcher() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (dir, group) = (dir.path(), Group::loopback(3).unwrap());
    let addresses = Vec::from_iter(group.replicas.iter().map(ToString::to_string)).join(" ");
    assert!(spawn(dir, &format!("init {addresses}")).0.wait().unwrap().success());
    let serve = |flags| [0, 1, 2].map(|id| spawn(dir, &format!("serve {id} data{id}{flags}")));
    let members = serve(" --bootstrap");

    let (mut watcher, (sender, lines)) = (spawn(dir, "watch web"), mpsc::channel());
    let output = BufReader::new(watcher.0.stdout.take().unwrap());
    thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
    let expect = |line| assert_eq!(lines.recv_timeout(timeout()).unwrap(), line);
    expect("All([])");
    let first = spawn(dir, "register web a:80 --ttl-ms 4000");
    expect(r#"Changes([("a:80", true)])"#);

    drop(members);
    thread::sleep(Duration::from_secs(5));
    let _members = serve("");
    let _second = spawn(dir, "register web b:80 --ttl-ms 600000");
    expect(r#"Changes([("b:80", true)])"#);
    drop(first);
    expect(r#"Changes([("a:80", false)])"#);
}
