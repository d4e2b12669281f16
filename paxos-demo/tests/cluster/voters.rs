//! Adding, promoting, demoting and removing members under load.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::common::{
    KillOnDrop, StopOnDrop, TIMEOUT, privileged, program, run, signal, start, stderr, stdout, wait_for,
    write_until,
};
use paxos_demo::cli::BackendChoice;
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::config::Durability;
use paxos_demo::session::Group;
use paxos_demo::status::RoleName;

/// Runs `paxos-demo member` on the host of replica 0.
struct Operator {
    config: PathBuf,
    netns: PathBuf,
}

impl Operator {
    fn of(cluster: &Cluster) -> Self {
        let netns = cluster.fabric().expect("virtual hosts").host(0).netns().path();
        Self { config: cluster.config_path(), netns }
    }

    /// Returns stdout on success and stderr on failure.
    fn try_run(&self, request: &[&str]) -> Result<String, String> {
        let (config, netns) = (self.config.to_str().unwrap(), self.netns.to_str().unwrap());
        let output = run(&[&["member", "--config", config, "--netns", netns], request].concat());
        if output.status.success() { Ok(stdout(&output)) } else { Err(stderr(&output)) }
    }

    fn run(&self, request: &[&str]) -> String {
        self.try_run(request).unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    fn voters(&self) -> Vec<usize> {
        let list = self.run(&["list"]);
        list.lines().enumerate().filter(|(_, line)| line.contains(": voter")).map(|(id, _)| id).collect()
    }
}

fn leader(cluster: &Cluster) -> Option<usize> {
    let statuses = cluster.statuses(Duration::from_millis(500)).unwrap();
    let leads = |status: &&paxos_demo::node::NodeStatus| status.replica.role == RoleName::Leader;
    statuses
        .iter()
        .flatten()
        .filter(leads)
        .max_by_key(|status| status.replica.view)
        .map(|s| s.replica.id.index())
}

fn voters_change_under_writes(backend: BackendChoice, durability: Durability) {
    let mut spec = Spec::new(5).unwrap();
    (spec.program, spec.backend, spec.durability, spec.observers) = (program(), backend, durability, 2);
    let mut cluster = start(spec);
    let operator = Operator::of(&cluster);
    assert_eq!(operator.voters(), [0, 1, 2]);
    let stop = &AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let stop_writing = StopOnDrop(stop);
        let client = cluster.client().unwrap();
        let writer = scope.spawn(move || write_until(stop, client));
        operator.run(&["add", "3", "--dry-run"]);
        assert_eq!(operator.voters(), [0, 1, 2]);
        operator.run(&["add", "3"]);
        operator.run(&["add", "4"]);
        assert_eq!(operator.voters(), [0, 1, 2, 3, 4]);
        // Replica 0 is the initial leader. Demoting it twice is idempotent.
        operator.run(&["remove", "0"]);
        operator.run(&["remove", "0"]);
        operator.run(&["remove", "1"]);
        assert_eq!(operator.voters(), [2, 3, 4]);
        assert!(operator.try_run(&["add", "5"]).unwrap_err().contains("there is no replica 5"));
        drop(stop_writing);
        writer.join().expect("no request failed")
    });

    // The group tolerates the loss of both learners and one voter.
    for id in [0, 1] {
        cluster.kill(id).unwrap();
    }
    let first = wait_for("a leader", || leader(&cluster));
    assert!(first > 1, "replica {first} has no vote");
    cluster.kill(first).unwrap();
    let mut client = cluster.client().unwrap();
    for key in 0..written {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
    }
    // Demoting a second voter would leave no quorum.
    let second = wait_for("the next leader", || leader(&cluster).filter(|id| *id != first));
    let refused = operator.try_run(&["remove", &second.to_string()]).unwrap_err();
    assert!(refused.contains("bring one back first"), "{refused}");
    cluster.restart(first).unwrap();
    wait_for("the restarted voter", || {
        let statuses = cluster.statuses(TIMEOUT.min(Duration::from_millis(500))).unwrap();
        let restarted = statuses[first].as_ref()?;
        (restarted.replica.role == RoleName::Follower && !restarted.replica.observes).then_some(())
    });
    cluster.kill(second).unwrap();
    client.put(b"last", b"written").unwrap();
}

#[test]
fn voters_change_over_udp() {
    if privileged("voters_change_over_udp") {
        voters_change_under_writes(BackendChoice::Udp, Durability::Disk);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn voters_change_over_ebpf() {
    if privileged("voters_change_over_ebpf") {
        voters_change_under_writes(BackendChoice::Ebpf, Durability::Memory);
    }
}

/// Two members are added through cluster.toml and SIGHUP, and replace all initial voters without a restart.
fn new_members_replace_voters(initial: usize, backend: BackendChoice, durability: Durability) {
    let mut spec = Spec::new(initial).unwrap();
    (spec.program, spec.backend, spec.durability, spec.authenticated) =
        (program(), backend, durability, true);
    let mut cluster = start(spec);
    let operator = Operator::of(&cluster);
    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    // Both run on the clients' host. They use UDP, because members that share a host have no fast path.
    let host = cluster.fabric().expect("virtual hosts").host(initial);
    config.replicas.extend([7300, 7301].map(|port| std::net::SocketAddr::new(host.addr(), port)));
    config.observers = 2;
    config.save(&file).unwrap();
    let [writer, mut client] =
        [(); 2].map(|()| Client::over(cluster.client_socket().unwrap(), Group::new(&config)));
    let new = [initial, initial + 1].map(|id| id.to_string());
    let newcomers = new.each_ref().map(|id| {
        let mut command = Command::new(program());
        command.args(["replica", "--id", id, "--bootstrap", "--backend", "udp", "--config"]).arg(&file);
        command
            .arg("--netns")
            .arg(host.netns().path())
            .arg("--data-dir")
            .arg(file.with_file_name(format!("new-{id}")));
        KillOnDrop(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    });
    let stop = &AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let stop_writing = StopOnDrop(stop);
        let writer = scope.spawn(move || write_until(stop, writer));
        for id in 0..initial {
            let refused = operator.try_run(&["add", &new[0]]).unwrap_err();
            assert!(refused.contains("ADDRESS"), "replica {id} has not read the file: {refused}");
            signal(cluster.pid(id).unwrap(), libc::SIGHUP);
        }
        for id in &new {
            wait_for("the promotion", || operator.try_run(&["add", id, "--timeout-s", "30"]).ok());
        }
        if backend == BackendChoice::Ebpf {
            let total = |name: &str| {
                let statuses = cluster.statuses(TIMEOUT).unwrap();
                statuses.iter().flatten().filter_map(|status| status.node.verdicts.get(name)).sum::<u64>()
            };
            wait_for("kernel broadcasts to the new members", || {
                (total("clone_sent") > initial as u64 * total("carrier")).then_some(())
            });
        }
        if initial == 1 {
            // Replica 0 started as the only voter, but must now delay its shutdown while another voter is down.
            signal(newcomers[1].0.id(), libc::SIGSTOP);
            for (signal_number, expected) in
                [(libc::SIGTERM, "delaying shutdown"), (libc::SIGURG, "not stopping")]
            {
                signal(cluster.pid(0).unwrap(), signal_number);
                let log = file.with_file_name("replica-0.log");
                wait_for(expected, || {
                    std::fs::read_to_string(&log).unwrap().contains(expected).then_some(())
                });
            }
            signal(newcomers[1].0.id(), libc::SIGCONT);
        }
        for id in 0..initial {
            wait_for("the demotion", || operator.try_run(&["remove", &id.to_string()]).ok());
        }
        drop(stop_writing);
        writer.join().expect("no request failed")
    });
    (0..initial).for_each(|id| cluster.kill(id).unwrap());
    client.put(b"last", b"written").unwrap();
    for key in 0..written {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
    }
}

#[test]
fn new_members_replace_voters_over_udp() {
    if privileged("new_members_replace_voters_over_udp") {
        new_members_replace_voters(3, BackendChoice::Udp, Durability::Disk);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn new_members_replace_voters_over_ebpf() {
    if privileged("new_members_replace_voters_over_ebpf") {
        [1, 3]
            .into_iter()
            .for_each(|initial| new_members_replace_voters(initial, BackendChoice::Ebpf, Durability::Memory));
    }
}

/// Counts the datagrams at a removed member's address while the others write, fail over and restart.
fn removed_member_gets_no_traffic(backend: BackendChoice, durability: Durability) {
    let mut spec = Spec::new(4).unwrap();
    (spec.program, spec.backend, spec.durability) = (program(), backend, durability);
    let mut cluster = start(spec);
    let (operator, mut client) = (Operator::of(&cluster), cluster.client().unwrap());
    client.put(b"key", b"before").unwrap();
    operator.run(&["upgrade"]);
    operator.run(&["forget", "3", "--dry-run"]);
    assert_eq!(operator.voters(), [0, 1, 2, 3]);
    assert_eq!(operator.run(&["forget", "3"]), "Replica 3 is removed for good.\n");
    wait_for("the removed member to stop", || cluster.has_ended(3).then_some(()));
    assert!(cluster.log_tail(3).unwrap().contains("removed from the group for good"));
    assert_eq!(operator.run(&["remove", "3"]), "Replica 3 is removed for good.\n");
    assert!(operator.run(&["list"]).ends_with(": removed\n"));
    assert!(operator.try_run(&["add", "3"]).unwrap_err().contains("use a new ID"));
    wait_for("all members to apply the removal", || {
        (0..3)
            .all(|id| cluster.log_tail(id).unwrap().contains("replica 3 was removed for good"))
            .then_some(())
    });

    let members = client.group().members().to_vec();
    let socket = cluster
        .fabric()
        .unwrap()
        .host(3)
        .netns()
        .run(|| std::net::UdpSocket::bind(members[3]))
        .unwrap()
        .unwrap();
    let first = wait_for("a leader", || leader(&cluster));
    cluster.kill(first).unwrap();
    client.put(b"key", b"during").unwrap();
    cluster.restart(first).unwrap();
    wait_for("every log to be compacted", || {
        client.put(b"key", b"after").unwrap();
        let statuses = cluster.statuses(Duration::from_millis(200)).unwrap();
        let is_compacted = |status: &paxos_demo::node::NodeStatus| status.replica.log_first_op.0 > 10;
        statuses[..3].iter().all(|status| status.as_ref().is_some_and(is_compacted)).then_some(())
    });
    socket.set_nonblocking(true).unwrap();
    while let Ok((_, from)) = socket.recv_from(&mut [0; 64]) {
        assert!(!members.contains(&from), "{from} still sends to the removed member");
    }

    let (config, netns) = (operator.config.to_str().unwrap(), operator.netns.to_str().unwrap());
    let status = run(&["client", "--config", config, "--netns", netns, "status"]);
    assert!(stdout(&status).ends_with(": removed\n") && stdout(&status).contains("protocol version 3"));
    assert!(stderr(&status).starts_with("3 of 3, serving"), "{}", stderr(&status));
}

#[test]
fn a_removed_member_gets_no_traffic() {
    if privileged("a_removed_member_gets_no_traffic") {
        removed_member_gets_no_traffic(BackendChoice::Auto, Durability::Disk);
        removed_member_gets_no_traffic(BackendChoice::Udp, Durability::Memory);
    }
}
