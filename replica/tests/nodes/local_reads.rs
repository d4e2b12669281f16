//! `read_local` after a restart.

use std::time::Instant;

use electrode_replica::node::config::Durability;
use electrode_replica::{Group, Node};

use super::{PATIENCE, Visits, wait_until};

const WRITES: u64 = 50;

fn first_answer(node: &Node<Visits>) -> u64 {
    let since = Instant::now();
    loop {
        match node.read_local("home".into()).wait() {
            Ok(count) => return count,
            Err(reason) => assert!(since.elapsed() < PATIENCE, "{reason}"),
        }
    }
}

#[test]
fn a_restarted_member_answers_only_once_its_state_is_loaded() {
    for durability in [Durability::Disk, Durability::Memory] {
        let directory = tempfile::tempdir().unwrap();
        let mut group = Group::loopback(3).unwrap();
        group.durability = durability;
        let start = |id: u8, first| {
            let builder = Node::<Visits>::builder(group.clone(), id).bootstrap(first).timeout(PATIENCE);
            builder.data_dir(directory.path().join(id.to_string())).start().unwrap()
        };
        let mut nodes = vec![start(0, true)];
        assert_eq!(nodes[0].read_local("home".into()).wait(), Ok(0), "a new group has nothing to load");
        nodes.extend([start(1, true), start(2, true)]);
        for write in 1..=WRITES {
            assert_eq!(nodes[0].write("home".into()).wait(), Ok(write));
        }
        for node in &nodes {
            wait_until(node, "it has applied the writes", |status| status.applied >= WRITES);
        }
        nodes.pop();
        assert_eq!(first_answer(&start(2, false)), WRITES);
        drop(nodes);

        let alone = start(1, false);
        let reason = alone.read_local("home".into()).wait().unwrap_err();
        assert!(reason.to_string().contains("has not loaded its state"), "{reason}");
        if durability == Durability::Disk {
            let other = start(0, false);
            assert_eq!([&alone, &other].map(first_answer), [WRITES; 2]);
        }
    }
}
