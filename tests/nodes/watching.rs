//! The manual's example of watching changes.

pub(super) mod example;

use electrode_replica::{Durability, Node};
use example::{Settings, Update, next_update, publish};
use pollster::block_on;
use tokio::sync::watch;

use super::TestGroup;

#[test]
fn manual_shows_this_example() {
    assert!(include_str!("../../docs/library.md").contains(include_str!("watching/example.rs")));
}

fn observe(node: &Node<Settings>) -> watch::Receiver<Settings> {
    let ((sender, latest), node) = (watch::channel(Settings::default()), node.clone());
    std::thread::spawn(move || block_on(publish(node, sender)));
    latest
}

#[test]
fn observer_gets_each_change_once_across_a_restart_and_the_state_after_a_gap() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let start = |id, is_first| testbed.builder::<Settings>(id).bootstrap(is_first).start().unwrap();
    let mut nodes: Vec<_> = (0..3).map(|id| start(id, true)).collect();
    let change = |value: u32| ("key".to_owned(), value.to_string());
    let writer = nodes[0].writer();
    let mut observers = vec![observe(&nodes[2]); 100];
    writer.write(change(1)).wait().unwrap();
    for latest in &mut observers {
        assert_eq!(block_on(next_update(latest, 0)), Some((Update::Changes(vec![change(1)]), 1)));
    }

    nodes.pop().unwrap().stop().wait().unwrap();
    assert_eq!(block_on(next_update(&mut observers[0], 1)), None);
    writer.write(change(2)).wait().unwrap();
    let restarted = start(2, false);
    let latest = &mut observe(&restarted);
    assert_eq!(block_on(next_update(latest, 1)), Some((Update::Changes(vec![change(2)]), 2)));

    (3..1003).for_each(|value| drop(writer.send(change(value)).wait().unwrap()));
    writer.write(change(1003)).wait().unwrap();
    assert_eq!(block_on(next_update(latest, 1002)), Some((Update::Changes(vec![change(1003)]), 1003)));
    assert_eq!(block_on(next_update(latest, 2)), Some((Update::All(vec![change(1003)].into()), 1003)));
    restarted.stop().wait().unwrap();
}
