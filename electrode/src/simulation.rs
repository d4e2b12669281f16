//! What a simulation replaces: network, kernel programs, clock. For this project's own tests; no stable interface.

#[cfg(ebpf)]
pub use crate::backend::ebpf::test_run::{Bytecode, TestHook, TestRunError, outcome};
pub use crate::backend::{Answering, FastPath, Heard, Logged, Opening, RoundSlot, Wake};
pub use crate::clock::Clock;
pub use crate::endpoint::Plants as EndpointPlants;
pub use crate::net::socket::Transport;

/// Whether kernel programs can be loaded by this process, and if not, why.
pub fn kernel_programs() -> crate::Result<()> {
    crate::sys::ebpf_obstacle().map_or(Ok(()), Err)
}

/// The fast path of the UDP backend, which leaves every packet to user space.
pub fn udp_path() -> Box<dyn FastPath> {
    Box::new(crate::backend::udp::Udp { multicast: None })
}
