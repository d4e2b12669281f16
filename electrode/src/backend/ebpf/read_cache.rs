//! The BPF maps of the kernel read cache: its entries and its client allowlist (L14).

use std::mem::offset_of;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};

use electrode_bpf::types::elec_cache_entry;
use libbpf_rs::MapHandle;

use super::memory::{Control, Mapping};
use crate::backend::{CacheTable, shared};
use crate::error::Result;
use crate::read_cache::{CacheEntry, ClientHash};

pub(super) struct CacheMaps {
    entries: Mapping,
    clients: Mapping,
    control: Arc<Control>,
    seed: u64,
    /// The programs' clock, for allowlist timestamps.
    now_ns: fn(&Control) -> u64,
}

impl CacheMaps {
    pub(super) fn new(
        [entries, clients]: [MapHandle; 2],
        control: Arc<Control>,
        seed: u64,
        now_ns: fn(&Control) -> u64,
    ) -> Result<Self> {
        Ok(Self { entries: Mapping::new(entries)?, clients: Mapping::new(clients)?, control, seed, now_ns })
    }

    fn word(&self, slot: u32, offset: usize) -> &AtomicU64 {
        assert!(offset + 8 <= size_of::<elec_cache_entry>());
        // SAFETY: inside the element, aligned because callers pass field offsets, and only ever accessed as an atomic.
        unsafe { AtomicU64::from_ptr(self.entries.element(slot).add(offset).cast()) }
    }

    fn half_word(&self, slot: u32, offset: usize) -> &AtomicU32 {
        assert!(offset + 4 <= size_of::<elec_cache_entry>());
        // SAFETY: as above.
        unsafe { AtomicU32::from_ptr(self.entries.element(slot).add(offset).cast()) }
    }

    /// Returns a word of the allowlist, or of the samples that follow it.
    fn client_word(&self, index: usize) -> &AtomicU64 {
        // SAFETY: an element is one aligned word, only ever accessed as an atomic.
        unsafe { AtomicU64::from_ptr(self.clients.element(index as u32).cast()) }
    }

    fn rewrite(&self, slot: u32, write: impl FnOnce()) {
        let version = self.word(slot, offset_of!(elec_cache_entry, version));
        shared::seqlock_write(version, || fence(Ordering::SeqCst), write);
    }

    fn bytes(&self, slot: u32) -> &AtomicU32 {
        self.half_word(slot, offset_of!(elec_cache_entry, bytes))
    }
}

impl CacheTable for CacheMaps {
    /// Returns the number of cache slots.
    fn places(&self) -> u32 {
        self.entries.len()
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn write(&mut self, slot: u32, entry: &CacheEntry) {
        self.rewrite(slot, || {
            self.word(slot, offset_of!(elec_cache_entry, hash)).store(entry.hash, Ordering::Relaxed);
            self.bytes(slot).store(entry.bytes, Ordering::Relaxed);
            for (word, index) in entry.words.iter().zip(0..) {
                let offset = offset_of!(elec_cache_entry, words) + 8 * index;
                self.word(slot, offset).store(*word, Ordering::Relaxed);
            }
        });
    }

    fn clear(&mut self, slot: u32) {
        self.rewrite(slot, || self.bytes(slot).store(0, Ordering::Relaxed));
    }

    fn take_used(&mut self, slot: u32) -> bool {
        let used = self.half_word(slot, offset_of!(elec_cache_entry, used));
        used.load(Ordering::Relaxed) != 0 && used.swap(0, Ordering::Relaxed) != 0
    }

    fn allow_until(&mut self, ns: u64) {
        self.control.cache_until_ns().store(ns, Ordering::SeqCst);
    }

    /// Returns whether the cache had a hit since the last call.
    fn take_answered(&mut self) -> bool {
        let hit = self.control.cache_hit();
        hit.load(Ordering::Relaxed) != 0 && hit.swap(0, Ordering::Relaxed) != 0
    }

    fn admit(&mut self, client: ClientHash) {
        let word = client.word((self.now_ns)(&self.control));
        self.client_word(client.index(self.places())).store(word, Ordering::Relaxed);
    }

    fn revoke(&mut self, index: usize) {
        self.client_word(index).store(0, Ordering::Relaxed);
    }

    fn sample(&self, index: usize) -> u64 {
        self.client_word(self.places() as usize + index).load(Ordering::Relaxed)
    }

    fn set_sample(&mut self, index: usize, word: u64) {
        self.client_word(self.places() as usize + index).store(word, Ordering::Relaxed);
    }
}
