//! Members with an old and a new release of an application in one group.

use std::io::Read;

use electrode_replica::{App, At, Group, Node, RestoreError, Stopped, unpack};
use serde::{Deserialize, Serialize};

use super::wait_until;

/// Release 1 of the application: a single counter.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum Count {
    Add(u64),
}

impl App for Counter {
    type Command = Count;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, Count::Add(amount): Count, _: At) -> u64 {
        self.total += amount;
        self.total
    }

    fn read(&self, (): ()) -> u64 {
        self.total
    }
}

/// Release 2 also counts its commands, and adds a reset.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counters {
    totals: [u64; 2],
}

#[derive(Serialize, Deserialize)]
enum CountOrReset {
    Add(u64),
    Reset,
}

impl App for Counters {
    type Command = CountOrReset;
    type Query = ();
    type Answer = u64;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: CountOrReset, _: At) -> u64 {
        match command {
            CountOrReset::Add(amount) => self.totals[0] += amount,
            CountOrReset::Reset => self.totals[0] = 0,
        }
        self.totals[1] += 1;
        self.totals[0]
    }

    fn read(&self, (): ()) -> u64 {
        self.totals[0]
    }

    fn upgrade(from: u32, old: &mut dyn Read) -> Result<Self, RestoreError> {
        match from {
            0 => unpack(old).map(|Counter { total }| Self { totals: [total, 0] }),
            _ => Err(RestoreError::Version(from)),
        }
    }
}

#[test]
fn old_leader_rejects_new_command() {
    let group = Group::loopback(3).unwrap();
    let old: Vec<Node<Counter>> =
        (0..2).map(|id| Node::builder(group.clone(), id).start().unwrap()).collect();
    let new = Node::<Counters>::builder(group.clone(), 2).start().unwrap();
    assert_eq!(old[0].write(Count::Add(1)).wait(), Ok(1));
    assert_eq!(new.write(CountOrReset::Add(2)).wait(), Ok(3));
    assert_eq!(old[1].write(Count::Add(3)).wait(), Ok(6));
    assert_eq!(new.read(()).wait(), Ok(6));

    // The leader runs the old release, so it rejects the command before it enters the log.
    let refused = new.write(CountOrReset::Reset).wait().unwrap_err();
    assert!(refused.to_string().starts_with("not applied"), "{refused}");
    assert_eq!(old[0].write(Count::Add(1)).wait(), Ok(7));
}

#[test]
fn old_follower_stops_at_new_command() {
    let group = Group::loopback(3).unwrap();
    let new: Vec<Node<Counters>> =
        (0..2).map(|id| Node::builder(group.clone(), id).start().unwrap()).collect();
    let old = Node::<Counter>::builder(group.clone(), 2).start().unwrap();
    assert_eq!(old.write(Count::Add(5)).wait(), Ok(5));
    assert_eq!(new[0].write(CountOrReset::Reset).wait(), Ok(0));
    let final_status = wait_until(&old, "it cannot go on", |status| status.stopped.is_some());
    let cause = final_status.stopped.unwrap().to_string();
    assert!(cause.contains("Reset") && cause.contains("older version"), "{cause}");
    assert!(matches!(&*old.stop().wait().unwrap_err(), Stopped::Failed(_)));
    assert_eq!(new[1].write(CountOrReset::Add(1)).wait(), Ok(1), "the others go on");
}
