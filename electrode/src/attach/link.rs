//! Attaches tcx and XDP programs with a `bpf_link`. A link is a descriptor, so it ends with its process.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use crate::libbpf::owned_fd;
use crate::net::Direction;

const XDP_FLAGS_SKB_MODE: u32 = 1 << 1;
const XDP_FLAGS_DRV_MODE: u32 = 1 << 2;

/// Without a relative program, this flag attaches before all other programs.
const BPF_F_BEFORE: u32 = 1 << 3;

/// An attached program. Dropping the link detaches it.
pub(crate) struct Link(OwnedFd);

impl Link {
    /// A link reports index 0 once it has been detached or its interface has been deleted.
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
        // Kernels that cannot detach this kind of link do so on close.
        // SAFETY: takes the descriptor of a link.
        let _ = unsafe { libbpf_sys::bpf_link_detach(self.0.as_raw_fd()) };
    }
}

fn create(program: BorrowedFd<'_>, ifindex: u32, kind: u32, flags: u32) -> io::Result<Link> {
    let opts = libbpf_sys::bpf_link_create_opts {
        sz: size_of::<libbpf_sys::bpf_link_create_opts>() as libbpf_sys::size_t,
        flags,
        ..Default::default()
    };
    // SAFETY: a valid program descriptor and options of the size that they state.
    let fd =
        unsafe { libbpf_sys::bpf_link_create(program.as_raw_fd(), ifindex as i32, kind, &raw const opts) };
    // SAFETY: the descriptor is new and has no other owner.
    unsafe { owned_fd(fd) }.map(Link)
}

/// Attaches with tcx. At egress the program runs first, because an earlier program that ends the chain would
/// let broadcast templates escape. Later programs still see every copy. At ingress it runs after the other
/// tcx programs, but before clsact filters and the firewall.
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
