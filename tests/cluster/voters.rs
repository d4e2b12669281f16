//! Tests of membership changes under load.
//!
//! `member add` promotes a learner, `member remove` demotes a voter, and `member forget` removes a member
//! permanently. `learners` is the number of learners, and the status flag `is_learner` marks a learner.

use std::path::PathBuf;
use std::process::Stdio;

use electrode_store::session::Group;

use crate::harness::*;

/// Runs `paxos-demo member` on the host of replica 0.
struct Operator {
    config: PathBuf,
    netns: PathBuf,
}

impl Operator {
    fn new(cluster: &Cluster) -> Self {
        let netns = host_netns(cluster, 0).path();
        Self { config: cluster.config_path(), netns }
    }

    /// Returns stdout on success and stderr on failure.
    fn try_run(&self, request: &[&str]) -> Result<String, String> {
        let (config, netns) = (self.config.to_str().unwrap(), self.netns.to_str().unwrap());
        let output = run(&[&["member", "--config", config, "--netns", netns], request].concat());
        into_result(output)
    }

    fn run(&self, request: &[&str]) -> String {
        self.try_run(request).unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    fn voters(&self) -> Vec<usize> {
        let list = self.run(&["list"]);
        list.lines().enumerate().filter(|(_, line)| line.contains(": voter")).map(|(id, _)| id).collect()
    }
}

/// Varies the durability with the backend, to cover both without a full matrix.
fn durability_for(backend: BackendChoice) -> Durability {
    if backend == BackendChoice::Ebpf { Durability::Memory } else { Durability::Disk }
}

fn voters_change_under_writes(backend: BackendChoice) {
    let durability = durability_for(backend);
    let mut cluster = start(Spec { durability, learners: 2, ..virtual_hosts(5, backend) });
    let operator = Operator::new(&cluster);
    assert_eq!(operator.voters(), [0, 1, 2]);
    let written = write_keys_during(cluster.client().unwrap(), || {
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
    });

    // The group tolerates the loss of both learners and one voter.
    for id in [0, 1] {
        cluster.kill(id).unwrap();
    }
    let first_leader = leader(&cluster);
    assert!(first_leader > 1, "replica {first_leader} is a learner");
    cluster.kill(first_leader).unwrap();
    let mut client = cluster.client().unwrap();
    assert_keys(&mut client, written);
    // Demoting a second voter would leave no quorum.
    let second_leader =
        wait_for("the next leader", || poll_leader(&cluster).filter(|id| *id != first_leader));
    let refused = operator.try_run(&["remove", &second_leader.to_string()]).unwrap_err();
    assert!(refused.contains("bring one back first"), "{refused}");
    cluster.restart(first_leader).unwrap();
    wait_for("the restarted voter", || {
        let statuses = poll_statuses(&cluster);
        let restarted = statuses[first_leader].as_ref()?;
        (restarted.replica.role == RoleName::Follower && !restarted.replica.is_learner).then_some(())
    });
    cluster.kill(second_leader).unwrap();
    client.put(b"last", b"written").unwrap();
}

over_both_backends!(voters_change_under_writes);

/// Two members are added through cluster.toml and SIGHUP, and replace all initial voters without a restart.
fn replace_voters(initial: usize, backend: BackendChoice) {
    let durability = durability_for(backend);
    let mut cluster = start(Spec { durability, authenticated: true, ..virtual_hosts(initial, backend) });
    let operator = Operator::new(&cluster);
    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    // Both new members run on the clients' host. They use UDP, because members that share a host have no fast path.
    let host = cluster.fabric().expect("virtual hosts").host(initial);
    config.replicas.extend([7300, 7301].map(|port| std::net::SocketAddr::new(host.addr(), port)));
    config.observers = 2;
    config.save(&file).unwrap();
    let [writer, mut client] =
        [(); 2].map(|()| Client::over(cluster.client_socket().unwrap(), Group::new(&config)));
    let new = [initial, initial + 1].map(|id| id.to_string());
    let new_members = new.each_ref().map(|id| {
        let mut command = cli(&format!("replica --id {id} --bootstrap --backend udp --config"));
        command.arg(&file).arg("--netns").arg(host.netns().path());
        command.arg("--data-dir").arg(file.with_file_name(format!("new-{id}")));
        KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap())
    });
    let written = write_keys_during(writer, || {
        for id in 0..initial {
            let refused = operator.try_run(&["add", &new[0]]).unwrap_err();
            assert!(refused.contains("ADDRESS"), "replica {id} has not read the file: {refused}");
            signal(cluster.pid(id).unwrap(), libc::SIGHUP);
        }
        for id in &new {
            wait_for("the promotion", || operator.try_run(&["add", id, "--timeout-s", "30"]).ok());
        }
        if backend == BackendChoice::Ebpf {
            let total = |name| total(&statuses(&cluster), name);
            wait_until("kernel broadcasts to the new members", || {
                // The counter "carrier" counts broadcasts, and "clone_sent" counts their per-peer copies.
                total("clone_sent") > initial as u64 * total("carrier")
            });
        }
        if initial == 1 {
            // Replica 0 started as the only voter, but must now delay its shutdown while another voter is
            // down. SIGURG cancels the shutdown.
            signal(new_members[1].0.id(), libc::SIGSTOP);
            for (signal_number, expected) in
                [(libc::SIGTERM, "delaying shutdown"), (libc::SIGURG, "not stopping")]
            {
                signal(cluster.pid(0).unwrap(), signal_number);
                wait_for_log(&cluster, 0, expected);
            }
            signal(new_members[1].0.id(), libc::SIGCONT);
        }
        for id in 0..initial {
            wait_for("the demotion", || operator.try_run(&["remove", &id.to_string()]).ok());
        }
    });
    (0..initial).for_each(|id| cluster.kill(id).unwrap());
    client.put(b"last", b"written").unwrap();
    assert_keys(&mut client, written);
}

fn new_members_replace_voters(backend: BackendChoice) {
    replace_voters(3, backend);
    if backend == BackendChoice::Ebpf {
        replace_voters(1, backend);
    }
}

over_both_backends!(new_members_replace_voters);

/// Checks that no member sends to a removed member's address during writes, a failover and a restart.
fn removed_member_gets_no_traffic(backend: BackendChoice) {
    let durability = if backend == BackendChoice::Ebpf { Durability::Disk } else { Durability::Memory };
    let mut cluster = start(Spec { durability, ..virtual_hosts(4, backend) });
    let (operator, mut client) = (Operator::new(&cluster), cluster.client().unwrap());
    client.put(b"key", b"before").unwrap();
    operator.run(&["upgrade"]);
    assert_eq!(operator.run(&["accept-state", "1"]), "Replica 1 may lead.\n");
    operator.run(&["forget", "3", "--dry-run"]);
    assert_eq!(operator.voters(), [0, 1, 2, 3]);
    assert_eq!(operator.run(&["forget", "3"]), "Replica 3 is removed for good.\n");
    wait_until("the removed member to stop", || cluster.has_ended(3));
    assert!(cluster.log_tail(3).unwrap().contains("removed from the group for good"));
    assert_eq!(operator.run(&["remove", "3"]), "Replica 3 is removed for good.\n");
    assert!(operator.run(&["list"]).ends_with(": removed\n"));
    assert!(operator.try_run(&["add", "3"]).unwrap_err().contains("use a new ID"));
    (0..3).for_each(|id| wait_for_log(&cluster, id, "replica 3 was removed for good"));

    let members = client.group().members().to_vec();
    let socket = host_netns(&cluster, 3).run(|| std::net::UdpSocket::bind(members[3])).unwrap().unwrap();
    let first_leader = leader(&cluster);
    cluster.kill(first_leader).unwrap();
    client.put(b"key", b"during").unwrap();
    cluster.restart(first_leader).unwrap();
    wait_until("every log to be compacted", || {
        client.put(b"key", b"after").unwrap();
        let statuses = poll_statuses(&cluster);
        let is_compacted = |status: &NodeStatus| status.replica.log_first_op.0 > 10;
        statuses[..3].iter().all(|status| status.as_ref().is_some_and(is_compacted))
    });
    socket.set_nonblocking(true).unwrap();
    while let Ok((_, from)) = socket.recv_from(&mut [0; 64]) {
        assert!(!members.contains(&from), "{from} still sends to the removed member");
    }

    let (config, netns) = (operator.config.to_str().unwrap(), operator.netns.to_str().unwrap());
    let status = run(&["client", "--config", config, "--netns", netns, "status"]);
    assert!(stdout(&status).ends_with(": removed\n") && stdout(&status).contains("protocol version 5"));
    assert!(stderr(&status).starts_with("3 of 3, serving"), "{}", stderr(&status));
}

over_both_backends!(removed_member_gets_no_traffic);
