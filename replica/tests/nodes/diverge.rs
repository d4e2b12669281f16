//! Members detect a non-deterministic command and name its op, without false alarms.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use electrode_replica::node::config::Durability;
use electrode_replica::{App, At, Group, Node, Notice, Role};
use serde::{Deserialize, Serialize};

/// Longest wait for anything.
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Count,
    /// Responds with a process-wide counter, which differs between members.
    #[serde(rename = "Misbehave")]
    Diverge,
}

static GLOBAL_COUNTER: AtomicU64 = AtomicU64::new(0);

impl App for Counter {
    type Command = Command;
    type Query = ();
    /// The op and a counter value.
    type Answer = (u64, u64);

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

fn start(
    group: &Group,
    id: u8,
    dir: &Path,
    bootstrap: bool,
    warnings: &Sender<(u8, String)>,
) -> Node<Counter> {
    let warnings = warnings.clone();
    Node::builder(group.clone(), id)
        .data_dir(dir.join(id.to_string()))
        .bootstrap(bootstrap)
        .notices(move |notice| {
            if let Notice::Warning(warning) = notice
                && warning.contains("diverged from its leader")
            {
                // The test may be over.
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

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < LIMIT, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Checks that each follower reports a non-deterministic command. A follower warns only once, so this also
/// rules out earlier false alarms.
fn assert_divergence_is_reported(nodes: &[Node<Counter>], warnings: &Receiver<(u8, String)>) {
    let (op, _) = nodes[0].write(Command::Diverge).wait().unwrap();
    count(nodes);
    let mut reporters = Vec::new();
    while reporters.len() < nodes.len() - 1 {
        let (id, warning) = warnings.recv_timeout(LIMIT).expect("each follower compares");
        assert!(warning.contains(&format!(", at op {op}:")), "replica {id}, not of op {op}: {warning}");
        assert!(warning.contains(&format!("replica {id} diverged from its leader, replica ")), "{warning}");
        reporters.push(id);
    }
    reporters.sort_unstable();
    reporters.dedup();
    assert_eq!(reporters.len(), nodes.len() - 1, "each follower warns once");
    count(nodes);
}

#[test]
fn divergence_warning_names_first_op() {
    let (dir, (sender, warnings)) = (tempfile::tempdir().unwrap(), channel());
    let group = Group::loopback(3).unwrap();
    let nodes: Vec<_> = (0..3).map(|id| start(&group, id, dir.path(), true, &sender)).collect();
    count(&nodes);
    assert_divergence_is_reported(&nodes, &warnings);
}

/// The leader restarts, from its disk or from another member's snapshot.
#[test]
fn leader_restart_causes_no_false_alarm() {
    for durability in [Durability::Memory, Durability::Disk] {
        let (dir, (sender, warnings)) = (tempfile::tempdir().unwrap(), channel());
        let mut group = Group::loopback(3).unwrap();
        group.durability = durability;
        let mut nodes: Vec<_> = (0..3).map(|id| start(&group, id, dir.path(), true, &sender)).collect();
        count(&nodes);
        let leader = nodes[0].status().leader.expect("a leader has just committed a write");
        let killed = nodes.remove(leader.into());
        drop(killed);
        count(&nodes);
        let restarted = start(&group, leader, dir.path(), false, &sender);
        wait_until("it is back", || restarted.status().role == Role::Follower);
        nodes.push(restarted);
        count(&nodes);
        assert_divergence_is_reported(&nodes, &warnings);
    }
}
