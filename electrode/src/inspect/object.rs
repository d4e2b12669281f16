//! Opens and reads BPF programs and maps by ID. Needs CAP_SYS_ADMIN.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use electrode_bpf::types::{elec_config, elec_control, elec_params, rodata};
use libbpf_rs::{MapCore, MapFlags, MapHandle};
use libbpf_sys::bpf_prog_info;

use crate::abi::Verdict;
use crate::libbpf::{check, owned_fd};

/// Programs that this library attaches.
const PROGRAMS: [&str; 3] = ["elec_tx", "elec_rx_tc", "elec_rx_xdp"];
const CLIENT_PATH_PROGRAMS: [&str; 2] = ["elec_requests", "elec_replies"];
/// The name of the control map. All of an endpoint's programs share this map, so its ID identifies the endpoint.
const CONTROL: &str = "elec_control";
const CONFIG: &str = "elec_config";
const COUNTERS: &str = "elec_counters";
/// The name of the read-only data map, shortened to the kernel's limit of 15 bytes.
const CONSTANTS: &str = "electrod.rodata";
/// An upper bound on the number of maps that an Electrode program uses.
const MAPS_MAX: usize = 32;

/// A loaded program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Program {
    pub name: String,
    pub map_ids: Vec<u32>,
}

impl Program {
    pub(crate) fn by_id(id: u32) -> io::Result<Self> {
        let fd = ObjectKind::Program.open(id)?;
        let mut map_ids = [0u32; MAPS_MAX];
        // SAFETY: all-zero is a valid bpf_prog_info; older kernels insist on zero padding.
        let mut info: bpf_prog_info = unsafe { std::mem::zeroed() };
        info.nr_map_ids = MAPS_MAX as u32;
        info.map_ids = map_ids.as_mut_ptr() as u64;
        let mut bytes = size_of::<bpf_prog_info>() as u32;
        // SAFETY: info and its array of map ids are as large as stated.
        check(unsafe { libbpf_sys::bpf_prog_get_info_by_fd(fd.as_raw_fd(), &raw mut info, &raw mut bytes) })?;
        let name: Vec<u8> = info.name.iter().map(|c| c.to_ne_bytes()[0]).take_while(|c| *c != 0).collect();
        let maps = (info.nr_map_ids as usize).min(MAPS_MAX);
        Ok(Self { name: String::from_utf8_lossy(&name).into_owned(), map_ids: map_ids[..maps].to_vec() })
    }
}

/// A kind of BPF object.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// A program.
    Program,
    /// A map.
    Map,
    /// A link.
    Link,
}

impl ObjectKind {
    fn open(self, id: u32) -> io::Result<OwnedFd> {
        let get_fd = match self {
            Self::Program => libbpf_sys::bpf_prog_get_fd_by_id,
            Self::Map => libbpf_sys::bpf_map_get_fd_by_id,
            Self::Link => libbpf_sys::bpf_link_get_fd_by_id,
        };
        // SAFETY: the call takes only a number, and returns a new descriptor.
        unsafe { owned_fd(get_fd(id)) }
    }
}

/// Returns the `ids` whose objects still exist. The kernel reuses an ID only after wrapping around.
///
/// Fails if the objects cannot be queried, for example without privileges.
pub fn still_loaded(kind: ObjectKind, ids: impl IntoIterator<Item = u32>) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    for id in ids {
        match kind.open(id) {
            Ok(_) => found.push(id),
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns whether `program` is Electrode's. An unrelated program could have the same name, so this also
/// checks for the control map, except for the client path, which has none and is never swept.
pub(super) fn is_electrode(program: &Program) -> bool {
    PROGRAMS.contains(&program.name.as_str()) && Maps::of(program).is_some()
        || CLIENT_PATH_PROGRAMS.contains(&program.name.as_str())
}

/// Maps of one endpoint.
pub(super) struct Maps {
    /// Id of the control map.
    pub control_id: u32,
    control: MapHandle,
    config: Option<MapHandle>,
    counters: Option<MapHandle>,
    constants: Option<MapHandle>,
}

impl Maps {
    /// Opens a program's maps. Returns `None` if it has no control map.
    pub(crate) fn of(program: &Program) -> Option<Self> {
        let (mut control, mut config, mut counters, mut constants) = (None, None, None, None);
        for &id in &program.map_ids {
            let Ok(map) = MapHandle::from_map_id(id) else { continue };
            match map.name().to_str() {
                Some(CONTROL) => control = Some((id, map)),
                Some(CONFIG) => config = Some(map),
                Some(COUNTERS) => counters = Some(map),
                Some(CONSTANTS) => constants = Some(map),
                _ => {}
            }
        }
        let (control_id, control) = control?;
        Some(Self { control_id, control, config, counters, constants })
    }

    /// Returns the endpoint's load-time constants, or `None` if they have the layout of another library version.
    pub(crate) fn params(&self) -> Option<elec_params> {
        let bytes = first_value(self.constants.as_ref()?)?;
        (bytes.len() == size_of::<rodata>())
            // SAFETY: the size matches, and the struct contains only integers.
            .then(|| unsafe { bytes.as_ptr().cast::<rodata>().read_unaligned() }.elec_params)
    }

    /// Returns a copy of the control map.
    pub(crate) fn control(&self) -> Option<elec_control> {
        let bytes = first_value(&self.control)?;
        (bytes.len() == size_of::<elec_control>())
            // SAFETY: the size matches, and the struct contains only integers.
            .then(|| unsafe { bytes.as_ptr().cast::<elec_control>().read_unaligned() })
    }

    /// Returns the view, leader and members with which the programs were last enabled.
    pub(crate) fn config(&self) -> Option<elec_config> {
        let bytes = first_value(self.config.as_ref()?)?;
        (bytes.len() == size_of::<elec_config>())
            // SAFETY: the size matches, and the struct contains only integers.
            .then(|| unsafe { bytes.as_ptr().cast::<elec_config>().read_unaligned() })
    }

    /// Returns the packet count of each verdict (outcome in the programs), summed over all CPUs.
    pub(crate) fn counters(&self) -> Option<Vec<(Verdict, u64)>> {
        let counters = self.counters.as_ref()?;
        if counters.value_size() as usize != Verdict::ALL.len() * 8 {
            return None;
        }
        crate::backend::ebpf::sum_counters(counters).ok()
    }
}

fn first_value(map: &MapHandle) -> Option<Vec<u8>> {
    map.lookup(&0u32.to_ne_bytes(), MapFlags::ANY).ok().flatten()
}
