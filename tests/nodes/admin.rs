//! Operating a node through `Admin` and `Probes`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use electrode_replica::internal::config::edit;
use electrode_replica::internal::config::edit::Step;
use electrode_replica::{Group, Health, Node, NotSafe, RawNode, ReloadError, Role, TransferError};

use super::{Visits, WAIT_LIMIT, start, wait_until};

/// Starts three nodes and commits a write. Node 0 leads, and the timeouts are too long for a busy machine to cause an election.
fn serving_nodes() -> Vec<Node<Visits>> {
    let mut group = Group::loopback(3).unwrap();
    group.timeouts.leader_timeout_ms = 5000;
    group.timeouts.request_timeout_ms = 60_000;
    let nodes = start::<Visits>(&group);
    assert_eq!(nodes[0].write("home".into()).wait(), Ok(1));
    nodes.iter().for_each(|node| _ = wait_until(node, "it has the write", |status| status.applied > 0));
    nodes
}

#[test]
fn leadership_moves_to_the_chosen_member_under_load() {
    let (nodes, done) = (serving_nodes(), AtomicBool::new(false));
    let transfer = |from: usize, to| nodes[from].admin().transfer_leadership(to).wait();
    let results = std::thread::scope(|scope| {
        scope.spawn(|| {
            for count in (2..).take_while(|_| !done.load(Ordering::Relaxed)) {
                assert_eq!(nodes[count % 3].write("home".into()).wait(), Ok(count as u64));
            }
        });
        let results = [transfer(0, Some(2)), transfer(2, Some(1)), transfer(1, Some(1))];
        done.store(true, Ordering::Relaxed);
        results
    });
    assert_eq!(results, [Ok(2), Ok(1), Ok(1)]);
    assert_eq!(nodes[1].status().role, Role::Leader);
    assert!(matches!(transfer(1, None), Ok(0 | 2)));
}

#[test]
fn impossible_transfer_keeps_leader() {
    let mut nodes = serving_nodes();
    let stopped = nodes.pop().unwrap().admin().clone();
    assert_eq!(stopped.transfer_leadership(None).wait(), Err(TransferError::Interrupted));
    let transfer = |from: usize, to| nodes[from].admin().transfer_leadership(Some(to)).wait();
    assert_eq!(transfer(1, 0), Err(TransferError::NotLeader));
    assert_eq!(transfer(0, 200), Err(TransferError::NotVoter(200)));
    assert_eq!(transfer(0, 2), Err(TransferError::NoSuccessor));
    assert_eq!(nodes[0].write("home".into()).wait(), Ok(2));
    assert_eq!(nodes[0].status().view, nodes[1].status().view);
    assert_eq!(nodes[0].status().role, Role::Leader);
}

#[test]
fn planned_stop_waits_until_safe() {
    let (mut nodes, since) = (serving_nodes(), Instant::now());
    assert_eq!(nodes[1].probes().safe_to_stop(std::time::Duration::MAX), Ok(()));
    assert_eq!(nodes[2].admin().prepare_stop(|_| false), Err(NotSafe::Unconfirmed));
    let prepared = nodes[0].admin().prepare_stop(|_| since.elapsed() < WAIT_LIMIT);
    assert_eq!(prepared, Ok(()), "node 2 has withdrawn its announcement");
    let until = |expected| move |reason: &NotSafe| *reason != expected && since.elapsed() < WAIT_LIMIT;
    assert_eq!(nodes[1].admin().prepare_stop(until(NotSafe::Stopping(0))), Err(NotSafe::Stopping(0)));

    nodes[0].admin().request_stop();
    nodes.remove(0).join().wait().unwrap();
    assert_eq!(nodes[0].write("home".into()).wait(), Ok(2));
    assert_eq!(nodes[0].admin().prepare_stop(until(NotSafe::Unreachable(0))), Err(NotSafe::Unreachable(0)));
}

#[test]
fn probes_report_health_and_metrics() {
    let alone = Node::<Visits>::builder(Group::loopback(3).unwrap(), 1).start().unwrap();
    let probes = alone.probes().clone();
    assert_eq!(probes.health(WAIT_LIMIT), Health::NotReady(Role::Forming));
    drop(alone);
    assert_eq!(probes.health(Duration::from_millis(1)), Health::Unresponsive);

    let nodes = serving_nodes();
    assert_eq!(nodes[0].probes().health(WAIT_LIMIT), Health::Ready(Role::Leader));
    assert_eq!(nodes[1].probes().health(WAIT_LIMIT), Health::Ready(Role::Follower));
    let metrics = nodes[0].probes().metrics(WAIT_LIMIT).unwrap();
    for line in [
        "# TYPE electrode_requests counter\n",
        "electrode_leads 1.0\n",
        "electrode_member_silent{member=\"2\"} 0.0\n",
        "electrode_batch_seconds_bucket{le=\"0.000016\",stage=\"queued\"} ",
    ] {
        assert!(metrics.contains(line), "no {line} in {metrics}");
    }
    assert!(metrics.ends_with("# EOF\n"));
}

#[test]
fn reload_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let [path, keys] = ["cluster.toml", "keys"].map(|name| dir.path().join(name));
    edit::apply(&keys, Step::New, Some(false)).unwrap();
    let address = Group::loopback(1).unwrap().replicas[0];
    let write = |top: &str, bottom: &str| {
        let text = format!(
            "{top}\ngroup = 1\ndurability = 'memory'\nkey_file = {keys:?}\n[[replicas]]\nindex = 0\naddress = '{address}'\n{bottom}"
        );
        std::fs::write(&path, text).unwrap();
    };
    write("", "");
    let (sender, members) = mpsc::channel();
    let node = Node::<Visits>::builder(Group::load(&path).unwrap(), 0)
        .config_file(&path)
        .loss_window(Duration::from_secs(2))
        .on_reload(move |group| sender.send(group.replicas.len()).err().map(|error| error.to_string()))
        .start()
        .unwrap();
    let admin = node.admin().clone();
    let reload = |top, bottom| {
        write(top, bottom);
        admin.reload().wait()
    };
    assert_eq!(reload("state_bytes_max = 5000000", "").unwrap(), ["state_bytes_max = 5000000"]);
    let error = reload("client_path = true", "").unwrap_err();
    assert!(matches!(*error, ReloadError::NeedsRestart("client_path")), "{error}");
    let error = reload("state_bytes_max = 6000000\nleader_threads = 2", "").unwrap_err();
    assert!(matches!(*error, ReloadError::NeedsRestart("leader_threads")), "{error}");
    assert!(matches!(*reload("not TOML", "").unwrap_err(), ReloadError::File(_)));
    assert!(node.probes().metrics(WAIT_LIMIT).unwrap().contains("state_bytes_max 5000000.0"));

    // The reload completes once the resolver thread knows the new name.
    let learner = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = learner.local_addr().unwrap().port();
    let entry = format!("[[replicas]]\nindex = 1\naddress = 'localhost:{port}'\nvotes = false");
    let changes = reload("", &entry).unwrap();
    assert!(changes[0].contains(&format!("127.0.0.1:{port}")), "{changes:?}");
    assert_eq!(members.try_iter().collect::<Vec<_>>(), [1, 1, 1, 1, 2]);

    std::fs::write(&keys, "no keys").unwrap();
    assert!(matches!(*reload("", &entry).unwrap_err(), ReloadError::KeyFile(_)));
    drop(node);
    assert!(matches!(*reload("", "").unwrap_err(), ReloadError::Stopped));
    let without = start::<Visits>(&Group::loopback(1).unwrap());
    assert!(matches!(*without[0].admin().reload().wait().unwrap_err(), ReloadError::NoConfigFile));
}

const _: fn(RawNode) -> Box<dyn Send + Sync + std::panic::UnwindSafe + std::panic::RefUnwindSafe> =
    |node| Box::new(node);
