//! Copies the programs' maps into the model's types. There are no concurrent writers, because test runs and
//! user space take turns.

use std::io;
use std::net::Ipv6Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::ptr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use electrode_bpf::types::{
    elec_cache_entry, elec_config, elec_control, elec_key, elec_keys, elec_round, elec_slot_hdr as SlotHeader,
};
use libbpf_rs::MapHandle;

use super::super::layout::SLOT_HEADER_BYTES;
use super::super::memory::Mapping;
use super::super::object::Maps;
use crate::abi::{MEMBERS_MAX, Verdict};
use crate::auth::Key;
use crate::error::{Error, Result};
use crate::libbpf::check;
use crate::model::frame::Mac;
use crate::model::{Control, Kernel, Round, Slot};
use crate::read_cache::CacheEntry;
use crate::types::{OpNumber, View};
use crate::words::mac_word;

impl From<&elec_control> for Control {
    fn from(raw: &elec_control) -> Self {
        Self {
            gate: raw.gate,
            released: raw.released,
            durable: raw.durable,
            lease_ns: raw.lease_ns,
            virtual_now_ns: raw.virtual_now_ns,
            own_mac: raw.own_mac,
            ring_at_op: raw.ring_at_op,
            ring_at_commit: raw.ring_at_commit,
            ring_on_quorum: raw.ring_on_quorum,
            commit: raw.commit,
            last_leader_ns: raw.last_leader_ns,
            // The model calls the leader's progress `heard_*`, and the read cache's words `answer*`.
            heard_op: raw.leader_op,
            heard_count: raw.leader_seq,
            answer_until_ns: raw.cache_until_ns,
            answered: raw.cache_hit,
            acked: raw.acked,
            incarnation: raw.incarnation,
        }
    }
}

impl From<&elec_round> for Round {
    fn from(raw: &elec_round) -> Self {
        Self {
            vote: raw.vote,
            op: raw.op,
            view: raw.view,
            round_tag: raw.round_tag,
            voters: raw.voters,
            threshold: raw.threshold,
        }
    }
}

impl Slot {
    /// Copies a raw slot, reusing the payload buffer.
    fn copy_from(&mut self, raw: &SlotHeader, body: &[u8]) {
        let payload = &body[..body.len().min(raw.payload_bytes as usize)];
        let mut buffer = std::mem::take(&mut self.payload);
        if buffer != payload {
            buffer.clear();
            buffer.extend_from_slice(payload);
        }
        *self = Self {
            epoch: raw.epoch,
            view: raw.view,
            first: raw.first,
            last: raw.last,
            round_tag: raw.round_tag,
            leader_epoch: raw.leader_epoch,
            payload: buffer,
        };
    }
}

fn key_of(raw: &elec_key) -> Option<Key> {
    let secret = (u128::from(raw.k1) << 64 | u128::from(raw.k0)).to_le_bytes();
    (raw.valid != 0).then(|| Key::new(raw.id as u32, secret).expect("the map holds only valid keys"))
}

/// Separate memory mappings of all maps, through which tests read and set the programs' state.
pub(super) struct Inspector {
    control: Mapping,
    config: Mapping,
    keys: Mapping,
    rounds: Mapping,
    slots: Mapping,
    cache_entries: Mapping,
    cache_clients: Mapping,
    counters: MapHandle,
    per_cpu: Vec<u64>,
}

/// # Safety
/// `at` is aligned for a `T` of plain integers, and nobody writes there during the call.
unsafe fn read<T: Copy>(at: *const u8) -> T {
    debug_assert!(at.cast::<T>().is_aligned());
    // SAFETY: guaranteed by the caller; any bytes make a `T` of plain integers.
    unsafe { ptr::read(at.cast()) }
}

impl Inspector {
    pub(super) fn new(maps: &Maps) -> Result<Self> {
        let mapping = |map: &MapHandle| Mapping::new(duplicate(map)?);
        let cpus = libbpf_rs::num_possible_cpus()
            .map_err(|e| Error::io("counting CPUs")(io::Error::other(e.to_string())))?;
        Ok(Self {
            control: mapping(&maps.control)?,
            config: mapping(&maps.config)?,
            keys: mapping(&maps.keys)?,
            rounds: mapping(&maps.rounds)?,
            slots: mapping(&maps.slots)?,
            cache_entries: mapping(&maps.cache_entries)?,
            cache_clients: mapping(&maps.cache_clients)?,
            counters: duplicate(&maps.counters)?,
            per_cpu: vec![0; Verdict::ALL.len() * cpus],
        })
    }

    fn control(&self) -> *mut elec_control {
        self.control.element(0).cast()
    }

    pub(super) fn set_now(&self, now_ns: u64) {
        // SAFETY: aligned, inside the mapping, and not borrowed.
        unsafe { (&raw mut (*self.control()).virtual_now_ns).write_volatile(now_ns) };
    }

    /// Resolves every next hop to this host's MAC address, which all simulated hosts share.
    pub(super) fn resolve_all(&self) {
        for peer in 0..MEMBERS_MAX {
            // SAFETY: as above; the index is inside the array.
            unsafe { (&raw mut (*self.control()).next_hop[peer]).write_volatile((*self.control()).own_mac) };
        }
    }

    pub(super) fn set_own_mac(&self, mac: Mac) {
        // SAFETY: aligned, inside the mapping, and not borrowed.
        unsafe { (&raw mut (*self.control()).own_mac).write_volatile(mac_word(Some(mac))) };
    }

    pub(super) fn count_template(&self) {
        // SAFETY: aligned, inside the mapping, and accessed as an atomic by user space.
        let templates = unsafe { AtomicU64::from_ptr(&raw mut (*self.control()).templates) };
        templates.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_missed(&self, op: OpNumber, view: View, peer: usize) {
        let index = (op.0 & u64::from(self.rounds.len() - 1)) as u32;
        let round: *mut elec_round = self.rounds.element(index).cast();
        // SAFETY: aligned, inside the mapping, and there is no concurrent writer.
        let current: elec_round = unsafe { read(round.cast()) };
        if (current.op, current.view) == (op.0, view.0) {
            // SAFETY: aligned, inside the mapping, and accessed as an atomic by user space.
            let missed = unsafe { AtomicU32::from_ptr(&raw mut (*round).missed) };
            missed.fetch_or(1 << peer, Ordering::Relaxed);
        }
    }

    /// Copies everything except the counters and the words that the ingress program does not use.
    pub(super) fn fetch(&self, kernel: &mut Kernel) {
        // SAFETY: the map's one element, and there is no concurrent writer.
        let raw: elec_control = unsafe { read(self.control.element(0)) };
        kernel.control = (&raw).into();
        kernel.params.log_only = raw.log_only != 0;
        // SAFETY: as above.
        let raw: elec_config = unsafe { read(self.config.element(0)) };
        (kernel.config.view, kernel.config.leader) = (raw.view, raw.leader);
        for (member, raw) in kernel.config.members.iter_mut().zip(raw.members) {
            *member = (Ipv6Addr::from(raw.addr).to_canonical(), u16::from_be(raw.port_be)).into();
        }
        // SAFETY: as above.
        let raw: elec_keys = unsafe { read(self.keys.element(0)) };
        kernel.keys = raw.key.map(|key| key_of(&key));
        for (round, index) in kernel.rounds.iter_mut().zip(0..) {
            // SAFETY: an element, which is as large as a round, and there is no concurrent writer.
            let raw: elec_round = unsafe { read(self.rounds.element(index)) };
            *round = (&raw).into();
        }
        for (slot, index) in kernel.slots.iter_mut().zip(0..) {
            self.fetch_slot(slot, index);
        }
        self.fetch_read_cache(kernel);
    }

    /// Copies the read cache's client allowlist (`callers`) and the metadata of its entries (`answers`),
    /// without the queries and responses.
    fn fetch_read_cache(&self, kernel: &mut Kernel) {
        for (slot, client) in kernel.callers.iter_mut().enumerate() {
            // SAFETY: an element of one word, and there is no concurrent writer.
            *client = unsafe { read(self.cache_clients.element(slot as u32)) };
            // SAFETY: an element, which is as large as a cache entry, and there is no concurrent writer.
            let elec_cache_entry { hash, bytes, used, .. } =
                unsafe { read(self.cache_entries.element(slot as u32)) };
            kernel.answers[slot] = (bytes != 0).then(|| CacheEntry { hash, bytes, words: Vec::new() });
            kernel.answers_used[slot] = used != 0;
            // SAFETY: an element of one word, and there is no concurrent writer.
            kernel.samples[slot] =
                unsafe { read(self.cache_clients.element(kernel.params.answers + slot as u32)) };
        }
    }

    fn fetch_slot(&self, slot: &mut Slot, index: u32) {
        let element = self.slots.element(index);
        // SAFETY: an element begins with a slot header, and there is no concurrent writer.
        let raw: SlotHeader = unsafe { read(element) };
        let bytes = (raw.payload_bytes as usize).min(self.slots.stride() - SLOT_HEADER_BYTES);
        // SAFETY: the range is within the element, and nothing writes to it before this function returns.
        let body = unsafe { std::slice::from_raw_parts(element.add(SLOT_HEADER_BYTES), bytes) };
        slot.copy_from(&raw, body);
    }

    pub(super) fn fetch_counters(&mut self, kernel: &mut Kernel) -> io::Result<()> {
        let fd = self.counters.as_fd().as_raw_fd();
        let key = 0u32;
        // SAFETY: the key is a u32, and the buffer holds one value, a multiple of eight bytes, for every possible
        // CPU, as the kernel fills it in.
        check(unsafe {
            libbpf_sys::bpf_map_lookup_elem(fd, (&raw const key).cast(), self.per_cpu.as_mut_ptr().cast())
        })?;
        kernel.counters = [0; Verdict::ALL.len()];
        for cpu in self.per_cpu.as_chunks::<{ Verdict::ALL.len() }>().0 {
            for (total, count) in kernel.counters.iter_mut().zip(cpu) {
                *total += count;
            }
        }
        Ok(())
    }
}

fn duplicate(map: &MapHandle) -> Result<MapHandle> {
    MapHandle::try_from(map).map_err(|e| Error::io("dup of a BPF map")(io::Error::other(e.to_string())))
}
