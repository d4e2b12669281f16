//! Waiting until every kernel program that runs now has run out (U1).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::error::{Error, Result};
use crate::libbpf::{check, owned_fd};

/// Two maps, made when the endpoint is opened: making maps takes a capability, updating them does not.
pub(super) struct Grace {
    inner: OwnedFd,
    outer: OwnedFd,
}

fn create(kind: u32, inner: Option<&OwnedFd>) -> io::Result<OwnedFd> {
    let opts = libbpf_sys::bpf_map_create_opts {
        sz: size_of::<libbpf_sys::bpf_map_create_opts>() as libbpf_sys::size_t,
        inner_map_fd: inner.map_or(0, |fd| fd.as_raw_fd() as u32),
        ..Default::default()
    };
    // SAFETY: a static name and options of the size that they state. The descriptor is new.
    unsafe { owned_fd(libbpf_sys::bpf_map_create(kind, c"elec_grace".as_ptr(), 4, 4, 1, &raw const opts)) }
}

impl Grace {
    pub(super) fn new() -> Result<Self> {
        let make = || -> io::Result<Self> {
            let inner = create(libbpf_sys::BPF_MAP_TYPE_ARRAY, None)?;
            let outer = create(libbpf_sys::BPF_MAP_TYPE_ARRAY_OF_MAPS, Some(&inner))?;
            Ok(Self { inner, outer })
        };
        make().map_err(Error::io("creating the BPF maps for the grace period"))
    }

    /// Returns after one grace period. An update of a map of maps waits for one, so that no program still sees
    /// the map that was replaced; membarrier does not do on every machine (kernel-facts).
    pub(super) fn period(&self) -> Result<()> {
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
