//! Lists the programs on an interface's tcx hooks.

use std::io;

use libbpf_sys::bpf_prog_query_opts;

use crate::libbpf::check;
use crate::net::Direction;

/// The kernel's limit per hook.
const PROGRAMS_MAX: usize = 64;

/// Returns the IDs of the attached programs, in the order in which they run.
pub(super) fn programs(ifindex: u32, direction: Direction) -> io::Result<Vec<u32>> {
    let hook = match direction {
        Direction::Ingress => libbpf_sys::BPF_TCX_INGRESS,
        Direction::Egress => libbpf_sys::BPF_TCX_EGRESS,
    };
    let mut ids = [0u32; PROGRAMS_MAX];
    let mut opts = bpf_prog_query_opts {
        sz: size_of::<bpf_prog_query_opts>(),
        prog_ids: ids.as_mut_ptr(),
        ..Default::default()
    };
    opts.__bindgen_anon_1.count = PROGRAMS_MAX as u32;
    // SAFETY: `opts` is initialised, and `prog_ids` points to `count` elements.
    check(unsafe { libbpf_sys::bpf_prog_query_opts(ifindex as i32, hook, &raw mut opts) })?;
    // SAFETY: both fields of the union are `u32`.
    let count = unsafe { opts.__bindgen_anon_1.count } as usize;
    Ok(ids[..count.min(PROGRAMS_MAX)].to_vec())
}
