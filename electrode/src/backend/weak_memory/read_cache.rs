//! Checks that a program never reads a torn read cache entry (L14).

use loom::sync::atomic::{AtomicU64, Ordering, fence};

use super::{ExplorationStats, PlantedBug, assert_caught, assert_sound, explore};
use crate::backend::shared::{self, Word};

/// A seqlock version whose ordering the planted bug can weaken.
struct Version(AtomicU64, PlantedBug);

impl Word for Version {
    fn load(&self, order: Ordering) -> u64 {
        self.0.load(order)
    }

    fn store(&self, value: u64, order: Ordering) {
        let order = if self.1 == PlantedBug::PublishRelaxed { Ordering::Relaxed } else { order };
        // After a plain store, loom could let the next read-modify-write see a stale value.
        self.0.swap(value, order);
    }

    fn cas(&self, _: u64, _: u64) -> Result<u64, u64> {
        unreachable!("a seqlock has one writer")
    }

    fn and(&self, _: u64) {
        unreachable!("a seqlock has one writer")
    }
}

struct Entry {
    version: Version,
    words: [AtomicU64; 2],
}

impl Entry {
    fn write(&self, value: u64) {
        shared::seqlock_write(
            &self.version,
            || fence(Ordering::SeqCst),
            || {
                self.words.iter().for_each(|word| word.store(value, Ordering::Relaxed));
            },
        );
    }

    /// Mirrors `elec_cache_lookup`, with the full barriers that `elec_load` has on weakly ordered CPUs.
    fn read(&self) -> Option<[u64; 2]> {
        let load = || {
            fence(Ordering::SeqCst);
            let version = self.version.0.fetch_add(0, Ordering::AcqRel);
            fence(Ordering::SeqCst);
            version
        };
        let version = load();
        if version % 2 != 0 {
            return None;
        }
        let words = [0, 1].map(|word: usize| self.words[word].load(Ordering::Relaxed));
        (load() == version).then_some(words)
    }
}

/// Explores one read that races with two writes.
fn read_during_writes(bug: PlantedBug) -> Result<ExplorationStats, String> {
    explore(Some(3), &[None, Some([0, 0]), Some([1, 1]), Some([2, 2])], move || {
        let words = [AtomicU64::new(0), AtomicU64::new(0)];
        let entry = loom::sync::Arc::new(Entry { version: Version(AtomicU64::new(0), bug), words });
        let program = loom::sync::Arc::clone(&entry);
        let program = loom::thread::spawn(move || program.read());
        entry.write(1);
        entry.write(2);
        let value = program.join().unwrap();
        if let Some([first, second]) = value {
            assert_eq!(first, second, "L14: torn entry");
        }
        vec![value]
    })
}

#[test]
fn l14_entry_is_never_torn() {
    assert_sound("an entry is read while it is written", read_during_writes(PlantedBug::None));
}

#[test]
fn l14_relaxed_version_store_is_detected() {
    assert_caught(read_during_writes(PlantedBug::PublishRelaxed), "L14");
}
