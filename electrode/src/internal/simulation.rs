//! Hooks for simulating the network, kernel programs and clock, and for planting bugs (`EndpointPlants`).
//! This interface is unstable, and meant for the project's tests.

pub use crate::auth::simulated_salts::SimulatedSalts;
#[cfg(ebpf)]
pub use crate::backend::ebpf::test_run::{Bytecode, TestHook, TestRunError, outcome};
pub use crate::backend::{CacheTable, FastPath, LeaderProgress, Logged, Opening, RoundSlot, Wake};
pub use crate::clock::Clock;
pub use crate::endpoint::PlantedBugs as EndpointPlants;
pub use crate::net::socket::Transport;

/// Checks that this process can load the kernel programs.
pub fn kernel_programs() -> crate::Result<()> {
    crate::sys::ebpf_unavailable().map_or(Ok(()), Err)
}

/// Returns the fast path of the UDP backend, which leaves every packet to user space.
pub fn udp_path() -> Box<dyn FastPath> {
    Box::new(crate::backend::udp::Udp { multicast: None })
}
