//! The fault injection programs and their maps.

use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use electrode_bpf::faults::FaultsSkelBuilder;
use electrode_bpf::faults::types::fault_link;
use libbpf_rs::skel::{OpenSkel, SkelBuilder};
use libbpf_rs::{MapCore, MapFlags, MapHandle};

use super::{FAULT_HOSTS_MAX, FaultCounts, LinkFaults};
use crate::backend::ebpf::object::{load_error, quiet_libbpf};
use crate::error::{Error, Result};

pub(super) struct FaultPrograms {
    inject_program: OwnedFd,
    release_program: OwnedFd,
    links: MapHandle,
    ports: MapHandle,
    hosts: MapHandle,
    counts: MapHandle,
}

impl FaultPrograms {
    /// Loads the programs, which redirect delayed frames to the given interface (`fault_hold` in the C source).
    pub(crate) fn load(delay_ifindex: u32) -> Result<Self> {
        quiet_libbpf();
        let mut storage = MaybeUninit::uninit();
        let builder = FaultsSkelBuilder::default();
        let mut open =
            builder.open(&mut storage).map_err(|e| load_error("open the fault injection BPF object", &e))?;
        let rodata = open.maps.rodata_data.as_deref_mut();
        rodata
            .ok_or_else(|| Error::Config("the fault injection BPF object has no .rodata".into()))?
            .fault_hold = delay_ifindex;
        let skel = open.load().map_err(|e| load_error("load the fault injection programs", &e))?;
        let dup = |fd: BorrowedFd<'_>| fd.try_clone_to_owned().map_err(Error::io("dup of a BPF program"));
        let map = |m: &libbpf_rs::Map<'_>| {
            MapHandle::try_from(m).map_err(|e| load_error("duplicate a BPF map handle", &e))
        };
        let (progs, maps) = (&skel.progs, &skel.maps);
        Ok(Self {
            inject_program: dup(progs.elec_fault.as_fd())?,
            release_program: dup(progs.elec_fault_release.as_fd())?,
            links: map(&maps.fault_links)?,
            ports: map(&maps.fault_ports)?,
            hosts: map(&maps.fault_hosts)?,
            counts: map(&maps.fault_counts)?,
        })
    }

    /// Returns the program that injects faults at each bridge port.
    pub(crate) fn inject_program(&self) -> BorrowedFd<'_> {
        self.inject_program.as_fd()
    }

    /// Returns the program that forwards frames after their delay.
    pub(crate) fn release_program(&self) -> BorrowedFd<'_> {
        self.release_program.as_fd()
    }

    /// Records which bridge port leads to `host`.
    pub(crate) fn register_port(&self, host: usize, ifindex: u32) -> Result<()> {
        let host = host as u32;
        write(&self.ports, host, &ifindex.to_ne_bytes())?;
        write(&self.hosts, ifindex, &host.to_ne_bytes())
    }

    pub(crate) fn set_link(&self, from: usize, to: usize, faults: &LinkFaults) -> Result<()> {
        let chance = |p: f64| (p * f64::from(u32::MAX)).round() as u32;
        let link = fault_link {
            cut: u32::from(faults.cut),
            loss: chance(faults.loss),
            duplication: chance(faults.duplication),
            delay: chance(faults.delay),
        };
        let words = [link.cut, link.loss, link.duplication, link.delay];
        let bytes: Vec<u8> = words.into_iter().flat_map(u32::to_ne_bytes).collect();
        write(&self.links, (from * FAULT_HOSTS_MAX + to) as u32, &bytes)
    }

    /// Returns the counters, summed over all CPUs.
    pub(crate) fn counts(&self) -> Result<FaultCounts> {
        let sum = |counter: u32| -> Result<u64> {
            let cpus = self
                .counts
                .lookup_percpu(&counter.to_ne_bytes(), MapFlags::ANY)
                .map_err(|e| load_error("read the fault counters", &e))?
                .unwrap_or_default();
            let count = |bytes: &Vec<u8>| u64::from_ne_bytes(bytes[..8].try_into().expect("eight bytes"));
            Ok(cpus.iter().map(count).sum())
        };
        // In the order of `enum fault_count`.
        Ok(FaultCounts {
            passed: sum(0)?,
            cut: sum(1)?,
            lost: sum(2)?,
            duplicated: sum(3)?,
            delayed: sum(4)?,
            released: sum(5)?,
        })
    }
}

fn write(map: &MapHandle, key: u32, value: &[u8]) -> Result<()> {
    map.update(&key.to_ne_bytes(), value, MapFlags::ANY).map_err(|e| load_error("change a fault", &e))
}
