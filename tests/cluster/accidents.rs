//! Operator mistakes and accidents: stale or wiped directories, full disks and broken output streams.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use electrode_store::session::Group;

use crate::harness::*;

const KEYS: u32 = 20;
const DATA_DIR_ENV: &str = "ELECTRODE_TEST_DATA_DIR";

fn copy(from: &Path, to: &Path) {
    succeed(Command::new("cp").arg("-r").args([from, to]));
}

fn start_disk_cluster(data: &Path) -> Cluster {
    start(Spec { durability: Durability::Disk, data_dir: Some(data.to_owned()), ..loopback(3) })
}

/// The second start would overwrite the running cluster's cluster.toml.
#[test]
fn running_cluster_is_not_started_twice() {
    let temp = tempfile::tempdir().unwrap();
    let spec = |durability| Spec { durability, data_dir: Some(temp.path().join("data")), ..loopback(1) };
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
    let mut cluster = start_disk_cluster(&data);
    let replica_dir = data.join("replica-2");
    cluster.client().unwrap().put(b"before", b"the copy").unwrap();

    // Stop replica 2 gracefully, and copy its directory.
    cluster.stop_gracefully(2);
    copy(&replica_dir, &backup);
    restart(&mut cluster, 2);
    cluster.stop_gracefully(1);
    let mut client = cluster.client().unwrap();
    write_keys(&mut client, KEYS);
    cluster.stop_gracefully(2);
    std::fs::remove_dir_all(&replica_dir).unwrap();
    copy(&backup, &replica_dir);
    cluster.kill(0).unwrap();
    cluster.restart(1).unwrap();
    cluster.restart(2).unwrap();

    // Neither running replica has the writes, so the read must fail, although its timeout leaves time for an election.
    let result = cluster.client().unwrap().get(&0u32.to_le_bytes());
    assert!(result.is_err(), "replicas without the writes returned {result:?}");
    restart(&mut cluster, 0);
    assert_keys(&mut client, KEYS);
    assert_eq!(client.get(b"before").unwrap().as_deref(), Some(&b"the copy"[..]));
}

/// Starts a replica outside `Cluster`, with stderr in the file `log-ID`.
fn start_replica(data: &Path, id: usize, flags: &[&str]) -> KillOnDrop {
    let log = File::create(data.join(format!("log-{id}"))).unwrap();
    let mut command = cli(&format!("replica --backend udp --id {id} --config"));
    command.arg(data.join("cluster.toml")).arg("--data-dir").arg(data.join(format!("replica-{id}")));
    KillOnDrop(command.args(flags).stdout(Stdio::null()).stderr(log).spawn().unwrap())
}

fn wipe(data: &Path, id: usize) {
    let dir = data.join(format!("replica-{id}"));
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::create_dir(&dir)).unwrap();
}

/// Two replicas lose their directories and start with `--bootstrap` while the third, which has the data, is down.
#[test]
#[ignore = "release tier"]
fn wiped_majority_does_not_bootstrap() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = start_disk_cluster(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    drop(cluster);
    let mut wiped = [0, 1].map(|id| {
        wipe(data, id);
        start_replica(data, id, &["--bootstrap"])
    });
    wait_until("the logged reason", || {
        let log = std::fs::read_to_string(data.join("log-0")).unwrap();
        log.contains("a new group needs all its voters to start")
    });
    let result = Client::open(group.clone()).unwrap().get(b"k");
    assert!(result.is_err(), "wiped replicas returned {result:?}");

    // A supervisor restarts one wiped replica. The state file from its first start must not count as a completed bootstrap.
    let [first, second] = wiped;
    drop(second);
    wiped = [first, start_replica(data, 1, &[])];
    let result = Client::open(group.clone()).unwrap().get(b"k");
    assert!(result.is_err(), "wiped replicas returned {result:?}");

    // The third replica shows that the cluster already exists, so the wiped replicas exit.
    let mut third = start_replica(data, 2, &[]);
    wait_until("the wiped replicas to exit", || wiped.iter_mut().all(KillOnDrop::has_exited));
    assert!(!third.has_exited());
}

/// Two replicas bootstrap a new cluster without waiting for the third (`--without-missing`), which then
/// returns with its directory from the old cluster.
#[test]
fn directory_of_previous_cluster_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = start_disk_cluster(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"old").unwrap();
    // Replicas learn the cluster ID with the first op.
    wait_until("the first op", || statuses(&cluster).iter().all(|status| status.replica.applied.0 > 0));
    drop(cluster);
    let mut members = [0, 1].map(|id| {
        wipe(data, id);
        start_replica(data, id, &["--bootstrap", "--without-missing"])
    });
    let mut client = Client::open(group).unwrap();
    wait_for("the new group", || client.put(b"k", b"new").ok());

    let mut third = start_replica(data, 2, &[]);
    wait_until("the third replica to exit", || third.has_exited());
    let log = std::fs::read_to_string(data.join("log-2")).unwrap();
    assert!(log.contains("has a different cluster ID"), "{log}");
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"new"[..]));

    // After a wipe, as the error advises, the third replica joins and can vote at once.
    wipe(data, 2);
    let mut third = start_replica(data, 2, &["--bootstrap"]);
    members[0].0.kill().unwrap();
    wait_for("a response", || {
        client.get(b"k").ok().map(|value| assert_eq!(value.as_deref(), Some(&b"new"[..])))
    });
    assert!(!third.has_exited() && !members[1].has_exited());
}

/// A lost disk also loses the replica's promises, so its replacement must not vote until it has recovered.
#[test]
#[ignore = "release tier"]
fn lost_directory_is_replaced() {
    for durability in [Durability::Memory, Durability::Disk] {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path();
        let mut cluster = start(Spec { durability, data_dir: Some(data.to_owned()), ..loopback(3) });
        let mut client = cluster.client().unwrap();
        let is_durable = durability == Durability::Disk;
        if is_durable {
            cluster.stop_gracefully(1);
        }
        write_keys(&mut client, KEYS);
        cluster.kill(2).unwrap();
        wipe(data, 2);
        let mut refused = start_replica(data, 2, &[]);
        wait_until("the replica to exit", || refused.has_exited());
        let log = std::fs::read_to_string(data.join("log-2")).unwrap();
        assert!(log.contains("start it once as a replacement") && log.contains("--replace"), "{log}");

        if is_durable {
            cluster.kill(0).unwrap();
            cluster.restart(1).unwrap();
        }
        let mut replacement = start_replica(data, 2, &["--replace"]);
        if is_durable {
            let result = cluster.client().unwrap().get(&0u32.to_le_bytes());
            assert!(result.is_err(), "replicas without the writes returned {result:?}");
            cluster.restart(0).unwrap();
        }
        await_ready(&mut cluster);
        assert!(!replacement.has_exited());
        // The replacement now votes, also after a restart.
        cluster.kill(0).unwrap();
        assert_keys(&mut client, KEYS);
        restart(&mut cluster, 0);
        drop(replacement);
        let mut replacement = start_replica(data, 2, &[]);
        await_ready(&mut cluster);
        assert!(!replacement.has_exited());
    }
}

/// Runs in a child process in which replica 2's directory is a small tmpfs.
#[test]
#[ignore = "the child of memory_cluster_survives_full_disk"]
fn child_fills_one_disk() {
    let data = PathBuf::from(std::env::var_os(DATA_DIR_ENV).expect("started by its parent"));
    let full = data.join("replica-2");
    let fill = || {
        let mut file = File::options().create(true).append(true).open(full.join("others")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    };
    let mut cluster = start(Spec { data_dir: Some(data.clone()), ..loopback(3) });
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    let value = |cluster: &Cluster| cluster.client().unwrap().get(b"k");

    // The failover needs replica 2 to persist a new view. Its ballast file (`spare`) holds the disk space for that.
    fill();
    cluster.kill(0).unwrap();
    assert_eq!(value(&cluster).unwrap().as_deref(), Some(&b"v"[..]));
    restart(&mut cluster, 0);

    // Without the ballast file, replica 2 cannot persist the next view, and the quorum needs it.
    wait_until("the end of the ballast, which a probe may create again", || {
        let had_ballast = std::fs::remove_file(full.join("spare")).is_ok();
        fill();
        !had_ballast
    });
    cluster.kill(1).unwrap();
    wait_until("the logged reason", || cluster.log_tail(2).unwrap().contains("No space left on device"));
    assert!(value(&cluster).is_err());
    assert!(!cluster.has_ended(2), "the replica keeps its in-memory state");
    std::fs::remove_file(full.join("others")).unwrap();
    wait_for("a response", || {
        value(&cluster).ok().map(|value| assert_eq!(value.as_deref(), Some(&b"v"[..])))
    });
}

#[test]
fn memory_cluster_survives_full_disk() {
    require_root!();
    let data = tempfile::tempdir().unwrap();
    std::fs::create_dir(data.path().join("replica-2")).unwrap();
    let mut child = test_binary_with_tmpfs(&data.path().join("replica-2"), "1m");
    child
        .args(electrode_testkit::single_test_args("accidents::child_fills_one_disk"))
        .env(DATA_DIR_ENV, data.path());
    assert!(stdout(&succeed(&mut child)).contains("1 passed"));
}

/// Writes the configuration of a one-member cluster, and returns its path and the replica's command.
fn single_replica(temp: &Path) -> (PathBuf, Command) {
    let port = free_ports(1);
    let config = format!(
        "group = 9\ndurability = 'memory'\n[[replicas]]\nindex = 0\naddress = \"127.0.0.1:{port}\"\n"
    );
    let file = temp.join("cluster.toml");
    std::fs::write(&file, config).unwrap();
    let mut command = Command::new(program());
    command.args(["replica", "--backend", "udp", "--id", "0", "--config"]).arg(&file);
    (file, command)
}

/// Simulates the pipeline `replica | logger` after the logger has exited.
#[test]
fn replica_survives_closed_output_pipe() {
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = single_replica(temp.path());
    let mut replica = KillOnDrop(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    drop((replica.0.stdout.take(), replica.0.stderr.take()));
    let group = Group::new(&electrode_replica::Group::load_partial(&file).unwrap());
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
    let mut replica = KillOnDrop(command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap());
    drop(command);
    let group = Group::new(&electrode_replica::Group::load_partial(&file).unwrap());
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
    let mut replica = KillOnDrop(command.stdout(full()).stderr(full()).spawn().unwrap());
    let mut client =
        Client::open(Group::new(&electrode_replica::Group::load_partial(&file).unwrap())).unwrap();
    client.put(b"k", b"v").unwrap();
    for request in ["get k", "get missing", "put k w", "delete k", "status", "status --json"] {
        let output = cli(&format!("client {request} --config")).arg(&file).stdout(full()).output().unwrap();
        assert_exit(&output, 1, "error: ");
    }
    assert_eq!(client.get(b"k").unwrap(), None, "the requests were executed");
    assert!(!replica.has_exited());
}
