//! Tests the peak memory use of a state transfer, a backup, a restore and a restart. This is a separate test
//! binary because it counts the allocations of all threads.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use electrode_replica::{App, At, BackupSource, Durability, Group, Node};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const MIB: usize = 1 << 20;
const SNAPSHOT_BYTES: usize = 40 * MIB;
/// The documented memory bounds of the snapshot's receiver (13 MiB) and sender (6 MiB), plus 9 MiB for datagrams.
const TRANSFER_BYTES_MAX: usize = (13 + 6 + 9) * MIB;
const PAGE_BYTES: usize = 32 << 10;
const TIMEOUT: Duration = Duration::from_secs(60);

static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to `System` with the same arguments.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(LIVE.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// A zero-sized value that encodes to `PAGE_BYTES` bytes, so that a large snapshot needs no large state.
#[derive(Clone)]
struct Page;

impl Serialize for Page {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&"x".repeat(PAGE_BYTES))
    }
}

impl<'de> Deserialize<'de> for Page {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input).map(|_| Self)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Pages(Vec<Page>);

impl App for Pages {
    type Command = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, pages: usize, _: At) {
        self.0.resize(pages, Page);
    }

    fn read(&self, (): ()) {}
}

#[track_caller]
fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    electrode_testkit::wait_for(what, TIMEOUT, || is_done().then_some(()));
}

/// Replaces a member, and returns by how much the heap grew meanwhile.
fn bytes_to_replace_a_member(durability: Durability) -> usize {
    let mut group = Group::loopback(3).unwrap();
    group.durability = durability;
    group.timeouts.leader_timeout_ms = 60_000;
    let dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let builder = |id: u8, dir: usize| {
        Node::<Pages>::builder(group.clone(), id).data_dir(dirs[dir].path()).timeout(TIMEOUT)
    };
    let [leader, follower, lost] =
        [0, 1, 2].map(|id| builder(id, id.into()).bootstrap(true).start().unwrap());
    leader.write(SNAPSHOT_BYTES / PAGE_BYTES).wait().unwrap();
    wait_until("log compaction", || leader.probes().metrics(TIMEOUT).unwrap().contains("_log_bytes 0.0\n"));
    let (applied, before) = (leader.status().applied, LIVE.load(Relaxed));
    drop(lost);

    PEAK.store(before, Relaxed);
    let replacement = builder(2, 3).replaces_lost(true).start().unwrap();
    wait_until("the transfer", || replacement.status().applied >= applied);
    let bytes = PEAK.load(Relaxed) - before;

    drop((replacement, leader, follower));
    if durability != Durability::Memory {
        let alone = builder(2, 3).start().unwrap();
        wait_until("the stored snapshot", || alone.status().applied >= applied);
    }
    bytes
}

/// Returns by how much the heap grew during `step`.
fn growth(step: impl FnOnce()) -> usize {
    let before = LIVE.load(Relaxed);
    PEAK.store(before, Relaxed);
    step();
    PEAK.load(Relaxed) - before
}

fn bytes_to_back_up_restore_and_restart() -> [usize; 3] {
    let (mut group, dir) = (Group::loopback(1).unwrap(), tempfile::tempdir().unwrap());
    let file = dir.path().join("backup");
    let old = Node::<Pages>::builder(group.clone(), 0).timeout(TIMEOUT).start().unwrap();
    old.write(SNAPSHOT_BYTES / PAGE_BYTES).wait().unwrap();
    let backup = growth(|| {
        assert!(BackupSource::group(&group).unwrap().save(&file).unwrap().bytes > SNAPSHOT_BYTES as u64);
    });
    drop(old);
    group.durability = Durability::Disk;
    let new = || Node::<Pages>::builder(group.clone(), 0).data_dir(dir.path().join("0")).timeout(TIMEOUT);
    let [restore, restart] = [new().restore(&file), new()]
        .map(|builder| growth(|| builder.start().unwrap().read(()).wait().unwrap()));
    [backup, restore, restart]
}

#[test]
fn neither_end_holds_the_whole_snapshot() {
    let bytes = bytes_to_back_up_restore_and_restart();
    assert!(bytes.iter().all(|bytes| *bytes <= TRANSFER_BYTES_MAX), "{bytes:?} bytes");
    let bytes = [Durability::Memory, Durability::Process, Durability::Disk].map(bytes_to_replace_a_member);
    assert!(bytes.iter().all(|bytes| *bytes <= TRANSFER_BYTES_MAX), "{bytes:?} bytes");
}
