//! Races between the eBPF programs and user space, on two CPUs. They need root, and optimised code to keep up with the kernel.

#[path = "../common/mod.rs"]
mod common;
#[macro_use]
#[path = "../common/conditions.rs"]
mod conditions;

mod gate;
mod hammer;
