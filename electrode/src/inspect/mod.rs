//! Lists the BPF programs that are attached in this network namespace, including those of other software and
//! those left by a crash.
//!
//! Everything here is read-only except `sweep`, which removes Electrode's orphaned filters.

#[cfg(ebpf)]
mod installed;
#[cfg(ebpf)]
mod object;
#[cfg(ebpf)]
mod owner;
#[cfg(ebpf)]
mod sweep;
#[cfg(ebpf)]
mod tcx;

use std::fmt;
use std::net::SocketAddr;

use serde::Serialize;

#[cfg(ebpf)]
pub use self::installed::{AttachedEndpoint, Gate, Identity, attached_endpoints, network_namespace};
#[cfg(ebpf)]
pub use self::object::{ObjectKind, still_loaded};
#[cfg(ebpf)]
pub use self::owner::{Owners, Process};
#[cfg(ebpf)]
pub use self::sweep::{Sweep, sweep};

use crate::error::{Error, Result};
use crate::net::{ClsactFilter, Direction, Interface, Netlink, XdpMode, clsact_filters};

/// Where a program is attached.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AttachedTo {
    /// XDP in the driver.
    Xdp,
    /// Generic XDP, in the network stack.
    XdpGeneric,
    /// XDP on the NIC.
    XdpOffload,
    /// TC, attached through tcx.
    Tcx,
    /// TC, attached as a filter on a clsact qdisc.
    Clsact,
}

impl AttachedTo {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Xdp => "xdp",
            Self::XdpGeneric => "xdp-generic",
            Self::XdpOffload => "xdp-offload",
            Self::Tcx => "tcx",
            Self::Clsact => "clsact",
        }
    }
}

/// A program on a hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Attachment {
    /// The interface's name.
    pub interface: String,
    /// The interface's index.
    pub ifindex: u32,
    /// The hook.
    pub hook: AttachedTo,
    /// Whether the program runs at ingress or egress.
    pub direction: Direction,
    /// Program id, as `bpftool prog` lists it.
    pub program_id: u32,
    /// The program's name, or `None` if reading it is not permitted.
    pub program: Option<String>,
    /// Whether the program is Electrode's, judging by its name and its maps.
    pub electrode: bool,
    /// Handle and priority of a clsact filter.
    #[serde(skip)]
    pub(crate) filter: Option<(u32, u32)>,
}

impl Attachment {
    /// Returns the endpoint's address and what its [`bypassed`](crate::Endpoint::bypassed) reports, if this is
    /// the ingress program of an endpoint whose packets miss the fast path. Finds nothing without CAP_SYS_ADMIN.
    pub fn bypassed(&self) -> Option<(SocketAddr, &'static str)> {
        #[cfg(ebpf)]
        if self.electrode && self.direction == Direction::Ingress {
            return installed::bypassed(self.program_id);
        }
        None
    }
}

impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = match self.direction {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        };
        write!(f, "{} {} {direction}: program {}", self.interface, self.hook.name(), self.program_id)?;
        match &self.program {
            Some(name) if self.electrode => write!(f, " {name} (Electrode)"),
            Some(name) => write!(f, " {name}"),
            None => Ok(()),
        }
    }
}

/// Lists the programs attached to an interface. Listing tcx programs needs privileges and the feature `ebpf`.
pub fn on_interface(interface: &Interface) -> Result<Vec<Attachment>> {
    let attachment = |hook, direction, program_id, filter, name: Option<String>| {
        let known = identify(program_id);
        Attachment {
            interface: interface.name.clone(),
            ifindex: interface.index,
            hook,
            direction,
            program_id,
            electrode: known.as_ref().is_some_and(|(_, electrode)| *electrode),
            program: known.map(|(name, _)| name).or(name),
            filter,
        }
    };
    let mut found = Vec::new();
    for program in &interface.xdp {
        let hook = match program.mode {
            XdpMode::Native => AttachedTo::Xdp,
            XdpMode::Generic => AttachedTo::XdpGeneric,
            XdpMode::Offloaded => AttachedTo::XdpOffload,
        };
        found.push(attachment(hook, Direction::Ingress, program.id, None, None));
    }
    #[cfg(ebpf)]
    for direction in [Direction::Ingress, Direction::Egress] {
        // The query fails before Linux 6.6, and without privileges.
        let ids = tcx::programs(interface.index, direction).unwrap_or_default();
        found.extend(ids.into_iter().map(|id| attachment(AttachedTo::Tcx, direction, id, None, None)));
    }
    let filters = Netlink::open()
        .and_then(|mut netlink| clsact_filters(&mut netlink, interface.index))
        .map_err(Error::io("listing clsact filters"))?;
    for ClsactFilter { direction, handle, priority, program } in filters {
        if let Some(program) = program {
            let filter_id = Some((handle, priority));
            found.push(attachment(AttachedTo::Clsact, direction, program.id, filter_id, Some(program.name)));
        }
    }
    Ok(found)
}

/// Lists the programs attached to all interfaces of this thread's network namespace.
pub fn attachments() -> Result<Vec<Attachment>> {
    let mut found = Vec::new();
    for interface in Interface::all()? {
        found.extend(on_interface(&interface)?);
    }
    Ok(found)
}

/// Returns a program's name and whether it is Electrode's, or `None` without privileges.
#[cfg(ebpf)]
fn identify(program_id: u32) -> Option<(String, bool)> {
    let program = object::Program::by_id(program_id).ok()?;
    let electrode = object::is_electrode(&program);
    Some((program.name, electrode))
}

#[cfg(not(ebpf))]
fn identify(_program_id: u32) -> Option<(String, bool)> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_loopback_needs_no_privileges() {
        let lo = Interface::all().unwrap().into_iter().find(|i| i.loopback).unwrap();
        let found = on_interface(&lo).unwrap();
        assert!(found.iter().all(|a| !a.electrode), "no endpoint is ever on lo: {found:?}");
    }

    #[test]
    fn attachment_display() {
        let mut attachment = Attachment {
            interface: "eth0".into(),
            ifindex: 2,
            hook: AttachedTo::Clsact,
            direction: Direction::Egress,
            program_id: 7,
            program: Some("elec_tx".into()),
            electrode: true,
            filter: Some((1, 49152)),
        };
        assert_eq!(attachment.to_string(), "eth0 clsact egress: program 7 elec_tx (Electrode)");
        (attachment.program, attachment.electrode) = (None, false);
        assert_eq!(attachment.to_string(), "eth0 clsact egress: program 7");
    }
}
