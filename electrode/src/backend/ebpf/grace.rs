//! RCU grace periods: waiting until all running kernel programs have finished (U1).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::error::{Error, Result};
use crate::libbpf::{check, owned_fd};

/// Waits for grace periods by updating a map of maps. The maps are created at startup, because creating them
/// needs a capability that the process may drop later.
pub(super) struct GracePeriod {
    inner: OwnedFd,
    outer: OwnedFd,
}

fn create(kind: u32, inner: Option<&OwnedFd>) -> io::Result<OwnedFd> {
    let opts = libbpf_sys::bpf_map_create_opts {
        sz: size_of::<libbpf_sys::bpf_map_create_opts>(),
        inner_map_fd: inner.map_or(0, |fd| fd.as_raw_fd() as u32),
        ..Default::default()
    };
    // SAFETY: the name is a static C string, and `opts.sz` is the size of `opts`. Nothing else owns the new descriptor.
    unsafe { owned_fd(libbpf_sys::bpf_map_create(kind, c"elec_grace".as_ptr(), 4, 4, 1, &raw const opts)) }
}

impl GracePeriod {
    pub(super) fn new() -> Result<Self> {
        let make = || -> io::Result<Self> {
            let inner = create(libbpf_sys::BPF_MAP_TYPE_ARRAY, None)?;
            let outer = create(libbpf_sys::BPF_MAP_TYPE_ARRAY_OF_MAPS, Some(&inner))?;
            Ok(Self { inner, outer })
        };
        make().map_err(Error::io("creating the BPF maps for the grace period"))
    }

    /// Waits for one grace period, as a side effect of updating a map of maps. `membarrier` does not work on
    /// every machine (see `paper-notes/kernel-facts.md`).
    pub(super) fn wait(&self) -> Result<()> {
        let (key, value) = (0u32, self.inner.as_raw_fd());
        // SAFETY: key and value have the sizes that the map was made with.
        let result = unsafe {
            libbpf_sys::bpf_map_update_elem(
                self.outer.as_raw_fd(),
                (&raw const key).cast(),
                (&raw const value).cast(),
                0,
            )
        };
        check(result).map_err(Error::io("waiting for running kernel programs"))
    }
}
