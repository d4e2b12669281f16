//! Attaches tcx and XDP programs with a `bpf_link`. A link is a descriptor, so it ends with its process.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use crate::libbpf::owned_fd;
use crate::net::Direction;

const XDP_FLAGS_SKB_MODE: u32 = 1 << 1;
const XDP_FLAGS_DRV_MODE: u32 = 1 << 2;

/// Attaches before a given program, or before all programs if none is given.
const BPF_F_BEFORE: u32 = 1 << 3;

/// An attached program. Dropping the link detaches it.
pub(crate) struct Link(OwnedFd);

impl Link {
    /// Returns whether the link was detached or its interface was deleted. In both cases it reports interface index 0.
    pub(super) fn is_detached(&self) -> bool {
        let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", self.0.as_raw_fd()));
        let has_no_interface =
            |line: &str| line.strip_prefix("ifindex:").is_some_and(|index| index.trim() == "0");
        info.is_ok_and(|info| info.lines().any(has_no_interface))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // Closing alone would leave the program attached while a newly forked child has the descriptor.
        // The error is ignored: a kernel that cannot detach this kind of link explicitly detaches it on close.
        // SAFETY: `self.0` is the open descriptor of a link.
        let _ = unsafe { libbpf_sys::bpf_link_detach(self.0.as_raw_fd()) };
    }
}

fn create(program: BorrowedFd<'_>, ifindex: u32, kind: u32, flags: u32) -> io::Result<Link> {
    let opts = libbpf_sys::bpf_link_create_opts {
        sz: size_of::<libbpf_sys::bpf_link_create_opts>(),
        flags,
        ..Default::default()
    };
    // SAFETY: `program` is a valid descriptor, and `opts.sz` is the size of `opts`.
    let fd =
        unsafe { libbpf_sys::bpf_link_create(program.as_raw_fd(), ifindex as i32, kind, &raw const opts) };
    // SAFETY: the descriptor is new and has no other owner.
    unsafe { owned_fd(fd) }.map(Link)
}

/// Attaches with tcx.
///
/// At egress, our program runs first. Otherwise an earlier program could end the chain, and a broadcast
/// packet would leave the host without being cloned for each peer. Later programs still see every clone. At
/// ingress, our program runs after the other tcx programs, but before clsact filters and the firewall.
pub(super) fn tcx(program: BorrowedFd<'_>, ifindex: u32, direction: Direction) -> io::Result<Link> {
    let (kind, flags) = match direction {
        Direction::Ingress => (libbpf_sys::BPF_TCX_INGRESS, 0),
        Direction::Egress => (libbpf_sys::BPF_TCX_EGRESS, BPF_F_BEFORE),
    };
    create(program, ifindex, kind, flags)
}

/// Attaches with XDP. An interface can have only one XDP program.
pub(super) fn xdp(program: BorrowedFd<'_>, ifindex: u32, generic: bool) -> io::Result<Link> {
    let flags = if generic { XDP_FLAGS_SKB_MODE } else { XDP_FLAGS_DRV_MODE };
    create(program, ifindex, libbpf_sys::BPF_XDP, flags)
}
