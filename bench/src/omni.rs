//! An [OmniPaxos](https://docs.rs/omnipaxos) replica for `scripts/bench --peers`. It uses the same clients,
//! state machine and sockets as Electrode's replica, so only the consensus library differs.
//!
//! It is tuned for speed, so that the comparison is fair:
//!
//! - It uses Electrode's `udp` backend: `sendmmsg`, `recvmmsg`, large buffers, GSO and GRO. No eBPF program is attached.
//! - The batch size is 1, so no request waits for a timer. OmniPaxos still merges the messages of one loop iteration,
//!   because the node passes it all pending input before collecting its output.
//! - Messages for one member share datagrams. A lone `Decide` is delayed by `commit_notice_delay_ms`, as in Electrode.
//! - A read adds no log entry. It waits for the first entry proposed after it arrived.
//! - The log is trimmed regularly.
//!
//! `--backend udp-sendto` (`omnipaxos-plain`) differs only in using one system call per datagram and no GSO,
//! as a simple integration would. `--backend ebpf` offloads the steady state through the adapter in
//! `fast.rs`.
//!
//! The node omits what the benchmarks do not measure: persistence, recovery, expiry, commands and results
//! larger than a datagram, authentication and Redis clients.

mod core;
mod fast;
mod node;
mod op;

pub use node::run;
pub use op::Op;

const CODEC: bincode::config::Configuration = bincode::config::standard();
