//! An XDP program that passes every packet, for the peer end of a veth pair.

use std::os::fd::AsFd;

use super::Attached;
use crate::backend::ebpf::object;
use crate::error::{Error, Result};
use crate::net::Interface;

/// An attached XDP program that passes every packet. Dropping this value detaches it.
pub struct PassStub {
    _attached: Attached,
}

/// Attaches an XDP program that passes every packet to an interface in this thread's network namespace.
///
/// With [`Hook::Xdp`](crate::config::Hook::Xdp) on a veth interface, the peer end silently drops acks unless
/// it also runs an XDP program. Attach this stub to the bridge port of each such member. Physical NICs do not
/// need it.
///
/// # Errors
///
/// Fails if the interface does not exist, already has an XDP program, or capabilities are missing.
pub fn attach_pass_stub(interface: &str) -> Result<PassStub> {
    let all = Interface::all()?;
    let index = all.iter().find(|i| i.name == interface).map(|i| i.index).ok_or_else(|| {
        let names: Vec<_> = all.iter().map(|i| i.name.as_str()).collect();
        Error::Config(format!("there is no interface {interface}; available: {}", names.join(", ")))
    })?;
    let program = object::load_pass_stub()?;
    Ok(PassStub { _attached: super::xdp(program.as_fd(), index, false)? })
}
