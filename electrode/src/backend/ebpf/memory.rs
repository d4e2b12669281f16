//! The maps that kernel programs and this process share, mapped into memory.
//!
//! Words that both sides access are atomics (see `paper-notes/kernel-facts.md`). All other data has one
//! writer at a time, and each accessor documents when it may be called.

use std::io;
use std::mem::offset_of;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use electrode_bpf::types::{
    elec_config, elec_control, elec_keys, elec_member, elec_round, elec_slot_hdr as SlotHeader,
};
use libbpf_rs::{MapCore, MapHandle};

use super::layout::SLOT_HEADER_BYTES;
use crate::auth::{Cipher, Key};
use crate::backend::shared::{Slot, WordId};
use crate::backend::{Logged, RoundSlot};
use crate::error::{Error, Result};
use crate::types::{Epoch, OpNumber, View};

/// One mmapped array map; keeps the map alive.
pub(super) struct Mapping {
    base: NonNull<u8>,
    bytes: usize,
    /// Distance between elements.
    stride: usize,
    len: u32,
    map: MapHandle,
}

// SAFETY: the mapping is plain shared memory that does not depend on the thread that made it.
unsafe impl Send for Mapping {}

impl Mapping {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        let stride = (map.value_size() as usize).next_multiple_of(8);
        let len = map.max_entries();
        // SAFETY: sysconf has no preconditions.
        let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let bytes = (stride * len as usize).next_multiple_of(page);
        // SAFETY: a fresh mapping of a map that was created with BPF_F_MMAPABLE; nothing else is at the
        // address that the kernel chooses.
        let base = unsafe {
            libc::mmap(
                ptr::null_mut(),
                bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_SHARED | libc::MAP_POPULATE,
                map.as_fd().as_raw_fd(),
                0,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(Error::io("mmap of a BPF map")(io::Error::last_os_error()));
        }
        let base = NonNull::new(base.cast()).expect("mmap never returns null without MAP_FIXED");
        let mapping = Self { base, bytes, stride, len, map };
        // A forked child must neither share the gate and log nor keep the map alive.
        // SAFETY: the range was just mapped, and this advice affects only child processes.
        if unsafe { libc::madvise(mapping.base.as_ptr().cast(), mapping.bytes, libc::MADV_DONTFORK) } != 0 {
            return Err(Error::io("madvise of a BPF map")(io::Error::last_os_error()));
        }
        Ok(mapping)
    }

    pub(super) fn element(&self, index: u32) -> *mut u8 {
        assert!(index < self.len);
        // SAFETY: index < len, so the element lies within the mapping.
        unsafe { self.base.as_ptr().add(index as usize * self.stride) }
    }

    fn pin(&self, path: &Path) -> libbpf_rs::Result<()> {
        MapHandle::try_from(&self.map)?.pin(path)
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    #[cfg(feature = "simulation")]
    pub(super) fn stride(&self) -> usize {
        self.stride
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: exactly the range that mmap returned; no reference into it outlives self.
        unsafe { libc::munmap(self.base.as_ptr().cast(), self.bytes) };
    }
}

macro_rules! words {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $($(#[$doc])* pub(super) fn $name(&self) -> &AtomicU64 {
            // SAFETY: the field is aligned, inside the mapping, and only ever accessed as an atomic.
            unsafe { AtomicU64::from_ptr(&raw mut (*self.get()).$name) }
        })*
    };
}

macro_rules! peer_words {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $($(#[$doc])* pub(super) fn $name(&self, peer: usize) -> &AtomicU64 {
            assert!(peer < crate::abi::MEMBERS_MAX);
            // SAFETY: as above; the index was checked.
            unsafe { AtomicU64::from_ptr(&raw mut (*self.get()).$name[peer]) }
        })*
    };
}

/// `elec_control`: the gate that enables the programs, wake-up requests (`ring_*`) and per-peer state.
pub(super) struct Control(Mapping);

// SAFETY: its methods hand out atomics only.
unsafe impl Sync for Control {}

impl Control {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        Mapping::new(map).map(Self)
    }

    fn get(&self) -> *mut elec_control {
        self.0.element(0).cast()
    }

    /// Returns any shared word except a round's ack bitmap, which is in [`Rounds`].
    pub(super) fn word(&self, id: WordId) -> &AtomicU64 {
        match id {
            WordId::Gate => self.gate(),
            WordId::Released => self.released(),
            WordId::Durable => self.durable(),
            WordId::Commit => self.commit(),
            WordId::LeaderOp => self.leader_op(),
            WordId::LeaderSeq => self.leader_seq(),
            WordId::RingAtOp => self.ring_at_op(),
            WordId::RingAtCommit => self.ring_at_commit(),
            WordId::RingOnQuorum => self.ring_on_quorum(),
            WordId::Acked(peer) => self.acked(peer.index()),
            WordId::Acks(op) => unreachable!("the ack word of op {op} is in its round"),
        }
    }

    pub(super) fn pin(&self, path: &Path) -> libbpf_rs::Result<()> {
        self.0.pin(path)
    }

    words! {
        gate;
        /// Non-zero if the programs leave the acks of new ops to user space.
        log_only;
        /// The last op whose log slot may be reused (F6).
        released;
        /// The last op that user space acknowledged after fsync, tagged with the epoch (F8).
        durable;
        /// Time until which the gate may be used (F2).
        lease_ns;
        /// The interface's MAC address: `{valid:16, mac:48}`.
        own_mac;
        ring_at_op;
        ring_at_commit;
        ring_on_quorum;
        bypass_cause;
        /// The highest commit number seen, tagged with the epoch (F10).
        commit;
        /// Time of the leader's last packet that was not a duplicate (U9).
        last_leader_ns;
        /// The highest op in the leader's Prepares, tagged with the epoch (U9).
        leader_op;
        /// The highest sequence number in the leader's Commits, tagged with the epoch (U9).
        leader_seq;
        /// Number of broadcast templates that reached the egress program.
        templates;
        /// Time until which the read cache may respond (L14).
        cache_until_ns;
        /// The host has IPsec policies, so responses must go through the stack (L14).
        has_ipsec;
        /// Pacing interval per KiB of long messages.
        pace_kib_ns;
        /// The read cache had a hit since user space cleared this word (L14).
        cache_hit;
        /// The programs' clock in tests.
        virtual_now_ns;
    }

    peer_words! {
        /// The peer's match index, tagged with the epoch (L2).
        acked;
        /// The incarnation whose acks count (L2).
        incarnation;
        /// The MAC address of the next hop to the peer: `{valid:16, mac:48}`.
        next_hop;
    }
}

/// `elec_config`. Except for member addresses, it is written only while the gate is frozen (F0).
pub(super) struct Config(Mapping);

impl Config {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        Mapping::new(map).map(Self)
    }

    /// Writes the view, leader and members. The gate must be frozen. A program that loaded the old gate word
    /// fails its CAS, because the gate reopens with a new epoch.
    pub(super) fn write(&self, config: &elec_config) {
        self.write_words(config, 0..size_of::<elec_config>() / 4);
    }

    /// Writes one member's address, even while programs run. A torn read only loses a packet.
    pub(super) fn write_member(&self, config: &elec_config, member: usize) {
        const MEMBER_WORDS: usize = size_of::<elec_member>() / 4;
        let from = offset_of!(elec_config, members) / 4 + member * MEMBER_WORDS;
        self.write_words(config, from..from + MEMBER_WORDS);
    }

    fn write_words(&self, config: &elec_config, words: Range<usize>) {
        assert!(words.end <= size_of::<elec_config>() / 4);
        let to: *mut AtomicU32 = self.0.element(0).cast();
        let from: *const u32 = ptr::from_ref(config).cast();
        for i in words {
            // SAFETY: both pointers address an `elec_config`, `i` is within its bounds, and the target is accessed atomically.
            unsafe { (*to.add(i)).store(*from.add(i), Ordering::Relaxed) };
        }
    }
}

/// `elec_keys`: the accepted authentication keys (F4).
pub(super) struct KeySlots(Mapping);

impl KeySlots {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        Mapping::new(map).map(Self)
    }

    /// Returns the words of one key: the valid flag, the two halves of the secret and the ID.
    fn words(&self, slot: usize) -> [&AtomicU64; 4] {
        assert!(slot < 2);
        let keys: *mut elec_keys = self.0.element(0).cast();
        // SAFETY: the fields are aligned, inside the mapping and only ever accessed as atomics; the index was
        // checked.
        unsafe {
            let key = &raw mut (*keys).key[slot];
            [
                AtomicU64::from_ptr(&raw mut (*key).valid),
                AtomicU64::from_ptr(&raw mut (*key).k0),
                AtomicU64::from_ptr(&raw mut (*key).k1),
                AtomicU64::from_ptr(&raw mut (*key).id),
            ]
        }
    }

    pub(super) fn pin(&self, path: &Path) -> libbpf_rs::Result<()> {
        self.0.pin(path)
    }

    /// Returns the cipher for a slot's key, or `None` if the key was wiped.
    pub(super) fn cipher(&self, slot: usize) -> Option<Cipher> {
        let [_, k0, k1, id] = self.words(slot).map(|word| word.load(Ordering::Acquire));
        let key = Key::new(id as u32, (u128::from(k1) << 64 | u128::from(k0)).to_le_bytes()).ok()?;
        Some(Cipher::new(&key))
    }

    /// Hides the key from new program runs. Running programs may still use it.
    pub(super) fn invalidate(&self, slot: usize) {
        self.words(slot)[0].store(0, Ordering::SeqCst);
    }

    pub(super) fn wipe(&self, slot: usize) {
        self.invalidate(slot);
        self.write(slot, None);
    }

    /// Writes and publishes a key, or zeroes the slot. The slot must be invalid and have no readers.
    pub(super) fn write(&self, slot: usize, key: Option<&Key>) {
        let [valid, k0, k1, id] = self.words(slot);
        let [first, second] = key.map(Key::words).unwrap_or_default();
        k0.store(first, Ordering::Relaxed);
        k1.store(second, Ordering::Relaxed);
        id.store(key.map_or(0, Key::id).into(), Ordering::Relaxed);
        valid.store(key.is_some().into(), Ordering::Release);
    }
}

/// `elec_rounds`: the ack state of each broadcast (round) in flight.
pub(super) struct Rounds(Mapping);

impl Rounds {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        Mapping::new(map).map(Self)
    }

    fn slot(&self, op: u64) -> *mut elec_round {
        self.0.element((op & u64::from(self.0.len - 1)) as u32).cast()
    }

    pub(super) fn ack_word(&self, op: u64) -> &AtomicU64 {
        // SAFETY: aligned, inside the mapping, accessed as an atomic only.
        unsafe { AtomicU64::from_ptr(&raw mut (*self.slot(op)).vote) }
    }

    /// Returns the mask of peers whose copy could not be sent (L7).
    pub(super) fn missed(&self, op: u64) -> &AtomicU32 {
        // SAFETY: as above.
        unsafe { AtomicU32::from_ptr(&raw mut (*self.slot(op)).missed) }
    }

    /// Writes all fields of a round except its ack word, which the caller must have invalidated (L1).
    pub(super) fn write_fields(&self, round: &RoundSlot) {
        let slot = self.slot(round.op.0);
        // SAFETY: the ack word is invalid, so a program that reads these fields now fails its CAS and
        // discards them. Each field is written as one aligned word.
        unsafe {
            (&raw mut (*slot).op).write_volatile(round.op.0);
            (&raw mut (*slot).view).write_volatile(round.view.0);
            (&raw mut (*slot).round_tag).write_volatile(round.tag);
            (&raw mut (*slot).voters).write_volatile(round.voters.mask());
            (&raw mut (*slot).threshold).write_volatile(round.threshold);
        }
        self.missed(round.op.0).store(0, Ordering::Relaxed);
    }

    pub(super) fn len(&self) -> u32 {
        self.0.len
    }
}

/// `elec_slots`: the follower's log.
pub(super) struct Slots(Mapping);

impl Slots {
    pub(super) fn new(map: MapHandle) -> Result<Self> {
        Mapping::new(map).map(Self)
    }

    pub(super) fn pin(&self, path: &Path) -> libbpf_rs::Result<()> {
        self.0.pin(path)
    }

    /// Resets every slot's epoch when the epoch wraps. The gate must have been frozen for a grace period.
    pub(super) fn reset_epochs(&self) {
        for i in 0..self.0.len {
            // SAFETY: an element starts with a slot header; nobody writes it now.
            unsafe { (&raw mut (*self.0.element(i).cast::<SlotHeader>()).epoch).write_volatile(0) };
        }
    }

    /// Reads the slot of `op`. The op must be published and not yet released, so that no program writes the slot (F6).
    pub(super) fn read(&self, op: u64) -> Slot<'_> {
        let element = self.0.element((op & u64::from(self.0.len - 1)) as u32);
        // SAFETY: the element starts with a slot header; published slots are not written (see above).
        let header = unsafe { ptr::read(element.cast::<SlotHeader>()) };
        let capacity = self.0.stride - SLOT_HEADER_BYTES;
        let bytes = (header.payload_bytes as usize).min(capacity);
        // SAFETY: within the element, and not written while it is published and unreleased; the borrow of
        // self keeps the mapping.
        let payload = unsafe { std::slice::from_raw_parts(element.add(SLOT_HEADER_BYTES), bytes) };
        // The log is larger than the CPU's cache, and the next batch is probably as long as this one.
        let next = self.0.element((header.last.wrapping_add(1) & u64::from(self.0.len - 1)) as u32);
        crate::sys::prefetch(next, SLOT_HEADER_BYTES + bytes);
        let batch = Logged {
            view: View(header.view),
            first: OpNumber(header.first),
            last: OpNumber(header.last),
            round_tag: header.round_tag,
            leader_epoch: Epoch(header.leader_epoch),
            payload,
        };
        Slot { epoch: header.epoch, batch }
    }
}
