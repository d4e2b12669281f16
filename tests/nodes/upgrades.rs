//! Tests each upgrade rule of service.md and `App` with two versions of an application. New command variants are
//! tested in `releases`.

use std::collections::{HashMap, HashSet};
use std::io::Read;

use electrode_replica::{
    App, At, Client, Durability, Node, RawNode, Reason, RestoreError, Typed, WriteError, unpack,
};
use serde::{Deserialize, Serialize};

use super::{Notices, TestGroup, WAIT_LIMIT, elect, eventually};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    total: u64,
    divisors: HashMap<u64, HashSet<u64>>,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add { amount: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Total {
    total: u64,
}

fn add(total: &mut u64, divisors: &mut HashMap<u64, HashSet<u64>>, amount: u64) -> u64 {
    *total += amount;
    divisors.insert(*total, (1..=*total).filter(|n| total.is_multiple_of(*n)).collect());
    *total
}

impl App for Old {
    type Command = OldCommand;
    type Query = ();
    type Answer = Total;

    fn apply(&mut self, OldCommand::Add { amount }: OldCommand, _: At) -> Total {
        Total { total: add(&mut self.total, &mut self.divisors, amount) }
    }

    fn read(&self, (): ()) -> Total {
        Total { total: self.total }
    }
}

/// A release that adds fields to the state and the command. With `EAGER`, it counts additions without waiting
/// for `StartCounting`. With `VERBOSE`, it also adds a field to the response.
#[derive(Clone, Default, Serialize, Deserialize)]
struct New<const EAGER: bool, const VERBOSE: bool> {
    total: u64,
    divisors: HashMap<u64, HashSet<u64>>,
    #[serde(default)]
    additions: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add {
        amount: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        times: Option<u64>,
    },
    StartCounting,
}

#[derive(Debug, Serialize, Deserialize)]
struct Totals {
    total: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    double: Option<u64>,
}

impl<const EAGER: bool, const VERBOSE: bool> App for New<EAGER, VERBOSE> {
    type Command = NewCommand;
    type Query = ();
    type Answer = Totals;

    fn apply(&mut self, command: NewCommand, _: At) -> Totals {
        self.additions = match command {
            NewCommand::Add { amount, times } => {
                add(&mut self.total, &mut self.divisors, amount * times.unwrap_or(1));
                self.additions.or(EAGER.then_some(0)).map(|count| count + 1)
            }
            NewCommand::StartCounting => Some(0),
        };
        self.read(())
    }

    fn read(&self, (): ()) -> Totals {
        Totals { total: self.total, double: VERBOSE.then_some(2 * self.total) }
    }
}

type Safe = New<false, false>;

/// Stands for a state that is so large that the members compare it only every few minutes.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Large<A>(A);

impl<A: Clone> Clone for Large<A> {
    fn clone(&self) -> Self {
        std::thread::sleep(WAIT_LIMIT / 100);
        Self(self.0.clone())
    }
}

impl<A: App> App for Large<A> {
    type Command = A::Command;
    type Query = A::Query;
    type Answer = A::Answer;

    fn apply(&mut self, command: A::Command, at: At) -> A::Answer {
        self.0.apply(command, at)
    }

    fn read(&self, query: A::Query) -> A::Answer {
        self.0.read(query)
    }
}

/// A release whose state and command layouts are incompatible with those of `Old`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Flat(u64);

impl App for Flat {
    type Command = u64;
    type Query = ();
    type Answer = Total;
    const VERSION: u32 = 1;

    fn apply(&mut self, amount: u64, _: At) -> Total {
        self.0 += amount;
        self.read(())
    }

    fn read(&self, (): ()) -> Total {
        Total { total: self.0 }
    }

    fn upgrade(_: u32, old: &mut dyn Read) -> Result<Self, RestoreError> {
        unpack(old).map(|old: Old| Self(old.total))
    }

    fn upgrade_command(_: u32, mut old: &[u8]) -> Result<u64, RestoreError> {
        unpack(&mut old).map(|OldCommand::Add { amount }| amount)
    }
}

/// An intermediate release that keeps the layouts of `Old`, but can also decode the commands of `Flat`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Bridge(Old);

impl App for Bridge {
    type Command = OldCommand;
    type Query = ();
    type Answer = Total;

    fn apply(&mut self, command: OldCommand, at: At) -> Total {
        self.0.apply(command, at)
    }

    fn read(&self, (): ()) -> Total {
        self.0.read(())
    }

    fn upgrade_command(_: u32, mut new: &[u8]) -> Result<OldCommand, RestoreError> {
        unpack(&mut new).map(|amount| OldCommand::Add { amount })
    }
}

struct Cluster {
    testbed: TestGroup,
    nodes: Vec<RawNode>,
    notices: Notices,
    total: u64,
}

impl Cluster {
    fn new(durability: Durability) -> Self {
        let mut testbed = TestGroup::new(3, durability);
        testbed.group.set_durability(durability);
        testbed.group.timeouts.heartbeat_interval_ms = 5;
        testbed.group.timeouts.request_timeout_ms = WAIT_LIMIT.as_millis() as u64;
        let mut cluster = Self { testbed, nodes: Vec::new(), notices: Notices::default(), total: 0 };
        (0..3).for_each(|id| cluster.start::<Old>(id, true));
        cluster.add();
        cluster
    }

    fn start<A: App>(&mut self, id: u8, is_first: bool) {
        if !is_first {
            let _ = self.nodes.remove(id.into()).stop().wait();
        }
        let builder = RawNode::builder(self.testbed.group.clone(), id, Typed::<A>::default)
            .data_dir(self.testbed.path(id));
        self.nodes
            .insert(id.into(), builder.bootstrap(is_first).notices(self.notices.callback()).start().unwrap());
    }

    fn client<A: App>(&self) -> Client<A> {
        Client::connect(&self.testbed.group).unwrap()
    }

    /// Writes through an old client, and gives the members time to check for divergence and to compact their logs.
    fn add(&mut self) {
        self.total += 12;
        assert_eq!(
            self.client::<Old>().write(OldCommand::Add { amount: 12 }).wait(),
            Ok(Total { total: self.total })
        );
        for node in &self.nodes {
            let read = || Node::<Old>::from(node.clone()).read_local(()).wait();
            eventually(|| {
                Some(read()).filter(|read| *read != Ok(Total { total: self.total })).map_or(Ok(()), Err)
            });
        }
        std::thread::sleep(std::time::Duration::from_millis(250));
    }

    fn upgrade<A: App>(&mut self, ids: &[u8]) {
        for id in ids {
            elect(&self.nodes, 0);
            self.start::<A>(*id, false);
            self.add();
        }
    }

    fn wait_for_divergence_alarm(&self, is_raised: bool) {
        let has_alarm =
            |node: &RawNode| node.probes().metrics(WAIT_LIMIT).unwrap().contains("electrode_diverged 1.0");
        eventually(|| (self.nodes.iter().any(has_alarm) == is_raised).then_some(()).ok_or(is_raised));
    }

    fn stop_cause(&self, id: usize) -> String {
        eventually(|| self.nodes[id].status().stopped.ok_or("it runs")).to_string()
    }
}

#[test]
fn a_new_response_field_breaks_no_client_and_its_alarm_clears() {
    for durability in [Durability::Memory, Durability::Disk] {
        let mut cluster = Cluster::new(durability);
        assert_eq!(cluster.client::<New<false, true>>().read(()).wait().unwrap().double, None);
        cluster.upgrade::<New<false, true>>(&[2, 1, 0]);
        cluster.notices.expect("agrees with its group again");
        cluster.wait_for_divergence_alarm(false);
        cluster.upgrade::<New<false, true>>(&[2]);
        cluster.wait_for_divergence_alarm(false);
        assert!(!cluster.notices.contain("states differ"));
    }
}

#[test]
fn alarm_of_a_large_state_clears_soon_after_the_upgrade() {
    let mut cluster = Cluster::new(Durability::Memory);
    cluster.upgrade::<Large<New<false, true>>>(&[2, 1]);
    // A member that is still fetching the state takes over the leader's history, so one write may not suffice.
    eventually(|| {
        cluster.add();
        cluster.notices.contain("diverged from its leader").then_some(()).ok_or("no alarm")
    });
    cluster.upgrade::<Large<New<false, true>>>(&[0]);
    cluster.add();
    cluster.wait_for_divergence_alarm(false);
}

#[test]
fn a_new_state_field_that_a_command_switches_on_raises_no_alarm() {
    for durability in [Durability::Memory, Durability::Disk] {
        let mut cluster = Cluster::new(durability);
        cluster.upgrade::<Safe>(&[2, 1, 0]);
        cluster.client::<Safe>().write(NewCommand::StartCounting).wait().unwrap();
        cluster.upgrade::<Safe>(&[2]);
        assert!(
            cluster
                .nodes
                .iter()
                .all(|node| node.inspect(|state: &Safe| state.additions).wait() == Ok(Some(1)))
        );
        assert!(!cluster.notices.contain("diverged"));
    }
}

#[test]
fn ungated_state_field_raises_alarm_until_repaired() {
    let mut cluster = Cluster::new(Durability::Memory);
    cluster.upgrade::<New<true, false>>(&[2, 1, 0]);
    cluster.notices.expect("states differ");
    cluster.wait_for_divergence_alarm(true);
    cluster.client::<Safe>().write(NewCommand::StartCounting).wait().unwrap();
    cluster.wait_for_divergence_alarm(false);
}

#[test]
fn a_new_command_field_needs_all_members_once_it_is_used() {
    let mut cluster = Cluster::new(Durability::Disk);
    let client = cluster.client::<Safe>();
    let add = |times| client.write(NewCommand::Add { amount: 0, times }).wait().map(drop);
    assert_eq!([None, Some(2)].map(add), [Ok(()), Err(WriteError::NotApplied(Reason::Refused))]);
    cluster.upgrade::<Safe>(&[2, 1]);
    eventually(|| {
        elect(&cluster.nodes, 1);
        add(Some(2))
    });
    assert!(cluster.stop_cause(0).contains("times"));
    cluster.start::<Safe>(0, false);
    cluster.add();
    // Without the snapshot of a planned stop, the old release meets the command.
    cluster.nodes[2].admin().abort();
    cluster.start::<Old>(2, false);
    assert!(cluster.stop_cause(2).contains("times"), "a rollback stops too");
}

#[test]
fn layout_change_needs_bridge_release() {
    for durability in [Durability::Memory, Durability::Disk] {
        let mut cluster = Cluster::new(durability);
        assert_eq!(cluster.client::<Flat>().write(0).wait(), Err(WriteError::NotApplied(Reason::Refused)));
        cluster.upgrade::<Bridge>(&[2, 1, 0]);
        for id in [2, 1, 0] {
            assert_eq!(cluster.client::<Flat>().write(0).wait(), Ok(Total { total: cluster.total }));
            cluster.upgrade::<Flat>(&[id]);
        }
        assert!(!cluster.notices.contain("diverged"));
    }
}

#[test]
fn a_member_that_cannot_read_a_snapshot_stops_until_it_is_upgraded() {
    fn check<A: App>(cause: &str) {
        let mut cluster = Cluster::new(Durability::Memory);
        cluster.upgrade::<A>(&[2, 1, 0]);
        cluster.start::<Old>(2, false);
        assert!(cluster.stop_cause(2).contains(cause), "{}", cluster.stop_cause(2));
        cluster.upgrade::<A>(&[2]);
    }
    check::<Flat>("upgrade this member");
    check::<Safe>("does not know the field additions");
}
