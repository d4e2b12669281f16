//! Attaches programs to TC and XDP hooks.
//!
//! A BPF link (tcx, XDP) belongs to a descriptor, so it ends with its process. A clsact filter outlives its
//! process, so a helper process, the [`guard`], removes it.

mod claim;
mod clsact;
mod guard;
mod link;
mod stub;

pub(crate) use claim::FilterClaim;
pub use stub::{PassStub, attach_pass_stub};

use std::os::fd::BorrowedFd;

use crate::config::TcMechanism;
use crate::error::{Error, Result};
use crate::net::Direction;

/// An attached program. Dropping this value detaches it.
pub(crate) enum Attached {
    Link(link::Link),
    Filter(clsact::Filter),
}

impl Attached {
    /// Returns whether the program was detached externally. Needs no privileges.
    pub(crate) fn is_detached(&self) -> bool {
        match self {
            Self::Link(link) => link.is_detached(),
            Self::Filter(filter) => filter.is_detached(),
        }
    }
}

/// Attaches a TC program to an interface, alongside any existing programs.
pub(crate) fn tc(
    program: BorrowedFd<'_>,
    ifindex: u32,
    direction: Direction,
    mechanism: TcMechanism,
) -> Result<Attached> {
    if mechanism != TcMechanism::Clsact {
        match link::tcx(program, ifindex, direction) {
            Ok(fd) => return Ok(Attached::Link(fd)),
            // EINVAL means that this kernel lacks tcx, so fall back to clsact.
            Err(e) if mechanism == TcMechanism::Auto && e.raw_os_error() == Some(libc::EINVAL) => {}
            Err(e) if e.raw_os_error() == Some(libc::ERANGE) => return Err(hook_is_full(direction)),
            Err(e) => return Err(attach_error("attach to tcx", &e)),
        }
    }
    clsact::Filter::attach(program, ifindex, direction)
        .map(Attached::Filter)
        .map_err(|e| attach_error("attach to clsact", &e))
}

/// Attaches an XDP program. Fails if the interface already has one.
pub(crate) fn xdp(program: BorrowedFd<'_>, ifindex: u32, generic: bool) -> Result<Attached> {
    link::xdp(program, ifindex, generic).map(Attached::Link).map_err(|e| match e.raw_os_error() {
        Some(libc::EBUSY | libc::EEXIST) => Error::Kernel {
            what: "attach to XDP".into(),
            reason: "another XDP program is already attached to this interface".into(),
            hint: "use the hook `tc`, which can share the interface".into(),
        },
        Some(libc::EINVAL | libc::ERANGE | libc::EOPNOTSUPP) if !generic => Error::Kernel {
            what: "attach to native XDP".into(),
            reason: e.to_string(),
            hint: "the driver does not support this hook, or not with this MTU or number of queues (see \
                   `dmesg`): use the hook `tc`"
                .into(),
        },
        _ => attach_error(if generic { "attach to generic XDP" } else { "attach to native XDP" }, &e),
    })
}

fn hook_is_full(direction: Direction) -> Error {
    let hook = match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    };
    Error::Kernel {
        what: "attach to tcx".into(),
        // The kernel's array has 64 elements (`BPF_MPROG_MAX`), and the last one ends the list.
        reason: format!("the interface's {hook} hook is full: Linux allows 63 tcx programs per hook"),
        hint: "each endpoint attaches one, and `elecctl status` lists them: use another interface, or backend udp".into(),
    }
}

fn attach_error(what: &str, error: &std::io::Error) -> Error {
    let hint = match error.raw_os_error() {
        Some(libc::EPERM) => "attaching needs CAP_NET_ADMIN and CAP_BPF: run as root",
        Some(libc::EOPNOTSUPP) => "the driver does not support this hook: use the hook `tc`",
        _ => "`elecctl doctor` shows what this interface supports",
    };
    Error::Kernel { what: what.into(), reason: error.to_string(), hint: hint.into() }
}
