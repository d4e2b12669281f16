//! Who votes changes while the group serves: three become five, and then other three.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::common::{
    KillOnDrop, PATIENCE, StopOnDrop, privileged, program, run, signal, start, stderr, stdout, wait_for,
    write_until,
};
use paxos_demo::cli::BackendChoice;
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::config::Durability;
use paxos_demo::session::Group;
use paxos_demo::status::RoleName;

/// `paxos-demo member ...` on the host of replica 0.
struct Operator {
    config: PathBuf,
    netns: PathBuf,
}

impl Operator {
    fn of(cluster: &Cluster) -> Self {
        let netns = cluster.fabric().expect("virtual hosts").host(0).netns().path();
        Self { config: cluster.config_path(), netns }
    }

    /// What it printed, or why it failed.
    fn asks(&self, request: &[&str]) -> Result<String, String> {
        let (config, netns) = (self.config.to_str().unwrap(), self.netns.to_str().unwrap());
        let output = run(&[&["member", "--config", config, "--netns", netns], request].concat());
        if output.status.success() { Ok(stdout(&output)) } else { Err(stderr(&output)) }
    }

    fn does(&self, request: &[&str]) -> String {
        self.asks(request).unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    /// Indexes of those that vote.
    fn voters(&self) -> Vec<usize> {
        let list = self.does(&["list"]);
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
        operator.does(&["add", "3", "--dry-run"]);
        assert_eq!(operator.voters(), [0, 1, 2]);
        operator.does(&["add", "3"]);
        operator.does(&["add", "4"]);
        assert_eq!(operator.voters(), [0, 1, 2, 3, 4]);
        // The first leader among them; to repeat it changes nothing.
        operator.does(&["remove", "0"]);
        operator.does(&["remove", "0"]);
        operator.does(&["remove", "1"]);
        assert_eq!(operator.voters(), [2, 3, 4]);
        assert!(operator.asks(&["add", "5"]).unwrap_err().contains("there is no replica 5"));
        drop(stop_writing);
        writer.join().expect("no request failed")
    });

    // Those that have no vote any more are not missed, nor is one of the others.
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
    // With two of three away nobody is served.
    let second = wait_for("the next leader", || leader(&cluster).filter(|id| *id != first));
    let refused = operator.asks(&["remove", &second.to_string()]).unwrap_err();
    assert!(refused.contains("bring one back first"), "{refused}");
    cluster.restart(first).unwrap();
    wait_for("it to vote again", || {
        let statuses = cluster.statuses(PATIENCE.min(Duration::from_millis(500))).unwrap();
        let back = statuses[first].as_ref()?;
        (back.replica.role == RoleName::Follower && !back.replica.observes).then_some(())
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
fn voters_change_on_the_fast_path() {
    if privileged("voters_change_on_the_fast_path") {
        voters_change_under_writes(BackendChoice::Ebpf, Durability::Memory);
    }
}

/// By cluster.toml and SIGHUP. Two of which nobody knew take the group over, and no replica is started again.
fn strangers_take_over(founders: usize, backend: BackendChoice, durability: Durability) {
    let mut spec = Spec::new(founders).unwrap();
    (spec.program, spec.backend, spec.durability, spec.authenticated) =
        (program(), backend, durability, true);
    let mut cluster = start(spec);
    let operator = Operator::of(&cluster);
    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    // The last host, which is the clients'. Two members on one host have no fast path.
    let host = cluster.fabric().expect("virtual hosts").host(founders);
    config.replicas.extend([7300, 7301].map(|port| std::net::SocketAddr::new(host.addr(), port)));
    config.observers = 2;
    config.save(&file).unwrap();
    let [writer, mut client] =
        [(); 2].map(|()| Client::over(cluster.client_socket().unwrap(), Group::new(&config)));
    let new = [founders, founders + 1].map(|id| id.to_string());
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
        for id in 0..founders {
            let refused = operator.asks(&["add", &new[0]]).unwrap_err();
            assert!(refused.contains("ADDRESS"), "replica {id} has not read the file: {refused}");
            signal(cluster.pid(id).unwrap(), libc::SIGHUP);
        }
        for id in &new {
            wait_for("its vote", || operator.asks(&["add", id, "--timeout-s", "30"]).ok());
        }
        if backend == BackendChoice::Ebpf {
            let counted = |name: &str| {
                let statuses = cluster.statuses(PATIENCE).unwrap();
                statuses.iter().flatten().filter_map(|status| status.node.verdicts.get(name)).sum::<u64>()
            };
            wait_for("the kernel's copies for them", || {
                (counted("clone_sent") > founders as u64 * counted("carrier")).then_some(())
            });
        }
        if founders == 1 {
            // It began alone, and is needed now while another one is away.
            signal(newcomers[1].0.id(), libc::SIGSTOP);
            for (sent, said) in [(libc::SIGTERM, "delaying shutdown"), (libc::SIGURG, "not stopping")] {
                signal(cluster.pid(0).unwrap(), sent);
                let log = file.with_file_name("replica-0.log");
                wait_for(said, || std::fs::read_to_string(&log).unwrap().contains(said).then_some(()));
            }
            signal(newcomers[1].0.id(), libc::SIGCONT);
        }
        for id in 0..founders {
            wait_for("the end of its vote", || operator.asks(&["remove", &id.to_string()]).ok());
        }
        drop(stop_writing);
        writer.join().expect("no request failed")
    });
    (0..founders).for_each(|id| cluster.kill(id).unwrap());
    client.put(b"last", b"written").unwrap();
    for key in 0..written {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap().as_deref(), Some(&b"written"[..]), "{key}");
    }
}

#[test]
fn strangers_take_over_by_udp() {
    if privileged("strangers_take_over_by_udp") {
        strangers_take_over(3, BackendChoice::Udp, Durability::Disk);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn strangers_take_over_on_the_fast_path() {
    if privileged("strangers_take_over_on_the_fast_path") {
        [1, 3]
            .into_iter()
            .for_each(|founders| strangers_take_over(founders, BackendChoice::Ebpf, Durability::Memory));
    }
}

/// Counts the datagrams at a removed member's address while the others write, fail over and restart.
fn removed_member_gets_no_traffic(backend: BackendChoice, durability: Durability) {
    let mut spec = Spec::new(4).unwrap();
    (spec.program, spec.backend, spec.durability) = (program(), backend, durability);
    let mut cluster = start(spec);
    let (operator, mut client) = (Operator::of(&cluster), cluster.client().unwrap());
    client.put(b"key", b"before").unwrap();
    operator.does(&["upgrade"]);
    operator.does(&["forget", "3", "--dry-run"]);
    assert_eq!(operator.voters(), [0, 1, 2, 3]);
    assert_eq!(operator.does(&["forget", "3"]), "Replica 3 is removed for good.\n");
    wait_for("the removed member to stop", || cluster.has_ended(3).then_some(()));
    assert!(cluster.log_tail(3).unwrap().contains("removed from the group for good"));
    assert_eq!(operator.does(&["remove", "3"]), "Replica 3 is removed for good.\n");
    assert!(operator.does(&["list"]).ends_with(": removed\n"));
    assert!(operator.asks(&["add", "3"]).unwrap_err().contains("use a new ID"));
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
