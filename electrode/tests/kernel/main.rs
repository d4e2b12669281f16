//! Tests of the eBPF programs on the running kernel, in network namespaces. They need root.

#[path = "../common/mod.rs"]
mod common;

mod answers;
mod authenticated;
mod broadcast;
mod bypassed;
mod carrier;
mod coexist;
#[cfg(feature = "cli")]
mod cycles;
mod devices;
mod durability;
#[cfg(feature = "cli")]
mod elecctl;
mod fabric_faults;
mod fabric_links;
mod gate;
mod guard;
mod hammer;
mod hostile;
mod kept;
mod leftovers;
mod native_xdp;
mod neighbours;
mod netem;
mod offloads;
mod privileges;
mod restless;
mod slow_path;
mod stale_suffix;
mod trains;
mod two_threads;
mod verifier;
mod wake;
