//! A stopped node leaks no thread and no descriptor. The test runs in its own process, so that it can count both.

use std::time::{Duration, Instant};

use electrode_replica::{Client, Group, Role};
use electrode_testkit::isolated;

use super::{Visits, start};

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
        let mut nodes = start::<Visits>(&group);
        let client = Client::<Visits>::connect(&group).unwrap();
        assert_eq!(client.write("home".into()).wait(), Ok(1));
        let (stopped, dropped) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        let (other, clone) = (stopped.clone(), dropped.clone());
        assert!(stopped.stop().wait().is_ok());
        assert!(other.status().stopped.is_none() && other.status().role == Role::Stopped);
        drop(dropped);
        assert!(clone.read_local("home".into()).wait().is_ok(), "a clone keeps the node running");
        drop((clone, client, nodes, other));
        // The kernel lists a thread for a moment after it has been joined.
        let since = Instant::now();
        while threads_and_descriptors() != before && since.elapsed() < Duration::from_secs(30) {
            std::thread::yield_now();
        }
        assert_eq!(threads_and_descriptors(), before, "threads and descriptors");
    }
}
