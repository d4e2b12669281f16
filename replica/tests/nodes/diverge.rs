//! Members that apply the same command with another outcome notice it, and name the op. Nobody else is accused.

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
    /// What no command may do: the answer has a number of the process in it.
    Misbehave,
}

/// Each member that misbehaves has another one.
static MISBEHAVED: AtomicU64 = AtomicU64::new(0);

impl App for Counter {
    type Command = Command;
    type Query = ();
    /// The op, and what else there is to say.
    type Answer = (u64, u64);

    fn apply(&mut self, command: Command, at: At) -> (u64, u64) {
        self.0 += 1;
        match command {
            Command::Count => (at.op(), self.0),
            Command::Misbehave => (at.op(), MISBEHAVED.fetch_add(1, Ordering::Relaxed)),
        }
    }

    fn read(&self, (): ()) -> (u64, u64) {
        (0, self.0)
    }
}

fn start(group: &Group, id: u8, dir: &Path, first: bool, warnings: &Sender<(u8, String)>) -> Node<Counter> {
    let warnings = warnings.clone();
    Node::builder(group.clone(), id)
        .data_dir(dir.join(id.to_string()))
        .bootstrap(first)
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

/// One command misbehaves. Each follower names it: whatever it had wrongly complained of before would have been its only word.
fn misbehave(nodes: &[Node<Counter>], warnings: &Receiver<(u8, String)>) {
    let (op, _) = nodes[0].write(Command::Misbehave).wait().unwrap();
    count(nodes);
    let mut told = Vec::new();
    while told.len() < nodes.len() - 1 {
        let (id, warning) = warnings.recv_timeout(LIMIT).expect("each follower compares");
        assert!(warning.contains(&format!(", at op {op}:")), "replica {id}, not of op {op}: {warning}");
        assert!(warning.contains(&format!("replica {id} diverged from its leader, replica ")), "{warning}");
        told.push(id);
    }
    told.sort_unstable();
    told.dedup();
    assert_eq!(told.len(), nodes.len() - 1, "each one once");
    count(nodes);
}

#[test]
fn the_first_op_with_another_outcome_is_named() {
    let (dir, (told, warnings)) = (tempfile::tempdir().unwrap(), channel());
    let group = Group::loopback(3).unwrap();
    let nodes: Vec<_> = (0..3).map(|id| start(&group, id, dir.path(), true, &told)).collect();
    count(&nodes);
    misbehave(&nodes, &warnings);
}

/// A leader is lost and comes back: with what it has on disk, or with a snapshot of another member.
#[test]
fn a_healthy_group_is_alike_whatever_happens_to_it() {
    for durability in [Durability::Memory, Durability::Disk] {
        let (dir, (told, warnings)) = (tempfile::tempdir().unwrap(), channel());
        let mut group = Group::loopback(3).unwrap();
        group.durability = durability;
        let mut nodes: Vec<_> = (0..3).map(|id| start(&group, id, dir.path(), true, &told)).collect();
        count(&nodes);
        let leader = nodes[0].status().leader.expect("one has just served");
        let killed = nodes.remove(leader.into());
        drop(killed);
        count(&nodes);
        let back = start(&group, leader, dir.path(), false, &told);
        wait_until("it is back", || back.status().role == Role::Follower);
        nodes.push(back);
        count(&nodes);
        misbehave(&nodes, &warnings);
    }
}
