//! What an application learns about outages (L23) and about the time of a read.

use std::time::{Duration, Instant};

use electrode_replica::{App, At, CacheKey, Durability, read_time_ms};
use serde::{Deserialize, Serialize};

use super::{TestGroup, WAIT_LIMIT, eventually};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Clock {
    outage_ms: u64,
}

impl App for Clock {
    type Command = ();
    type Query = ();
    /// The cluster time, and the total of all outages.
    type Answer = (Option<u64>, u64);

    fn apply(&mut self, (): (), at: At) -> (Option<u64>, u64) {
        assert_eq!(read_time_ms(), None, "only a read may depend on the member's estimate");
        (Some(at.time_ms()), self.outage_ms)
    }
    fn read(&self, (): ()) -> (Option<u64>, u64) {
        (read_time_ms(), self.outage_ms)
    }
    fn cache_key(&self, (): &()) -> Option<CacheKey> {
        Some(CacheKey::new(b"time"))
    }
    fn on_outage(&mut self, duration_ms: u64, _: At) {
        self.outage_ms += duration_ms;
    }
}

#[test]
fn all_members_learn_of_an_outage_and_again_in_a_replay() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let start =
        |is_first| [0, 1, 2].map(|id| testbed.builder::<Clock>(id).bootstrap(is_first).start().unwrap());
    let mut nodes = start(true);
    let mut before = nodes[0].write(()).wait().unwrap();
    for _ in 0..2 {
        drop(nodes);
        std::thread::sleep(Duration::from_millis(500));
        nodes = start(false);
        let after = nodes[0].write(()).wait().unwrap();
        let (elapsed_ms, outage_ms) = (after.0.unwrap() - before.0.unwrap(), after.1 - before.1);
        assert!((450..=elapsed_ms).contains(&outage_ms), "{outage_ms} of {elapsed_ms} ms");
        eventually(|| {
            let totals = nodes.each_ref().map(|node| node.read_local(()).wait().ok().map(|(_, total)| total));
            (totals[0] >= Some(after.1) && totals == [totals[0]; 3]).then_some(()).ok_or(totals)
        });
        before = after;
    }
}

#[test]
fn time_of_a_read_advances_in_an_idle_group() {
    let mut testbed = TestGroup::new(3, Durability::Memory);
    (testbed.group.follower_reads, testbed.group.read_leases) = (true, true);
    let nodes = [0, 1, 2].map(|id| testbed.builder::<Clock>(id).bootstrap(true).start().unwrap());
    let (written_ms, start) = (nodes[0].write(()).wait().unwrap().0.unwrap(), Instant::now());
    std::thread::sleep(Duration::from_millis(200));
    for node in &nodes {
        let read_ms = node.read(()).wait().unwrap().0.unwrap();
        assert!((150..start.elapsed().as_millis() as u64 + 60_000).contains(&(read_ms - written_ms)));
        assert!(node.read_local(()).wait().unwrap().0.is_some());
    }
    let status = serde_json::to_value(nodes[0].probes().status(WAIT_LIMIT).unwrap()).unwrap();
    assert_eq!(status["members"][2]["role"], "voter");
}
