//! `scripts/bench --peers`: compares Electrode with other systems, in the same namespaces and with the same clients.
//!
//! | system | what it is |
//! |---|---|
//! | `ebpf` `udp` | our replica, with kernel programs and without ([`mod@paxos_demo::lab::bench::run`]) |
//! | `omnipaxos` | another library's consensus ([`crate::omni`]) over the batched sockets of `udp`, measured by the same code |
//! | `omnipaxos-ebpf` | the same node on the kernel's fast path |
//! | `omnipaxos-plain` | the same node over plain UDP: a system call for each datagram, out and in |
//! | `raft-ebpf` `raft-udp` `raft-tcp` | one raft-rs node ([`crate::raft_rs`]) over `electrode-raft`, batched sockets and TCP |
//! | `etcd` | Debian's etcd package, over gRPC (`peers/etcd.rs`, feature `etcd`) |
//! | `openraft` | a store on that library, with pipelined replication over TCP (`peers/openraft.rs`, feature `openraft`) |
//!
//! In each repetition the systems run back to back, in rotating order. The reported ratio of two systems is
//! the median of their per-repetition ratios ([`ratio`]).

#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "openraft")]
pub mod openraft;
pub mod ratio;
#[cfg(any(feature = "etcd", feature = "openraft"))]
pub mod server;
pub mod table;

use std::path::PathBuf;

use clap::ValueEnum;
use electrode_replica::Batching;
use electrode_replica::internal::config::MTU_DEFAULT;
use electrode_server::server::choices::{BackendChoice, HookChoice};
use paxos_demo::lab::bench::run::RunSpec;
use paxos_demo::lab::report::{Batch, Latency, Run, Setting, non_default_mtu};
use serde::Serialize;

/// The report that `--json` writes.
pub type PeersReport = crate::versus::Report<PeerRun, ratio::Ratio>;

/// A system under comparison.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Electrode's replica with the eBPF offloads.
    Ebpf,
    /// Electrode's replica over kernel UDP.
    Udp,
    /// OmniPaxos over Electrode's batched sockets.
    Omnipaxos,
    /// OmniPaxos on the kernel's fast path.
    OmnipaxosEbpf,
    /// OmniPaxos over plain UDP: a system call for each datagram.
    OmnipaxosPlain,
    /// etcd.
    Etcd,
    /// openraft with pipelined replication over TCP.
    Openraft,
    /// raft-rs on the kernel's fast path, through electrode-raft.
    RaftEbpf,
    /// raft-rs over Electrode's batched sockets.
    RaftUdp,
    /// raft-rs over TCP.
    RaftTcp,
}

impl System {
    /// Returns the name used on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ebpf => "ebpf",
            Self::Udp => "udp",
            Self::Omnipaxos => "omnipaxos",
            Self::OmnipaxosEbpf => "omnipaxos-ebpf",
            Self::OmnipaxosPlain => "omnipaxos-plain",
            Self::Openraft => "openraft",
            Self::RaftEbpf => "raft-ebpf",
            Self::RaftUdp => "raft-udp",
            Self::RaftTcp => "raft-tcp",
            Self::Etcd => "etcd",
        }
    }

    /// Returns the name of the server binary.
    pub fn program(self) -> &'static str {
        match self {
            Self::Ebpf | Self::Udp => "paxos-demo",
            Self::Omnipaxos | Self::OmnipaxosEbpf | Self::OmnipaxosPlain => "omnipaxos_node",
            Self::Openraft => "openraft_node",
            Self::RaftEbpf => "raft_node",
            Self::RaftUdp => "raft_udp_node",
            Self::RaftTcp => "raft_tcp_node",
            Self::Etcd => "etcd",
        }
    }

    /// Returns the effective batching. Only Electrode's is configurable.
    fn batch(self, requested: Batch) -> Batch {
        match self {
            Self::Ebpf | Self::Udp => requested,
            _ => Batch(Batching::Auto),
        }
    }

    /// Describes one run of a system that speaks Electrode's client protocol.
    pub fn run_spec(self, params: &RunParams, repeat: usize, program: PathBuf) -> RunSpec {
        let encryption = params.encryption && matches!(self, Self::Ebpf | Self::Udp);
        RunSpec {
            backend: match self {
                Self::Ebpf | Self::OmnipaxosEbpf | Self::RaftEbpf => BackendChoice::Ebpf,
                Self::Udp | Self::Omnipaxos | Self::RaftUdp | Self::RaftTcp => BackendChoice::Udp,
                Self::OmnipaxosPlain => BackendChoice::UdpSendto,
                Self::Etcd | Self::Openraft => BackendChoice::Auto,
            },
            setting: Setting {
                reads: params.reads,
                rate_rps: params.rate,
                replicas: params.replicas,
                clients: params.clients,
                payload_bytes: params.payload_bytes,
                batch: self.batch(params.batch),
                mtu: non_default_mtu(params.mtu),
                authentication: encryption,
                encryption,
                no_leases: !params.read_leases,
                ..Setting::default()
            },
            offloads: None,
            hook: HookChoice::Auto,
            seconds: params.seconds,
            repeat,
            program: Some(program),
        }
    }
}

/// The parameters shared by the runs of one comparison.
#[derive(Copy, Clone, Debug)]
pub struct RunParams {
    /// Number of members in the group.
    pub replicas: usize,
    /// Number of clients, each with at most one request in flight.
    pub clients: usize,
    /// Size of the values.
    pub payload_bytes: usize,
    /// The open-loop arrival rate per second, or `None` for a closed loop.
    pub rate: Option<u32>,
    /// Percentage of reads. `None` means one request in eight.
    pub reads: Option<u8>,
    /// Length of the measured window.
    pub seconds: f64,
    /// Requests per Prepare in Electrode.
    pub batch: Batch,
    /// The MTU between the members.
    pub mtu: u32,
    /// Whether Electrode's replica encrypts. The other systems never do.
    pub encryption: bool,
    /// Whether Electrode and openraft read under a lease, instead of with ReadIndex.
    pub read_leases: bool,
}

impl Default for RunParams {
    fn default() -> Self {
        Self {
            replicas: 5,
            clients: 16,
            payload_bytes: 64,
            rate: None,
            reads: None,
            seconds: 2.0,
            batch: Batch(Batching::Auto),
            mtu: MTU_DEFAULT,
            encryption: false,
            read_leases: false,
        }
    }
}

/// One run of one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PeerRun {
    /// The measured system.
    pub system: System,
    /// Number of members in the group.
    pub replicas: usize,
    /// Number of clients, each with at most one request in flight.
    pub clients: usize,
    /// Size of the values.
    pub payload_bytes: usize,
    /// Requests per replication message.
    pub batch: Batch,
    /// Index of the repetition, from 0. Runs with the same index ran back to back.
    pub repeat: usize,
    /// Length of the measured window.
    pub seconds: f64,
    /// Requests completed in the measured window.
    pub requests: u64,
    /// Wrong or missing responses, and state mismatches.
    pub errors: u64,
    /// Requests per second.
    pub throughput_rps: f64,
    /// Time from the first send to the response.
    pub latency_us: Latency,
    /// CPU time of the whole machine per request.
    pub cpu_us_per_request: f64,
}

impl PeerRun {
    /// Converts a result of [`paxos_demo::lab::bench::run::measure`].
    pub fn from_run(system: System, run: &Run) -> Self {
        Self {
            system,
            replicas: run.setting.replicas,
            clients: run.setting.clients,
            payload_bytes: run.setting.payload_bytes,
            batch: run.setting.batch,
            repeat: run.repeat,
            seconds: run.seconds,
            requests: run.requests,
            errors: run.errors,
            throughput_rps: run.throughput_rps,
            latency_us: run.latency_us,
            cpu_us_per_request: run.cpu_us_per_request,
        }
    }
}

/// The result of checking a run's responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckResult {
    /// The number of checked responses.
    pub checked: u64,
    /// Descriptions of wrong and missing responses.
    pub problems: Vec<String>,
}

/// Returns the caveats to print with a system's results.
pub fn note(system: System) -> Option<&'static str> {
    match system {
        System::Ebpf | System::Udp => None,
        System::Omnipaxos => Some(
            "omnipaxos: the library with its storage in memory, over the same batched UDP sockets as `udp` (sendmmsg, \
             recvmmsg, UDP_SEGMENT, UDP_GRO); no recovery, no log on disk. Each read waits for a round.",
        ),
        System::OmnipaxosEbpf => Some(
            "omnipaxos-ebpf: the same node with its steady state in the kernel (bench/src/omni/fast.rs).",
        ),
        System::OmnipaxosPlain => Some(
            "omnipaxos-plain: the same node over plain UDP, a system call for each datagram that is sent or received; \
             messages share datagrams as in `omnipaxos`.",
        ),
        System::RaftEbpf => Some(
            "raft-ebpf: followers acknowledge after their sync with durability `disk`, and in the kernel otherwise or with --raft-kernel-acks.",
        ),
        System::RaftUdp | System::RaftTcp => None,
        System::Openraft => Some(
            "openraft: pipelined replication over TCP. With durability `disk` it syncs its log with \
             group commit; otherwise the log is in memory. It writes no snapshots to disk and does not deduplicate requests.",
        ),
        System::Etcd => Some(
            "etcd: does more work. It uses gRPC over TCP, keeps versions, and writes a log with fsync (to \
             tmpfs, where only the system call has a cost, unless the durability is `disk`).",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versus::rotated;

    #[test]
    fn run_order_rotates() {
        let systems = [System::Ebpf, System::Udp, System::Etcd];
        let first: Vec<_> = (0..4).map(|repeat| rotated(&systems, repeat)[0]).collect();
        assert_eq!(first, [System::Ebpf, System::Udp, System::Etcd, System::Ebpf]);
        assert!((0..4).all(|repeat| rotated(&systems, repeat).len() == 3));
        assert_eq!(rotated::<System>(&[], 3), []);
    }

    #[test]
    fn system_names_match_in_cli_and_json() {
        for system in System::value_variants() {
            let on_command_line = system.to_possible_value().expect("none is hidden");
            assert_eq!(on_command_line.get_name(), system.as_str());
            assert_eq!(serde_json::to_value(system).unwrap(), system.as_str());
        }
    }

    #[test]
    fn batch_setting_applies_only_to_electrode() {
        let params = RunParams { batch: Batch(Batching::One), ..RunParams::default() };
        let batch = |system: System| system.run_spec(&params, 0, PathBuf::new()).setting.batch.0;
        assert_eq!((batch(System::Ebpf), batch(System::Udp)), (Batching::One, Batching::One));
        assert_eq!(
            (batch(System::Omnipaxos), batch(System::OmnipaxosPlain)),
            (Batching::Auto, Batching::Auto)
        );
    }
}
