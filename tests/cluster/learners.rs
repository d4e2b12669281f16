//! Tests of learners (`learners` in the configuration), which replicate the log but do not count towards quorums.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::harness::*;

const VOTERS: usize = 3;

/// Waits until the learner has applied the whole log.
fn await_learner(cluster: &Cluster) {
    wait_for("the learner to catch up", || {
        let all = cluster.statuses(Duration::from_millis(500)).unwrap();
        let last = all.iter().flatten().map(|status| status.replica.last_op).max()?;
        let learner = &all[VOTERS].as_ref()?.replica;
        (learner.role == RoleName::Follower && learner.applied == last).then_some(())
    });
}

fn learner_replicates_without_voting(backend: BackendChoice) {
    let mut spec = virtual_hosts(VOTERS + 1, backend);
    spec.learners = 1;
    spec.durability = Durability::Disk;
    spec.resp_port = Some(free_ports(VOTERS as u16 + 1));
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    client.put(b"first", b"value").unwrap();
    await_learner(&cluster);

    // The learner follows a new leader, and catches up after a restart.
    let first_leader = leader(&cluster);
    cluster.kill(first_leader).unwrap();
    client.put(b"second", b"value").unwrap();
    await_learner(&cluster);
    cluster.kill(VOTERS).unwrap();
    client.put(b"third", b"value").unwrap();
    cluster.restart(VOTERS).unwrap();
    await_learner(&cluster);
    assert_ne!(leader(&cluster), VOTERS);

    // One voter and the learner do not form a quorum.
    let second_leader = leader(&cluster);
    cluster.kill(second_leader).unwrap();
    let mut new_client = cluster.client().unwrap();
    assert!(new_client.put(b"fourth", b"value").is_err());
    // The learner still serves local reads.
    let mut redis = connect_redis(&cluster, VOTERS);
    assert_eq!(redis.call(&["READONLY"]), "+OK");
    assert_eq!(redis.call(&["GET", "third"]), "value");
    assert_eq!(redis.call(&["MGET", "second", "none"]), "*2");
    for id in [first_leader, second_leader] {
        cluster.restart(id).unwrap();
    }
    await_ready(&mut cluster);
}

over_both_backends!(learner_replicates_without_voting);

/// Unlike `voters.rs`, this applies the new cluster.toml by restarts instead of SIGHUP.
#[test]
fn learner_is_added_by_rolling_restart() {
    require_root!();
    let mut cluster = start(virtual_hosts(VOTERS, BackendChoice::Auto));
    let mut client = cluster.client().unwrap();
    client.put(b"before", b"value").unwrap();

    let (file, mut config) = (cluster.config_path(), cluster.config().clone());
    // The learner runs on the clients' host.
    let host = cluster.fabric().expect("virtual hosts").host(VOTERS);
    let (address, netns) = ((host.addr(), 7300).into(), host.netns().path());
    config.replicas.push(address);
    config.observers = 1;
    config.save(&file).unwrap();
    for id in 0..VOTERS {
        restart(&mut cluster, id);
        client.put(b"meanwhile", &[id as u8]).unwrap();
    }
    let directory = file.with_file_name("learner");
    let learner = |flag: &str| {
        let mut learner = Command::new("nsenter");
        learner.arg(format!("--net={}", netns.display())).arg(program());
        learner.args(["replica", "--id", "3", flag, "--config"]).arg(&file).arg("--data-dir").arg(&directory);
        KillOnDrop(learner.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    };
    // After losing its directory, the learner can start as a new member or as a replacement.
    for flag in ["--bootstrap", "--bootstrap", "--replace"] {
        let running = learner(flag);
        let copy = file.with_file_name("copy");
        wait_until("a backup from the learner", || {
            let mut backup = cli("backup --from 3");
            backup.arg(&copy).arg("--netns").arg(&netns).arg("--config").arg(&file);
            backup.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
        });
        let contents = std::fs::read(&copy).unwrap();
        assert!(contents.windows(6).any(|bytes| bytes == b"before"), "{flag}");
        drop(running);
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::remove_file(&copy).unwrap();
    }
}
