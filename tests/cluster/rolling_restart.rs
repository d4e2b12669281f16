//! `paxos-demo cluster --rolling-restart`, which upgrades a cluster while it serves.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use electrode::fabric::NetNs;
use electrode_store::session::Group;
use paxos_demo::lab::cluster::ready::ReadyFile;
use tempfile::TempDir;

use crate::harness::*;

/// A `paxos-demo cluster` that was started through a symlink, which the test can replace.
struct Testbed {
    temp: TempDir,
    cluster: Child,
    ready: ReadyFile,
}

impl Testbed {
    fn start(replicas: u16) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let symlink = temp.path().join("program");
        let copy = "ln -L \"$1\" \"$2-1\" 2>/dev/null || cp \"$1\" \"$2-1\"; ln -s program-1 \"$2\"";
        sh(copy, &[&program(), &symlink]);
        let file = temp.path().join("ready.json");
        let mut command = Command::new(symlink);
        command.args([
            "cluster",
            "--backend",
            "udp",
            "--durability",
            "memory",
            "--replicas",
            &replicas.to_string(),
        ]);
        command.args(["--resp-port", &free_ports(replicas).to_string()]);
        command.arg("--data-dir").arg(temp.path().join("data")).arg("--ready-file").arg(&file);
        let cluster = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        let ready =
            wait_for("the ready file", || serde_json::from_str(&std::fs::read_to_string(&file).ok()?).ok());
        Self { temp, cluster, ready }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    /// Replaces the binary with a script that runs `prelude` and then the real binary.
    fn install(&self, prelude: &str) {
        let script = format!("#!/bin/sh\n{prelude}\nexec {} \"$@\"\n", program().display());
        let replace = "printf %s \"$2\" > \"$1.new\" && chmod 755 \"$1.new\" && mv \"$1.new\" \"$1\"";
        sh(replace, &[&self.path("program"), Path::new(&script)]);
    }

    fn restart_command(&self) -> Command {
        let mut command = cli("cluster --rolling-restart --data-dir");
        command.arg(self.path("data"));
        command
    }

    fn client(&self) -> Client {
        let config = electrode_replica::Group::load_partial(&self.ready.config).unwrap();
        let open = || Client::open(Group::new(&config).with_timeout(TIMEOUT)).unwrap();
        // Without root, the cluster runs on loopback.
        NetNs::open(&self.ready.client_netns).and_then(|netns| netns.run(open)).unwrap_or_else(|_| open())
    }

    fn pids(&self) -> Vec<u32> {
        let statuses = self.client().statuses(TIMEOUT).unwrap();
        statuses.into_iter().map(|status| status.expect("all replicas respond").node.pid).collect()
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        signal(self.cluster.id(), libc::SIGINT);
        let _ = self.cluster.wait();
    }
}

/// Runs a shell script. The tests write executables this way, because if this process wrote them, another
/// test's fork could inherit the writable descriptor and cause `ETXTBSY`.
fn sh(script: &str, arguments: &[&Path]) {
    assert!(Command::new("sh").args(["-c", script, "sh"]).args(arguments).status().unwrap().success());
}

/// Uses `memory` mode, where only the processes hold the state.
#[test]
fn rolling_restart_upgrades_without_downtime() {
    let testbed = Testbed::start(5);
    let mut client = testbed.client();
    let value = vec![7; 10_000];
    (0..200_u32).for_each(|key| client.put(&key.to_le_bytes(), &value).unwrap());
    let before = testbed.pids();
    let go_file = testbed.path("go");
    testbed.install(&format!(
        "[ \"$1\" = replica ] && echo the new one\nwhile [ \"$1\" = replica ] && [ ! -e {} ]; do sleep 0.02; done",
        go_file.display()
    ));

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop_guard = StopOnDrop(&stop);
        let writer = scope.spawn(|| {
            let mut client = testbed.client();
            let mut count = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                count += 1;
                client.put(b"count", &count.to_le_bytes()).expect("the cluster stays available");
            }
            count
        });
        let mut restart = testbed.restart_command().stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(restart.stdout.take().unwrap()).lines();
        let first = lines.next().expect("progress").unwrap();
        let id = first
            .strip_prefix("Restarting replica ")
            .and_then(|rest| rest.strip_suffix(" ..."))
            .expect(&first);
        let waiting = lines.next().expect("the next restart reports that it waits").unwrap();
        assert_eq!(waiting, format!("Waiting, because replica {id} is not ready"));
        let second = all_output(&testbed.restart_command().output().unwrap());
        assert!(
            second.contains("not all replicas were restarted: another rolling restart is in progress"),
            "{second}"
        );

        // A second replica dies during the restart, and is restarted too.
        let victim = wait_for("another follower", || {
            let mut statuses = client.statuses(Duration::from_secs(1)).unwrap().into_iter().flatten();
            statuses.find(|status| status.replica.role == RoleName::Follower)
        });
        signal(victim.node.pid, libc::SIGKILL);
        std::fs::write(&go_file, "").unwrap();

        let rest: Vec<String> = lines.map(Result::unwrap).collect();
        assert!(restart.wait().unwrap().success(), "{rest:?}");
        assert_eq!(rest.last().unwrap(), "All replicas have been restarted and are ready.");
        drop(stop_guard);
        let count = writer.join().unwrap();
        assert_eq!(client.get(b"count").unwrap().unwrap(), count.to_le_bytes());
    });
    (0..200_u32).for_each(|key| assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_ref(), Some(&value)));
    for (id, (before, after)) in before.into_iter().zip(testbed.pids()).enumerate() {
        assert_ne!(before, after);
        let log = std::fs::read_to_string(testbed.path(&format!("data/replica-{id}.log"))).unwrap();
        assert!(log.contains("the new one"), "replica {id}");
    }
}

#[test]
fn broken_binary_does_not_stop_cluster() {
    let testbed = Testbed::start(3);
    let mut client = testbed.client();
    client.put(b"k", b"v").unwrap();
    let before = testbed.pids();
    testbed.install("exit 3");
    let refused = testbed.restart_command().output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        all_output(&refused).contains("--version exited with exit status: 3"),
        "{}",
        all_output(&refused)
    );
    assert_eq!(testbed.pids(), before, "no replica was restarted");

    testbed.install("[ \"$1\" = replica ] && echo it is broken && exit 1");
    let broken = testbed.restart_command().output().unwrap();
    assert_eq!(broken.status.code(), Some(1));
    assert!(all_output(&broken).contains("exits repeatedly; its log:\n"), "{}", all_output(&broken));
    assert!(all_output(&broken).contains("it is broken"), "{}", all_output(&broken));
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"v"[..]), "the other replicas still serve");

    testbed.install("");
    let fixed = testbed.restart_command().output().unwrap();
    assert!(fixed.status.success(), "{}", all_output(&fixed));
    assert!(testbed.pids().iter().all(|pid| !before.contains(pid)));
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
}

#[test]
fn single_replica_or_missing_cluster_is_an_error() {
    let mut testbed = Testbed::start(1);
    let single = testbed.restart_command().output().unwrap();
    assert_eq!(single.status.code(), Some(1));
    assert!(all_output(&single).contains("it is the only replica"), "{}", all_output(&single));
    testbed.cluster.kill().unwrap();
    assert!(testbed.path("data/rolling-restart").exists(), "the killed process left the file");
    // The killed process may take a moment to close its descriptors.
    let no_cluster = wait_for("the cluster to exit", || {
        let output = testbed.restart_command().output().unwrap();
        all_output(&output).contains("no `paxos-demo cluster` is running").then_some(output)
    });
    assert_eq!(no_cluster.status.code(), Some(1));
}
