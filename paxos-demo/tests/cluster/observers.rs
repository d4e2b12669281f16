//! Replicas without a vote: they hold everything, and nobody waits for them.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::{KillOnDrop, PATIENCE, Redis, free_ports, privileged, program, start, wait_for};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::config::Durability;
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;
use paxos_demo::stop::Stop;

const VOTERS: usize = 3;

fn statuses(cluster: &Cluster) -> Vec<Option<NodeStatus>> {
    // Somebody is always away.
    cluster.statuses(Duration::from_millis(500)).unwrap()
}

fn leader(cluster: &Cluster) -> usize {
    wait_for("a leader", || {
        let leads = |status: &Option<NodeStatus>| {
            status.as_ref().is_some_and(|status| status.replica.role == RoleName::Leader)
        };
        statuses(cluster).iter().position(leads)
    })
}

/// Whether the observer follows and has everything; its kernel acknowledges, though nobody counts that.
fn has_everything(cluster: &Cluster) {
    wait_for("the observer to have everything", || {
        let all = statuses(cluster);
        let last = all.iter().flatten().map(|status| status.replica.last_op).max()?;
        let observer = &all[VOTERS].as_ref()?.replica;
        (observer.role == RoleName::Follower && observer.applied == last).then_some(())
    });
}

fn it_follows_and_does_not_count(backend: BackendChoice) {
    let mut spec = Spec::new(VOTERS + 1).unwrap();
    (spec.program, spec.backend, spec.observers) = (program(), backend, 1);
    spec.durability = Durability::Disk;
    spec.resp_port = Some(free_ports(VOTERS as u16 + 1));
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    client.put(b"first", b"value").unwrap();
    has_everything(&cluster);

    // Whoever leads, it follows; and it comes back like the others.
    let first = leader(&cluster);
    cluster.kill(first).unwrap();
    client.put(b"second", b"value").unwrap();
    has_everything(&cluster);
    cluster.kill(VOTERS).unwrap();
    client.put(b"third", b"value").unwrap();
    cluster.restart(VOTERS).unwrap();
    has_everything(&cluster);
    assert_ne!(leader(&cluster), VOTERS);

    // With two of three gone nobody is served, though two of four run.
    let second = leader(&cluster);
    cluster.kill(second).unwrap();
    let mut hurried = cluster.client().unwrap();
    assert!(hurried.put(b"fourth", b"value").is_err());
    // Whoever wants no more than what a replica has is served by it alone.
    let mut redis = Redis::connect(cluster.resp_address(VOTERS).expect("asked for"));
    assert_eq!(redis.call(&["READONLY"]), "+OK");
    assert_eq!(redis.call(&["GET", "third"]), "value");
    assert_eq!(redis.call(&["MGET", "second", "none"]), "*2");
    for id in [first, second] {
        cluster.restart(id).unwrap();
    }
    cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn an_observer_over_udp_follows_and_does_not_count() {
    if privileged("an_observer_over_udp_follows_and_does_not_count") {
        it_follows_and_does_not_count(BackendChoice::Udp);
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn an_observer_on_the_fast_path_follows_and_does_not_count() {
    if privileged("an_observer_on_the_fast_path_follows_and_does_not_count") {
        it_follows_and_does_not_count(BackendChoice::Ebpf);
    }
}

/// Also without SIGHUP (`voters.rs`): the file first, then each replica again, then the new one.
#[test]
fn one_is_added_to_a_group_that_serves() {
    if !privileged("one_is_added_to_a_group_that_serves") {
        return;
    }
    let mut spec = Spec::new(VOTERS).unwrap();
    (spec.program, spec.backend) = (program(), BackendChoice::Auto);
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    client.put(b"before", b"value").unwrap();

    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    // The fourth host is the clients'.
    let host = cluster.fabric().expect("virtual hosts").host(VOTERS);
    let (address, netns) = ((host.addr(), 7300).into(), host.netns().path());
    config.replicas.push(address);
    config.observers = 1;
    config.save(&file).unwrap();
    for id in 0..VOTERS {
        cluster.kill(id).unwrap();
        cluster.restart(id).unwrap();
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
        client.put(b"meanwhile", &[id as u8]).unwrap();
    }
    let directory = file.with_file_name("observer");
    let observer = |how: &str| {
        let mut observer = Command::new("nsenter");
        observer.arg(format!("--net={}", netns.display())).arg(program());
        observer.args(["replica", "--id", "3", how, "--config"]).arg(&file).arg("--data-dir").arg(&directory);
        KillOnDrop(observer.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    };
    // The second time as another one at the same place, then as the same one without its directory.
    for how in ["--bootstrap", "--bootstrap", "--replace"] {
        let running = observer(how);
        let copy = file.with_file_name("copy");
        wait_for("its copy of the store", || {
            let mut backup = Command::new(program());
            backup
                .arg("backup")
                .arg(&copy)
                .args(["--from", "3", "--netns"])
                .arg(&netns)
                .arg("--config")
                .arg(&file);
            backup.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success().then_some(())
        });
        let read = std::fs::read(&copy).unwrap();
        assert!(read.windows(6).any(|bytes| bytes == b"before"), "{how}");
        drop(running);
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::remove_file(&copy).unwrap();
    }
}
