//! Direct access to an endpoint's BPF maps, mainly for asserting that packets had no effect.

use std::collections::BTreeMap;
use std::mem::offset_of;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU64, Ordering};

use electrode::fabric::Host;
use electrode_bpf::types::elec_control;
use libbpf_rs::query::{ProgInfoIter, ProgInfoQueryOptions};
use libbpf_rs::{MapCore, MapFlags, MapHandle};

/// The maps in a snapshot. The counter map is excluded, because tests check it separately.
const MAPS: [&str; 5] = ["elec_control", "elec_config", "elec_keys", "elec_rounds", "elec_slots"];

/// The maps of the endpoint on a host, by name.
#[derive(Clone, PartialEq, Eq)]
pub struct MapSnapshot(BTreeMap<&'static str, Vec<u8>>);

impl MapSnapshot {
    /// Takes a snapshot of the only endpoint on `host`.
    pub fn of(host: &Host) -> Self {
        let handles = endpoint_maps(host);
        let mut maps = BTreeMap::from(MAPS.map(|name| (name, contents(&handles[name]))));
        let control = maps.get_mut("elec_control").expect("all maps were found");
        // Next hops and the programs' expiry time (`lease_ns`) change regardless of the packets under test.
        control[offset_of!(elec_control, next_hop)..].fill(0);
        control[offset_of!(elec_control, lease_ns)..][..size_of::<u64>()].fill(0);
        Self(maps)
    }

    #[track_caller]
    pub fn assert_unchanged(&self, before: &Self, context: &str) {
        for (name, now) in &self.0 {
            let then = &before.0[name];
            let at = now.iter().zip(then).position(|(now, then)| now != then);
            assert!(at.is_none(), "{context}: {name} differs from byte {at:?} on");
        }
    }
}

fn contents(map: &MapHandle) -> Vec<u8> {
    let element = |index: u32| map.lookup(&index.to_ne_bytes(), MapFlags::ANY).unwrap().unwrap();
    (0..map.max_entries()).flat_map(element).collect()
}

/// Extends the gate lease (F2) of the endpoint on `host` beyond the end of any test.
pub fn extend_gate_lease(host: &Host) {
    let (maps, bytes) = (endpoint_maps(host), size_of::<elec_control>());
    let (fd, access) = (maps["elec_control"].as_fd().as_raw_fd(), libc::PROT_READ | libc::PROT_WRITE);
    // SAFETY: the map holds one `elec_control`, whose aligned field `lease_ns` the endpoint accesses atomically too.
    unsafe {
        let control = libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, fd, 0);
        assert_ne!(control, libc::MAP_FAILED, "mmap: {}", std::io::Error::last_os_error());
        AtomicU64::from_ptr(control.byte_add(offset_of!(elec_control, lease_ns)).cast())
            .store(i64::MAX as u64, Ordering::SeqCst);
        libc::munmap(control, bytes);
    }
}

/// Opens the maps of the only endpoint on `host`.
pub fn endpoint_maps(host: &Host) -> BTreeMap<String, MapHandle> {
    let attached = host.netns().run(electrode::inspect::attachments).unwrap().unwrap();
    let ids: Vec<_> = attached.iter().filter(|a| a.electrode).map(|a| a.program_id).collect();
    let options = ProgInfoQueryOptions::default().include_map_ids(true);
    let programs = ProgInfoIter::with_query_opts(options).filter(|p| ids.contains(&p.id));
    let maps = programs.flat_map(|program| program.map_ids).map(|id| MapHandle::from_map_id(id).unwrap());
    maps.map(|map| (map.name().to_string_lossy().into_owned(), map)).collect()
}
