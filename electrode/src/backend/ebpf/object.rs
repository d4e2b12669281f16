//! Loading of the BPF object with one endpoint's constants and map sizes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Once;

use electrode_bpf::{ElectrodeSkel, ElectrodeSkelBuilder, types::elec_params};
use libbpf_rs::skel::{OpenSkel, SkelBuilder};
use libbpf_rs::{MapCore, MapHandle, PrintLevel};

use super::layout::SLOT_HEADER_BYTES;
use crate::error::{Error, Result};

/// Programs and maps of one endpoint. Dropping it frees both, unless a link still holds a program.
pub(crate) struct Object {
    pub tx: OwnedFd,
    pub rx_tc: OwnedFd,
    pub rx_xdp: OwnedFd,
    pub maps: Maps,
}

/// The maps that the programs share with user space.
pub(crate) struct Maps {
    pub control: MapHandle,
    pub config: MapHandle,
    pub keys: MapHandle,
    pub rounds: MapHandle,
    pub slots: MapHandle,
    pub counters: MapHandle,
    pub doorbell: MapHandle,
    pub cache_entries: MapHandle,
    pub cache_clients: MapHandle,
}

impl Maps {
    /// Returns the size of the arrays that grow with the configuration. The other maps take a few pages.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes =
            |map: &MapHandle| u64::from(map.value_size().next_multiple_of(8)) * u64::from(map.max_entries());
        [&self.rounds, &self.slots, &self.cache_entries, &self.cache_clients].into_iter().map(bytes).sum()
    }
}

/// Returns the address as IPv6 or IPv4-mapped IPv6, so that one layout serves both families.
pub(crate) fn address_bytes(addr: &SocketAddr) -> [u8; 16] {
    match addr {
        SocketAddr::V4(v4) => v4.ip().to_ipv6_mapped().octets(),
        SocketAddr::V6(v6) => v6.ip().octets(),
    }
}

thread_local! {
    /// The last lines that libbpf printed on this thread. They are the only source of the verifier's log.
    static LIBBPF_OUTPUT: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
}

const OUTPUT_LINES_MAX: usize = 12;

/// The line with which libbpf ends the verifier's log.
const VERIFIER_LOG_END: &str = "END PROG LOAD LOG";

fn record_output(_: PrintLevel, text: String) {
    LIBBPF_OUTPUT.with_borrow_mut(|printed| {
        for line in text.lines() {
            if printed.len() == OUTPUT_LINES_MAX {
                printed.pop_front();
            }
            printed.push_back(line.to_owned());
        }
    });
}

/// Keeps libbpf's messages for errors instead of printing them.
pub(crate) fn quiet_libbpf() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        libbpf_rs::set_print(Some((PrintLevel::Warn, record_output)));
    });
}

/// Builds an error that includes libbpf's output on this thread.
pub(crate) fn load_error(what: &str, error: &libbpf_rs::Error) -> Error {
    let printed = LIBBPF_OUTPUT.with_borrow_mut(|lines| lines.drain(..).collect::<Vec<_>>().join("\n  "));
    let reason = if printed.is_empty() { format!("{error:#}") } else { format!("{error:#}\n  {printed}\n ") };
    let hint = match error.kind() {
        // The verifier also fails with EACCES, so check for it first.
        _ if printed.contains(VERIFIER_LOG_END) => {
            "this kernel's verifier rejects the programs, which is a bug in Electrode: please report it \
             with this output; backend `udp` works without eBPF"
        }
        libbpf_rs::ErrorKind::PermissionDenied => {
            "run as root, or grant CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON; `elecctl doctor` shows what is \
             missing"
        }
        _ => "`elecctl doctor` shows what this kernel supports; backend `udp` works without eBPF",
    };
    Error::Kernel { what: what.into(), reason, hint: hint.into() }
}

/// Loads only the XDP program that passes every packet.
pub(crate) fn load_pass_stub() -> Result<OwnedFd> {
    const WHAT: &str = "load the XDP pass stub";
    quiet_libbpf();
    LIBBPF_OUTPUT.with_borrow_mut(VecDeque::clear);
    let mut storage = MaybeUninit::uninit();
    let mut open = ElectrodeSkelBuilder::default().open(&mut storage).map_err(|e| load_error(WHAT, &e))?;
    let object = open.open_object_mut();
    for mut program in object.progs_mut() {
        program.set_autoload(false);
    }
    for mut map in object.maps_mut() {
        map.set_autocreate(false).map_err(|e| load_error(WHAT, &e))?;
    }
    open.progs.elec_xdp_pass.set_autoload(true);
    let skel = open.load().map_err(|e| load_error(WHAT, &e))?;
    skel.progs.elec_xdp_pass.as_fd().try_clone_to_owned().map_err(Error::io("dup of a BPF program"))
}

impl Object {
    /// Loads all programs.
    pub(crate) fn load(params: &elec_params) -> Result<Self> {
        load_programs(params, &["elec_tx", "elec_rx_tc", "elec_rx_xdp"], |skel| {
            let progs = &skel.progs;
            Ok(Self {
                tx: dup(progs.elec_tx.as_fd())?,
                rx_tc: dup(progs.elec_rx_tc.as_fd())?,
                rx_xdp: dup(progs.elec_rx_xdp.as_fd())?,
                maps: Maps::of(skel)?,
            })
        })
    }

    /// Loads only one ingress program, because verification takes most of the time.
    #[cfg(feature = "simulation")]
    pub(crate) fn load_ingress(params: &elec_params, program: &str) -> Result<(OwnedFd, Maps)> {
        load_programs(params, &[program], |skel| {
            let (tc, xdp) = (&skel.progs.elec_rx_tc, &skel.progs.elec_rx_xdp);
            let chosen = if program == "elec_rx_tc" { tc } else { xdp };
            Ok((dup(chosen.as_fd())?, Maps::of(skel)?))
        })
    }
}

impl Maps {
    fn of(skel: &ElectrodeSkel<'_>) -> Result<Self> {
        let map = |m: &libbpf_rs::Map<'_>| {
            MapHandle::try_from(m).map_err(|e| load_error("duplicate a BPF map handle", &e))
        };
        let maps = &skel.maps;
        Ok(Self {
            control: map(&maps.elec_control)?,
            config: map(&maps.elec_config)?,
            keys: map(&maps.elec_keys)?,
            rounds: map(&maps.elec_rounds)?,
            slots: map(&maps.elec_slots)?,
            counters: map(&maps.elec_counters)?,
            doorbell: map(&maps.elec_bell)?,
            cache_entries: map(&maps.elec_cache)?,
            cache_clients: map(&maps.elec_clients)?,
        })
    }
}

pub(super) fn dup(fd: BorrowedFd<'_>) -> Result<OwnedFd> {
    fd.try_clone_to_owned().map_err(Error::io("dup of a BPF program"))
}

/// Loads the named programs, and calls `extract` to take descriptors from the skeleton.
fn load_programs<T>(
    params: &elec_params,
    programs: &[&str],
    extract: impl FnOnce(&ElectrodeSkel<'_>) -> Result<T>,
) -> Result<T> {
    quiet_libbpf();
    LIBBPF_OUTPUT.with_borrow_mut(VecDeque::clear);
    let mut storage = MaybeUninit::uninit();
    let builder = ElectrodeSkelBuilder::default();
    let mut open = builder.open(&mut storage).map_err(|e| load_error("open the BPF object", &e))?;
    open.maps
        .rodata_data
        .as_deref_mut()
        .ok_or_else(|| Error::Config("the BPF object has no .rodata".into()))?
        .elec_params = *params;
    for mut program in open.open_object_mut().progs_mut() {
        let chosen = programs.iter().any(|name| program.name() == *name);
        program.set_autoload(chosen);
    }
    let size_error = |e: libbpf_rs::Error| load_error("size the BPF maps", &e);
    open.maps.elec_slots.set_max_entries(params.slots).map_err(size_error)?;
    // Add 8 bytes for padding after the payload, and round up to whole words.
    let slot_bytes = (SLOT_HEADER_BYTES + params.slot_payload_bytes as usize + 8).next_multiple_of(8);
    open.maps.elec_slots.set_value_size(slot_bytes as u32).map_err(size_error)?;
    open.maps.elec_rounds.set_max_entries(params.window).map_err(size_error)?;
    if params.cache_slots > 0 {
        open.maps.elec_cache.set_max_entries(params.cache_slots).map_err(size_error)?;
        open.maps.elec_clients.set_max_entries(2 * params.cache_slots).map_err(size_error)?;
    }

    let skel = open.load().map_err(|e| load_error("load the BPF programs", &e))?;
    extract(&skel)
}
