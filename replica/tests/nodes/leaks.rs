//! A stopped node leaks no thread and no descriptor. The test runs in its own process, so that it can count both.

use std::time::{Duration, Instant};

use electrode_replica::{App, At, Client, Group, Node, Role};
use electrode_testkit::isolated;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Count(u64);

impl App for Count {
    type Command = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, (): (), _: At) -> u64 {
        self.0 += 1;
        self.0
    }

    fn read(&self, (): ()) -> u64 {
        self.0
    }
}

fn threads_and_descriptors() -> [usize; 2] {
    ["/proc/self/task", "/proc/self/fd"].map(|dir| std::fs::read_dir(dir).unwrap().count())
}

#[test]
fn stopped_and_dropped_nodes_leak_nothing() {
    if !isolated() {
        return;
    }
    let group = Group::loopback(3).unwrap();
    let before = threads_and_descriptors();
    for _ in 0..3 {
        let mut nodes: Vec<Node<Count>> =
            (0..3).map(|id| Node::builder(group.clone(), id).start().unwrap()).collect();
        let client = Client::<Count>::connect(&group).unwrap();
        assert_eq!(client.write(()).wait(), Ok(1));
        let (stopped, dropped) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        let (other, clone) = (stopped.clone(), dropped.clone());
        assert!(stopped.stop().wait().is_ok());
        assert!(other.status().stopped.is_none() && other.status().role == Role::Stopped);
        drop(dropped);
        assert!(clone.read_local(()).wait().is_ok(), "a clone keeps the node running");
        drop((clone, client, nodes, other));
        // The kernel lists a thread for a moment after it has been joined.
        let since = Instant::now();
        while threads_and_descriptors() != before && since.elapsed() < Duration::from_secs(30) {
            std::thread::yield_now();
        }
        assert_eq!(threads_and_descriptors(), before, "threads and descriptors");
    }
}
