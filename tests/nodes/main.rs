//! Integration tests that run a group's nodes in one process, over loopback and through the public API.

mod admin;
mod application_faults;
mod backup;
mod calls;
mod differing_state;
mod diverge;
mod encryption;
mod exact_values;
mod example;
mod features;
mod first_start;
mod identity;
#[cfg(feature = "ebpf")]
mod kernel;
mod layering;
mod leaks;
mod lifecycle;
mod local_reads;
mod map_keys;
mod membership;
mod on_disk;
mod outages;
mod planned_stop;
mod readme;
mod releases;
mod requests;
mod services;
mod several_groups;
#[cfg(feature = "simulation")]
mod simulated_examples;
#[cfg(feature = "simulation")]
mod simulation;
mod slow_machine;
mod snapshots;
mod status;
mod sync;
mod trial_restore;
mod tutorial;
mod unknown_fields;
mod upgrades;
mod watching;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use electrode_replica::{App, At, Builder, Client, Durability, Group, Node, Notice, RawNode, Role, Status};
use serde::{Deserialize, Serialize};

/// A generous limit for every wait.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

/// How often each page was visited.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits(BTreeMap<String, u64>);

impl App for Visits {
    type Command = String;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, page: String, _: At) -> u64 {
        let thread = std::thread::current();
        // Tests make one member panic by visiting a page with the name of its thread.
        assert!(thread.name() != Some(&page), "a visit to {page}");
        let count = self.0.entry(page).or_default();
        *count += 1;
        *count
    }

    fn read(&self, page: String) -> u64 {
        self.0.get(&page).copied().unwrap_or(0)
    }
}

/// A loopback group and a directory for its files.
struct TestGroup {
    group: Group,
    root: tempfile::TempDir,
}

impl TestGroup {
    fn new(members: u8, durability: Durability) -> Self {
        let mut group = Group::loopback(members).unwrap();
        group.set_durability(durability);
        Self { group, root: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        self.root.path().join(name.to_string())
    }

    fn builder<A: App>(&self, id: u8) -> Builder<Node<A>> {
        Node::builder(self.group.clone(), id).data_dir(self.path(id)).timeout(WAIT_LIMIT)
    }

    fn app(&self, id: u8) -> Builder<Node<Visits>> {
        self.builder(id)
    }

    fn wipe(&self, id: u8) {
        std::fs::remove_dir_all(self.path(id)).unwrap();
    }
}

/// Collects the notices (log messages) of a member.
#[derive(Clone, Default)]
struct Notices(Arc<Mutex<Vec<String>>>);

impl Notices {
    fn callback(&self) -> impl FnMut(Notice<'_>) + use<> {
        let notices = self.clone();
        move |notice| notices.0.lock().unwrap().push(notice.to_string())
    }

    fn contain(&self, text: &str) -> bool {
        self.0.lock().unwrap().iter().any(|notice| notice.contains(text))
    }

    #[track_caller]
    fn expect(&self, text: &str) {
        eventually(|| self.contain(text).then_some(()).ok_or_else(|| (text, self.0.lock().unwrap().clone())));
    }
}

/// Transfers leadership until the member `id` has it.
fn elect(nodes: &[RawNode], id: u8) {
    eventually(|| try_elect(nodes, id));
}

/// Succeeds if the member `id` leads. Otherwise asks the leader to transfer leadership to it.
fn try_elect(nodes: &[RawNode], id: u8) -> Result<(), String> {
    let leader = nodes.iter().find(|node| node.status().role == Role::Leader).ok_or("no leader")?;
    if leader.status().id == id {
        Ok(())
    } else {
        Err(format!("leadership transfer: {:?}", leader.admin().transfer_leadership(Some(id)).wait()))
    }
}

fn start<A: App>(group: &Group) -> Vec<Node<A>> {
    (0..group.replicas.len() as u8).map(|id| Node::builder(group.clone(), id).start().unwrap()).collect()
}

/// Returns the value of a metric, or 0 if the node does not report it.
fn metric(node: &RawNode, name: &str) -> f64 {
    metric_of(node.probes(), name)
}

fn metric_of(probes: &electrode_replica::Probes, name: &str) -> f64 {
    let metrics = probes.metrics(WAIT_LIMIT).expect("the node responds");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&format!("electrode_{name} ")));
    value.map_or(0.0, |value| value.parse().unwrap())
}

/// Repeats `attempt` until it succeeds.
#[track_caller]
fn eventually<T, E: std::fmt::Debug>(attempt: impl FnMut() -> Result<T, E>) -> T {
    electrode_testkit::retry(WAIT_LIMIT, attempt)
}

/// Waits until a node's status satisfies a predicate.
#[track_caller]
fn wait_until<A: App>(node: &Node<A>, what: &str, predicate: impl Fn(&Status) -> bool) -> Status {
    eventually(|| {
        Some(node.status()).filter(&predicate).ok_or_else(|| format!("{what}: {:?}", node.status()))
    })
}

#[test]
fn writes_apply_exactly_once_across_failover() {
    let group = Group::loopback(3).unwrap();
    let (mut nodes, client) = (start::<Visits>(&group), Client::<Visits>::connect(&group).unwrap());
    for n in 1..=100 {
        assert_eq!(nodes[n % nodes.len()].write("home".into()).wait(), Ok(n as u64));
        assert_eq!(client.write("remote".into()).wait(), Ok(n as u64));
        if n == 50 {
            let leader = nodes[0].status().leader.expect("a leader has just committed a write");
            nodes.retain(|node| node.status().id != leader);
        }
    }
    assert!(nodes.iter().all(|node| node.read("home".into()).wait() == Ok(100)));
    assert_eq!(client.read("home".into()).wait(), Ok(100));
}
