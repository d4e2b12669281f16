//! The manual's example of watching changes.

mod example;

use electrode_replica::Durability;
use example::{Settings, Update, next_update};

use super::TestGroup;

#[test]
fn manual_shows_this_example() {
    assert!(include_str!("../../docs/library.md").contains(include_str!("watching/example.rs")));
}

#[test]
fn observer_gets_each_change_once_across_a_restart_and_the_state_after_a_gap() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let start = |id, is_first| testbed.builder::<Settings>(id).bootstrap(is_first).start().unwrap();
    let mut nodes: Vec<_> = (0..3).map(|id| start(id, true)).collect();
    let change = |value: u32| ("key".to_owned(), value.to_string());
    let writer = nodes[0].writer();
    let waiting = next_update(&nodes[2], 0);
    let waiting = std::thread::spawn(move || waiting.wait());
    writer.write(change(1)).wait().unwrap();
    assert_eq!(waiting.join().unwrap(), Ok((Update::Changes(vec![change(1)]), 1)));

    nodes.pop().unwrap().stop().wait().unwrap();
    writer.write(change(2)).wait().unwrap();
    let restarted = start(2, false);
    assert_eq!(next_update(&restarted, 1).wait(), Ok((Update::Changes(vec![change(2)]), 2)));

    (3..1003).for_each(|value| drop(writer.send(change(value)).wait().unwrap()));
    writer.write(change(1003)).wait().unwrap();
    restarted.wait_applied(writer.last_op()).wait().unwrap();
    assert_eq!(next_update(&restarted, 2).wait(), Ok((Update::All([change(1003)].into()), 1003)));
}
