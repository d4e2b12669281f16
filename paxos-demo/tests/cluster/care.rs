//! What an operator does to a group with the best intentions.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::common::{PATIENCE, loopback, program, signal, start, wait_for};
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

/// The second one would leave the first a cluster.toml that its replicas cannot start with, and that no client can use.
#[test]
fn a_group_that_is_up_is_not_started_twice() {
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

/// A copy of a member's directory is put back, and the one that has all it forgot is away.
#[test]
fn an_older_copy_of_a_directory_loses_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| temp.path().join(name));
    let mut cluster = on_disk(&data);
    let second = data.join("replica-2");
    cluster.client().unwrap().put(b"before", b"the copy").unwrap();

    cluster.leave(2);
    copy(&second, &backup);
    cluster.restart(2).unwrap();
    cluster.await_ready(PATIENCE, &Stop::default()).unwrap();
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

    // Neither of them has what was written. One request waits for longer than it would take the two to elect a leader.
    let alone = cluster.client().unwrap().get(&0u32.to_le_bytes());
    assert!(alone.is_err(), "two that have forgotten it answer {alone:?}");
    cluster.restart(0).unwrap();
    cluster.await_ready(PATIENCE, &Stop::default()).unwrap();
    for key in 0..KEYS {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
    }
    assert_eq!(client.get(b"before").unwrap().as_deref(), Some(&b"the copy"[..]));
}

/// A replica that is started by hand. It ends with the test.
struct ByHand(Child);

impl ByHand {
    fn start(data: &Path, id: usize, more: &[&str]) -> Self {
        let said = File::create(data.join(format!("said-{id}"))).unwrap();
        let mut command = Command::new(program());
        command.args(["replica", "--backend", "udp", "--id", &id.to_string()]).args(more);
        command.arg("--config").arg(data.join("cluster.toml"));
        command.arg("--data-dir").arg(data.join(format!("replica-{id}")));
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(said).spawn().unwrap())
    }

    fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }
}

impl Drop for ByHand {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Two of three directories are lost, and their replicas started like new ones while the third is off: it alone knows what the
/// group promised.
#[test]
fn two_that_were_wiped_begin_no_empty_group() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = on_disk(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"v").unwrap();
    drop(cluster);
    let mut wiped = [0, 1].map(|id| {
        std::fs::remove_dir_all(data.join(format!("replica-{id}"))).unwrap();
        std::fs::create_dir(data.join(format!("replica-{id}"))).unwrap();
        ByHand::start(data, id, &["--bootstrap"])
    });
    wait_for("the reason", || {
        let said = std::fs::read_to_string(data.join("said-0")).unwrap();
        said.contains("a new group needs all its voters to start").then_some(())
    });
    let answer = Client::open(group.clone()).unwrap().get(b"k");
    assert!(answer.is_err(), "two that lost their memory answer {answer:?}");

    // One of them is started again, as a supervisor would: that there is a state file makes no group.
    wiped[1] = ByHand::start(data, 1, &[]);
    let answer = Client::open(group.clone()).unwrap().get(b"k");
    assert!(answer.is_err(), "two that lost their memory answer {answer:?}");

    // The third one knows better.
    let mut third = ByHand::start(data, 2, &[]);
    wait_for("the end of the others", || wiped.iter_mut().all(ByHand::has_ended).then_some(()));
    assert!(!third.has_ended());
}

/// Two found the group again without the third, which comes back with what it had.
#[test]
fn a_directory_of_an_earlier_founding_ends_no_group() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path();
    let cluster = on_disk(data);
    let group = cluster.group();
    cluster.client().unwrap().put(b"k", b"old").unwrap();
    // By its first op they know the founding.
    wait_for("all to have applied it", || {
        let statuses = cluster.statuses(PATIENCE).unwrap();
        statuses.iter().flatten().all(|status| status.replica.applied.0 > 0).then_some(())
    });
    drop(cluster);
    let empty = |id: usize| {
        std::fs::remove_dir_all(data.join(format!("replica-{id}"))).unwrap();
        std::fs::create_dir(data.join(format!("replica-{id}"))).unwrap();
    };
    let mut founders = [0, 1].map(|id| {
        empty(id);
        ByHand::start(data, id, &["--bootstrap", "--without-missing"])
    });
    let mut client = Client::open(group).unwrap();
    wait_for("the new group", || client.put(b"k", b"new").ok());

    let mut third = ByHand::start(data, 2, &[]);
    wait_for("the end of the third", || third.has_ended().then_some(()));
    let said = std::fs::read_to_string(data.join("said-2")).unwrap();
    assert!(said.contains("has a different cluster ID"), "{said}");
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"new"[..]));

    // It does what it was told, and is needed at once.
    empty(2);
    let mut third = ByHand::start(data, 2, &["--bootstrap"]);
    founders[0].0.kill().unwrap();
    wait_for("an answer", || {
        client.get(b"k").ok().map(|value| assert_eq!(value.as_deref(), Some(&b"new"[..])))
    });
    assert!(!third.has_ended() && !founders[1].has_ended());
}

/// The disk of one is lost, and so is whatever it promised. Its replacement has no vote before it has all that the others have.
#[test]
fn a_lost_directory_is_replaced() {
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
        let mut refused = ByHand::start(data, 2, &[]);
        wait_for("its end", || refused.has_ended().then_some(()));
        let said = std::fs::read_to_string(data.join("said-2")).unwrap();
        assert!(said.contains("start it once as a replacement") && said.contains("--replace"), "{said}");

        if is_durable {
            cluster.kill(0).unwrap();
            cluster.restart(1).unwrap();
        }
        let mut replacement = ByHand::start(data, 2, &["--replace"]);
        if is_durable {
            let alone = cluster.client().unwrap().get(&0u32.to_le_bytes());
            assert!(alone.is_err(), "two that have none of it answer {alone:?}");
            cluster.restart(0).unwrap();
        }
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap();
        assert!(!replacement.has_ended());
        // Now it counts like any other, also in its next life.
        cluster.kill(0).unwrap();
        let value = |key: u32| client.get(&key.to_le_bytes()).ok().flatten();
        assert!((0..KEYS).map(value).all(|value| value.as_deref() == Some(&b"written"[..])));
        cluster.restart(0).unwrap();
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap();
        drop(replacement);
        let mut replacement = ByHand::start(data, 2, &[]);
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap();
        assert!(!replacement.has_ended());
    }
}

/// What [`a_full_disk_costs_a_group_in_memory_nothing`] does where the directory of replica 2 is a file system of its own.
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

    // The next view must be on disk before it begins. There is room for that.
    fill();
    cluster.kill(0).unwrap();
    assert_eq!(value(&cluster).unwrap().as_deref(), Some(&b"v"[..]));
    cluster.restart(0).unwrap();
    cluster.await_ready(PATIENCE, &Stop::default()).unwrap();

    // Now there is none, and the others cannot go on without it.
    std::fs::remove_file(full.join("spare")).unwrap();
    fill();
    cluster.kill(1).unwrap();
    wait_for("the reason", || cluster.log_tail(2).unwrap().contains("is the disk full?").then_some(()));
    assert!(value(&cluster).is_err());
    assert!(!cluster.has_ended(2), "it holds what the group needs");
    std::fs::remove_file(full.join("others")).unwrap();
    wait_for("an answer", || value(&cluster).ok().map(|value| assert_eq!(value.as_deref(), Some(&b"v"[..]))));
}

#[test]
fn a_full_disk_costs_a_group_in_memory_nothing() {
    if !crate::common::privileged("a_full_disk_costs_a_group_in_memory_nothing") {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    std::fs::create_dir(data.path().join("replica-2")).unwrap();
    // In a mount namespace that ends with the child.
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
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && said.contains("1 passed"),
        "{said}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// The configuration of a group of one, and its replica, to be started.
fn alone(temp: &Path) -> (PathBuf, Command) {
    let port = crate::common::free_ports(1);
    let config = format!("group = 9\n[[replicas]]\nindex = 0\naddress = \"127.0.0.1:{port}\"\n");
    let file = temp.join("cluster.toml");
    std::fs::write(&file, config).unwrap();
    let mut command = Command::new(program());
    command.args(["replica", "--backend", "udp", "--id", "0", "--config"]).arg(&file);
    (file, command)
}

/// `replica | logger`, and the logger dies.
#[test]
fn a_replica_outlives_the_readers_of_its_output() {
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = alone(temp.path());
    let mut replica = ByHand(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    drop((replica.0.stdout.take(), replica.0.stderr.take()));
    let group = Group::new(&ClusterConfig::load(&file).unwrap());
    Client::open(group).unwrap().put(b"k", b"v").unwrap();
    assert!(!replica.has_ended());
}

/// A pager that waits, a terminal that is held, a logger that hangs: the pipe is full, and lines are lost and counted.
#[test]
fn a_replica_waits_for_no_reader_of_its_output() {
    use std::io::{BufRead, Read};
    const PIPE_BYTES: usize = 1 << 16;
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = alone(temp.path());
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&vec![b'.'; PIPE_BYTES]).unwrap();
    let mut replica = ByHand(command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap());
    drop(command);
    let group = Group::new(&ClusterConfig::load(&file).unwrap());
    Client::open(group).unwrap().put(b"k", b"v").unwrap();
    // Somebody reads again, and hears of what is lost with the next line.
    reader.read_exact(&mut vec![0; PIPE_BYTES]).unwrap();
    signal(replica.0.id(), libc::SIGHUP);
    let mut line = String::new();
    std::io::BufReader::new(reader).read_line(&mut line).unwrap();
    assert!(line.contains("log lines were dropped"), "{line}");
    assert!(!replica.has_ended());
}

/// `replica > file` goes on where the disk is full; `client > file` says that it could not.
#[test]
fn output_into_a_full_disk_ends_no_replica() {
    let temp = tempfile::tempdir().unwrap();
    let (file, mut command) = alone(temp.path());
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let mut replica = ByHand(command.stdout(full()).stderr(full()).spawn().unwrap());
    let mut client = Client::open(Group::new(&ClusterConfig::load(&file).unwrap())).unwrap();
    client.put(b"k", b"v").unwrap();
    for request in ["get k", "get missing", "put k w", "delete k", "status", "status --json"] {
        let mut client = Command::new(program());
        client.arg("client").args(request.split(' ')).arg("--config").arg(&file).stdin(Stdio::null());
        let output = client.stdout(full()).output().unwrap();
        let said = crate::common::stderr(&output);
        assert_eq!(output.status.code(), Some(1), "{request}: {said}");
        assert!(said.contains("error: "), "{request}: {said}");
    }
    assert_eq!(client.get(b"k").unwrap(), None, "what was asked for is done");
    assert!(!replica.has_ended());
}
