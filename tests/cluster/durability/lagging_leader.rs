//! Power cuts in `disk` mode while the leader's disk lags behind the commits of its followers.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use electrode_replica::Durability::Disk;

use super::bad_disks::Throttle;
use super::testbed::{ALL, Testbed};
use crate::harness::*;

const WRITERS: usize = 8;

/// An acknowledged write. Its value equals its key.
struct Write {
    key: String,
    acknowledged_by: usize,
}

/// The random choices of one power cut.
#[derive(Debug)]
struct Cut {
    seed: u64,
    leader: usize,
    /// The members that lose power, the leader first.
    members: Vec<usize>,
    /// Whether the leader's disk is slow. Otherwise it hangs.
    is_throttled: bool,
    /// The acknowledged writes before the leader's disk slows down, and from then until the cut.
    writes: [usize; 2],
    /// The size of one writer's values. Large ones roll segments and trigger snapshots.
    filler_bytes: usize,
}

impl Cut {
    fn new(seed: u64, leader: usize, is_throttled: bool) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut members = [0, 1, 2].map(|offset| (leader + offset) % ALL.len()).to_vec();
        rng.shuffle(&mut members[1..]);
        members.truncate(if seed.is_multiple_of(2) { ALL.len() } else { rng.usize(1..ALL.len()) });
        // An exiting replica waits for its throttled writes, so their backlog must stay small.
        let writes_max = if is_throttled { 200 } else { 1000 };
        Self {
            seed,
            leader,
            members,
            is_throttled,
            writes: [rng.usize(1..100), rng.usize(3 * WRITERS..writes_max)],
            filler_bytes: 1 << rng.u32(8..=18),
        }
    }

    /// Loads the group, slows the leader's disk down, cuts the power and restarts the members. Returns the
    /// acknowledged writes, and how many of those that the leader had acknowledged were missing from its disk.
    fn run(&self, testbed: &mut Testbed) -> (Vec<Write>, usize) {
        let (writes, stop) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        let await_writes = |more: usize| {
            let target = writes.lock().unwrap().len() + more;
            wait_until("more writes", || writes.lock().unwrap().len() >= target);
        };
        let (missing, late) = std::thread::scope(|scope| {
            let stop_writers = StopOnDrop(&stop);
            for writer in 0..WRITERS {
                let (mut client, writes, stop) = (testbed.client(TIMEOUT), &writes, &stop);
                scope.spawn(move || {
                    for number in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                        let key = format!("key-{}-{writer}-{number};", self.seed);
                        if writer == 0 {
                            let _ = client.put(b"filler", &vec![7; self.filler_bytes]);
                        } else if client.put(key.as_bytes(), key.as_bytes()).is_ok() {
                            writes.lock().unwrap().push(Write { key, acknowledged_by: client.target() });
                        }
                    }
                });
            }
            await_writes(self.writes[0]);
            // This also shows that the search finds keys in the format of the files.
            wait_until("a key on the leader's disk", || !self.keys_on_leaders_disk(testbed).is_empty());

            let throttle = self
                .is_throttled
                .then(|| Throttle::new(testbed.pid(self.leader), &testbed.data(self.leader)));
            let write_and_cut = || {
                await_writes(self.writes[1]);
                testbed.cut_power(&self.members);
            };
            match throttle {
                Some(_) => write_and_cut(),
                None => testbed.hosts[self.leader].with_frozen_volume(write_and_cut),
            }
            drop(stop_writers);
            testbed.reboot(&self.members);

            let stored = self.keys_on_leaders_disk(testbed);
            let is_missing =
                |write: &&Write| write.acknowledged_by == self.leader && !stored.contains(&write.key);
            let missing = writes.lock().unwrap().iter().filter(is_missing).count();
            (missing, self.restart_quorum(testbed))
        });
        let writes = writes.into_inner().unwrap();
        assert_stored(testbed, &writes);
        testbed.start(late, &[]);
        testbed.assert_no_data_loss();
        (writes, missing)
    }

    /// Restarts the members except for one follower, so that the quorum must include the leader's short log.
    /// Returns the members that are still down.
    fn restart_quorum(&self, testbed: &mut Testbed) -> &[usize] {
        let (early, late) = self.members.split_at((self.members.len() - 1).max(1));
        testbed.start(early, &[]);
        // A member with a torn log does not vote, so the group then needs all the others.
        let recovers = || early.iter().any(|id| testbed.has_logged(*id, "is recovering the committed state"));
        wait_until("a leader or a recovery", || recovers() || testbed.poll_leader().is_some());
        if recovers() {
            println!("    a member recovers from the others");
            testbed.start(late, &[]);
            return &[];
        }
        late
    }

    /// Returns the keys of this cut that occur in any of the leader's files.
    fn keys_on_leaders_disk(&self, testbed: &Testbed) -> HashSet<String> {
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args([
            "--recursive",
            "--text",
            "--null-data",
            "--only-matching",
            "--no-filename",
        ]);
        let output =
            grep.arg(format!("key-{}-[0-9-]*;", self.seed)).arg(testbed.data(self.leader)).output().unwrap();
        stdout(&output).split_terminator('\0').map(str::to_owned).collect()
    }
}

fn assert_stored(testbed: &Testbed, writes: &[Write]) {
    let mut client = testbed.client(TIMEOUT);
    for Write { key, .. } in writes {
        assert_eq!(client.get(key.as_bytes()).unwrap().as_deref(), Some(key.as_bytes()), "{key} is lost");
    }
}

#[test]
fn power_cuts_lose_no_acknowledged_write() {
    require_root!();
    let mut testbed = Testbed::with_voters(Disk, ALL.len(), true);
    let (cuts, mut lagging_cuts, mut all_writes) = (by_tier(4, 100), 0, Vec::new());
    let throttled_cuts = if Path::new(Throttle::ROOT).exists() { cuts / 2 } else { 0 };
    for seed in 0..cuts {
        // The throttled cuts come first, because the throttle does not apply to the journal's writes.
        if seed == throttled_cuts {
            testbed.hosts.iter_mut().for_each(|host| host.journals_data = true);
            testbed.power_cycle(ALL);
            testbed.start(ALL, &[]);
            testbed.assert_no_data_loss();
        }
        let cut = Cut::new(seed, testbed.leader(), seed < throttled_cuts);
        println!("{cut:?}");
        let (writes, missing) = cut.run(&mut testbed);
        println!("    {} acknowledged writes survived, and the leader's disk lacked {missing}", writes.len());
        lagging_cuts += usize::from(missing > 0);
        all_writes.extend(writes);
    }
    assert_stored(&testbed, &all_writes);
    println!(
        "{} acknowledged writes survived {cuts} cuts. At {lagging_cuts} cuts, the leader's disk lacked some.",
        all_writes.len()
    );
    assert!(lagging_cuts > 0, "the leader never acknowledged a write before its own sync");
}
