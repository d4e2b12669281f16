//! What the other crates of this workspace use beyond the documented API. It can change in any release.

#[cfg(ebpf)]
pub use crate::attach::{PassStub, attach_pass_stub};
pub use crate::net::socket::control as udp_offload;
pub use crate::wire;

macro_rules! expose {
    ($($module:ident),*) => { $(pub mod $module { pub use crate::$module::*; })* };
}

expose!(abi, clock, diagnostics, read_cache, sys, words);
#[cfg(feature = "simulation")]
expose!(model, simulation);
