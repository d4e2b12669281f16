//! Tests of the eBPF programs on the running kernel, in network namespaces. They need root.

#[path = "../common/mod.rs"]
mod common;
#[macro_use]
#[path = "../common/conditions.rs"]
mod conditions;

mod authenticated;
mod broadcast;
mod bypassed;
mod client_path;
mod coexist;
mod cycles;
mod dead_hosts;
mod devices;
mod durability;
mod elecctl;
mod fabric_faults;
mod fabric_links;
mod full_hook;
mod gro;
mod gso;
mod guard;
mod hostile;
mod leftovers;
mod native_xdp;
mod neighbours;
mod netem;
mod offloads;
mod on_the_wire;
mod pinned_log;
mod privileges;
mod read_cache;
mod receive_queues;
mod slow_path;
mod stale_suffix;
mod thread_churn;
mod two_threads;
mod verifier;
mod wake;
