//! Operator mistakes and accidents: stale or wiped directories, full disks and broken output streams.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::common::{TIMEOUT, loopback, program, signal, start, wait_for};
use paxos_demo::client::Client;
use paxos_demo::cluster::Cluster;
use paxos_demo::config::{ClusterConfig, Durability};
use paxos_demo::session::Group;
use paxos_demo::stop::Stop;

const KEYS: u32 = 20;
const DIRECTORY: &str = "ELECTRODE_TEST_CARE";

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn on_disk(data: &Path) -> Cluster {
    let mut spec = loopback(3);
    spec.durability = Durability::Disk;
    spec.data_dir = Some(data.to_owned());
    start(spec)
}

/// The second start would overwrite the running cluster's cluster.toml.
#[test]
fn running_cluster_is_not_started_twice() {
    let temp = tempfile::tempdir().unwrap();
    let spec = |durability| {
        let mut spec = loopback(1);
        spec.data_dir = Some(temp.path().join("data"));
        spec.durability = durability;
        spec
    };
    let first = start(spec(Durability::Memory));
    let config = std::fs::read(first.config_path()).unwrap();
    let second = Cluster::start(spec(Durability::Disk), &Stop::default()).map(drop).unwrap_err().to_string();
    assert!(second.contains("in use by another `paxos-demo cluster`"), "{second}");
    assert_eq!(std::fs::read(first.config_path()).unwrap(), config);
}

/// A member's directory is rolled back while the only other member with the later writes is down.
#[test]
fn rolled_back_directory_loses_no_writes() {
    let temp = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| temp.path().join(name));
    let mut cluster = on_disk(&data);
    let second = data.join("replica-2");
    cluster.client().unwrap().put(b"before", b"the copy").unwrap();

    cluster.leave(2);
    copy(&second, &backup);
    cluster.restart(2).unwrap();
    cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();
    cluster.leave(1);
    let mut client = cluster.client().unwrap();
    for key in 0..KEYS {
        client.put(&key.to_le_bytes(), b"written").unwrap();
    }
    cluster.leave(2);
    std::fs::remove_dir_all(&second).unwrap();
    copy(&backup, &second);
    cluster.kill(0).unwrap();
    cluster.restart(1).unwrap();
    cluster.restart(2).unwrap();

    // Neither has the writes. The request's timeout is longer than an election.
    let result = cluster.client().unwrap().get(&0u32.to_le_bytes());
    assert!(result.is_err(), "replicas without the writes returned {result:?}");
    cluster.restart(0).unwrap();
    cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();
    for key in 0..KEYS {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
    }
    assert_eq!(client.get(b"before").unwrap().as_deref(), Some(&b"the copy"[..]));
}

/// A replica started outside `Cluster`, and killed on drop.
struct ManualReplica(Child);

impl ManualReplica {
    fn start(data: &Path, id: usize, flags: &[&str]) -> Self {
        let log = File::create(data.join(format!("said-{id}"))).unwrap();
        let mut command = Command::new(program());
        command.args(["replica", "--backend", "udp", "--id", &id.to_string()]).args(flags);
        command.arg("--config").arg(data.join("cluster.toml"));
        command.arg("--data-dir").arg(data.join(format!("replica-{id}")));
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }
}

impl Drop for ManualReplica {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Two replicas lose their directories and start with `--bootstrap` while the third, which has the data, is down.
#[test]
fn wiped_majority_does_not_bootstrap() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = on_disk(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    drop(cluster);
    let mut wiped = [0, 1].map(|id| {
        std::fs::remove_dir_all(data.join(format!("replica-{id}"))).unwrap();
        std::fs::create_dir(data.join(format!("replica-{id}"))).unwrap();
        ManualReplica::start(data, id, &["--bootstrap"])
    });
    wait_for("the reason", || {
        let log = std::fs::read_to_string(data.join("said-0")).unwrap();
        log.contains("a new group needs all its voters to start").then_some(())
    });
    let result = Client::open(group.clone()).unwrap().get(b"k");
    assert!(result.is_err(), "wiped replicas returned {result:?}");

    // A supervisor restarts one of them. Its new state file must not count as a completed bootstrap.
    wiped[1] = ManualReplica::start(data, 1, &[]);
    let result = Client::open(group.clone()).unwrap().get(b"k");
    assert!(result.is_err(), "wiped replicas returned {result:?}");

    // The third replica's history makes the others stop.
    let mut third = ManualReplica::start(data, 2, &[]);
    wait_for("the wiped replicas to exit", || wiped.iter_mut().all(ManualReplica::has_exited).then_some(()));
    assert!(!third.has_exited());
}

/// Two replicas bootstrap a new cluster, and the third returns with its directory from the old one.
#[test]
fn directory_of_previous_cluster_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = on_disk(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"old").unwrap();
    // Replicas learn the cluster ID with the first op.
    wait_for("all to have applied it", || {
        let statuses = cluster.statuses(TIMEOUT).unwrap();
        statuses.iter().flatten().all(|status| status.replica.applied.0 > 0).then_some(())
    });
    drop(cluster);
    let wipe = |id: usize| {
        std::fs::remove_dir_all(data.join(format!("replica-{id}"))).unwrap();
        std::fs::create_dir(data.join(format!("replica-{id}"))).unwrap();
    };
    let mut members = [0, 1].map(|id| {
        wipe(id);
        ManualReplica::start(data, id, &["--bootstrap", "--without-missing"])
    });
    let mut client = Client::open(group).unwrap();
    wait_for("the new group", || client.put(b"k", b"new").ok());

    let mut third = ManualReplica::start(data, 2, &[]);
    wait_for("the third replica to exit", || third.has_exited().then_some(()));
    let log = std::fs::read_to_string(data.join("said-2")).unwrap();
    assert!(log.contains("has a different cluster ID"), "{log}");
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"new"[..]));

    // After a wipe, as the error advises, the third replica joins and can vote at once.
    wipe(2);
    let mut third = ManualReplica::start(data, 2, &["--bootstrap"]);
    members[0].0.kill().unwrap();
    wait_for("an answer", || {
        client.get(b"k").ok().map(|value| assert_eq!(value.as_deref(), Some(&b"new"[..])))
    });
    assert!(!third.has_exited() && !members[1].has_exited());
}

/// A lost disk also loses the replica's promises, so its replacement must not vote until it has recovered.
#[test]
fn lost_directory_is_replaced() {
    for durability in [Durability::Memory, Durability::Disk] {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path();
        let mut spec = loopback(3);
        (spec.durability, spec.data_dir) = (durability, Some(data.to_owned()));
        let mut cluster = start(spec);
        let mut client = cluster.client().unwrap();
        let is_durable = durability == Durability::Disk;
        if is_durable {
            cluster.leave(1);
        }
        for key in 0..KEYS {
            client.put(&key.to_le_bytes(), b"written").unwrap();
        }
        cluster.kill(2).unwrap();
        std::fs::remove_dir_all(data.join("replica-2")).unwrap();
        std::fs::create_dir(data.join("replica-2")).unwrap();
        let mut refused = ManualReplica::start(data, 2, &[]);
        wait_for("the replica to exit", || refused.has_exited().then_some(()));
        let log = std::fs::read_to_string(data.join("said-2")).unwrap();
        assert!(log.contains("start it once as a replacement") && log.contains("--replace"), "{log}");

        if is_durable {
            cluster.kill(0).unwrap();
            cluster.restart(1).unwrap();
        }
        let mut replacement = ManualReplica::start(data, 2, &["--replace"]);
        if is_durable {
            let result = cluster.client().unwrap().get(&0u32.to_le_bytes());
            assert!(result.is_err(), "replicas without the writes returned {result:?}");
            cluster.restart(0).unwrap();
        }
        cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();
        assert!(!replacement.has_exited());
        // The replacement now votes, also after a restart.
        cluster.kill(0).unwrap();
        let value = |key: u32| client.get(&key.to_le_bytes()).ok().flatten();
        assert!((0..KEYS).map(value).all(|value| value.as_deref() == Some(&b"written"[..])));
        cluster.restart(0).unwrap();
        cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();
        drop(replacement);
        let mut replacement = ManualReplica::start(data, 2, &[]);
        cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();
        assert!(!replacement.has_exited());
    }
}

/// Runs in a child process in which replica 2's directory is a small tmpfs.
#[test]
#[ignore = "the child of a_full_disk_costs_a_group_in_memory_nothing"]
fn child_fills_the_disk_of_one() {
    let data = PathBuf::from(std::env::var_os(DIRECTORY).expect("started by its parent"));
    let full = data.join("replica-2");
    let fill = || {
        let mut file = File::options().create(true).append(true).open(full.join("others")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    };
    let mut spec = loopback(3);
    spec.data_dir = Some(data.clone());
    let mut cluster = start(spec);
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    let value = |cluster: &Cluster| cluster.client().unwrap().get(b"k");

    // A new view must be persisted first. The ballast file makes room for that.
    fill();
    cluster.kill(0).unwrap();
    assert_eq!(value(&cluster).unwrap().as_deref(), Some(&b"v"[..]));
    cluster.restart(0).unwrap();
    cluster.await_ready(TIMEOUT, &Stop::default()).unwrap();

    // Without the ballast file, replica 2 cannot persist the next view, and the quorum needs it.
    std::fs::remove_file(full.join("spare")).unwrap();
    fill();
    cluster.kill(1).unwrap();
    wait_for("the reason", || cluster.log_tail(2).unwrap().contains("is the disk full?").then_some(()));
    assert!(value(&cluster).is_err());
    assert!(!cluster.has_ended(2), "the replica keeps its in-memory state");
    std::fs::remove_file(full.join("others")).unwrap();
    wait_for("an answer", || value(&cluster).ok().map(|value| assert_eq!(value.as_deref(), Some(&b"v"[..]))));
}

#[test]
fn memory_cluster_survives_full_disk() {
    if !crate::common::privileged("memory_cluster_survives_full_disk") {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    std::fs::create_dir(data.path().join("replica-2")).unwrap();
    // The mount namespace ends with the child.
    let output = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-c"])
        .arg("mount -t tmpfs -o size=1m none \"$0\" && exec \"$@\"")
        .arg(data.path().join("replica-2"))
        .arg(std::env::current_exe().unwrap())
        .args(electrode_testkit::only("care::child_fills_the_disk_of_one"))
        .env(DIRECTORY, data.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && log.contains("1 passed"),
        "{log}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Writes the configuration of a one-member cluster, and returns its path and the replica's command.
fn single_replica(temp: &Path) -> (PathBuf, Command) {
    let port = crate::common::free_ports(1);
    let config = format!("group = 9\n[[replicas]]\nindex = 0\naddress = \"127.0.0.1:{port}\"\n");
    let file = temp.join("cluster.toml");
    std::fs::write(&file, config).unwrap();
    let mut command = Command::new(program());
    command.args(["replica", "--backend", "udp", "--id", "0", "--config"]).arg(&file);
    (file, command)
}

/// The logger in `replica | logger` exits.
#[test]
fn replica_survives_closed_output_pipe() {
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = single_replica(temp.path());
    let mut replica = ManualReplica(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    drop((replica.0.stdout.take(), replica.0.stderr.take()));
    let group = Group::new(&ClusterConfig::load(&file).unwrap());
    Client::open(group).unwrap().put(b"k", b"v").unwrap();
    assert!(!replica.has_exited());
}

/// If the reader of the log stalls, lines are dropped and counted.
#[test]
fn replica_does_not_block_on_full_output_pipe() {
    use std::io::{BufRead, Read};
    const PIPE_BYTES: usize = 1 << 16;
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = single_replica(temp.path());
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&vec![b'.'; PIPE_BYTES]).unwrap();
    let mut replica =
        ManualReplica(command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap());
    drop(command);
    let group = Group::new(&ClusterConfig::load(&file).unwrap());
    Client::open(group).unwrap().put(b"k", b"v").unwrap();
    // Once the pipe has drained, the next line reports the drops.
    reader.read_exact(&mut vec![0; PIPE_BYTES]).unwrap();
    signal(replica.0.id(), libc::SIGHUP);
    let mut line = String::new();
    std::io::BufReader::new(reader).read_line(&mut line).unwrap();
    assert!(line.contains("log lines were dropped"), "{line}");
    assert!(!replica.has_exited());
}

/// A replica ignores write errors on its output, whereas a client exits with an error.
#[test]
fn output_errors_fail_client_but_not_replica() {
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = single_replica(temp.path());
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let mut replica = ManualReplica(command.stdout(full()).stderr(full()).spawn().unwrap());
    let mut client = Client::open(Group::new(&ClusterConfig::load(&file).unwrap())).unwrap();
    client.put(b"k", b"v").unwrap();
    for request in ["get k", "get missing", "put k w", "delete k", "status", "status --json"] {
        let mut client = Command::new(program());
        client.arg("client").args(request.split(' ')).arg("--config").arg(&file).stdin(Stdio::null());
        let output = client.stdout(full()).output().unwrap();
        let log = crate::common::stderr(&output);
        assert_eq!(output.status.code(), Some(1), "{request}: {log}");
        assert!(log.contains("error: "), "{request}: {log}");
    }
    assert_eq!(client.get(b"k").unwrap(), None, "the requests were executed");
    assert!(!replica.has_exited());
}
