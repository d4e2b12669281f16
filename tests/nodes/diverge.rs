//! Members detect a non-deterministic command and name its op, without false alarms.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use electrode_replica::{App, At, Durability, Node, Notice, Role};
use serde::{Deserialize, Serialize};

use super::{TestGroup, WAIT_LIMIT, wait_until};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Count,
    /// Responds with a process-wide counter, which differs between members.
    Diverge,
}

static GLOBAL_COUNTER: AtomicU64 = AtomicU64::new(0);

impl App for Counter {
    type Command = Command;
    type Query = ();
    /// The op and a counter value.
    type Answer = (u64, u64);
    /// The states stay equal, so a comparison would end the alarm while the test looks at it.
    const CHECKS_STATE: bool = false;

    fn apply(&mut self, command: Command, at: At) -> (u64, u64) {
        self.0 += 1;
        match command {
            Command::Count => (at.op(), self.0),
            Command::Diverge => (at.op(), GLOBAL_COUNTER.fetch_add(1, Ordering::Relaxed)),
        }
    }

    fn read(&self, (): ()) -> (u64, u64) {
        (0, self.0)
    }
}

fn start(testbed: &TestGroup, id: u8, bootstrap: bool, warnings: &Sender<(u8, String)>) -> Node<Counter> {
    let warnings = warnings.clone();
    testbed
        .builder(id)
        .bootstrap(bootstrap)
        .notices(move |notice| {
            if let Notice::Warning(warning) = notice
                && warning.contains("diverged from its leader")
            {
                // The receiver is gone if the test has finished.
                let _ = warnings.send((id, warning.to_owned()));
            }
        })
        .start()
        .unwrap()
}

fn count(nodes: &[Node<Counter>]) {
    for n in 0..100 {
        nodes[n % nodes.len()].write(Command::Count).wait().unwrap();
    }
}

/// Checks that each follower reports a non-deterministic command. A follower warns only once, so this also
/// rules out earlier false alarms.
fn assert_divergence_is_reported(nodes: &[Node<Counter>], warnings: &Receiver<(u8, String)>) {
    let (op, _) = nodes[0].write(Command::Diverge).wait().unwrap();
    count(nodes);
    let mut reporters = Vec::new();
    while reporters.len() < nodes.len() - 1 {
        let (id, warning) = warnings.recv_timeout(WAIT_LIMIT).expect("each follower compares");
        assert!(warning.contains(&format!(", at op {op}:")), "replica {id} does not name op {op}: {warning}");
        assert!(warning.contains(&format!("replica {id} diverged from its leader, replica ")), "{warning}");
        let node = nodes.iter().find(|node| node.status().id == id).unwrap();
        assert_eq!(node.probes().status(WAIT_LIMIT).unwrap().diverged, Some(op));
        reporters.push(id);
    }
    reporters.sort_unstable();
    reporters.dedup();
    assert_eq!(reporters.len(), nodes.len() - 1, "each follower warns once");
    count(nodes);
}

/// The leader restarts, from its disk or from another member's snapshot.
#[test]
fn divergence_is_reported_and_leader_restart_is_not() {
    for durability in [Durability::Memory, Durability::Disk] {
        let (testbed, (sender, warnings)) = (TestGroup::new(3, durability), channel());
        let mut nodes: Vec<_> = (0..3).map(|id| start(&testbed, id, true, &sender)).collect();
        count(&nodes);
        let leader = nodes[0].status().leader.expect("a leader has just committed a write");
        nodes.remove(leader.into());
        count(&nodes);
        let restarted = start(&testbed, leader, false, &sender);
        wait_until(&restarted, "it has rejoined", |status| status.role == Role::Follower);
        nodes.push(restarted);
        count(&nodes);
        assert_divergence_is_reported(&nodes, &warnings);
    }
}
