//! Options shared by several commands: backend, hook and offloads.

use clap::{Args, ValueEnum};

use electrode_replica::Durability;
use electrode_replica::internal::config::OffloadChoice;

/// Network backend.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash, ValueEnum)]
pub enum BackendChoice {
    /// eBPF if available; otherwise UDP, and the reason is reported.
    #[default]
    Auto,
    /// The kernel fast path; fails if it is unavailable.
    Ebpf,
    /// Kernel UDP with sendmmsg and recvmmsg.
    Udp,
    /// Kernel UDP with one sendto per peer: the paper's baseline.
    UdpSendto,
    /// Kernel UDP with one multicast for all peers.
    UdpMulticast,
}

impl BackendChoice {
    /// Returns the name used on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Ebpf => "ebpf",
            Self::Udp => "udp",
            Self::UdpSendto => "udp-sendto",
            Self::UdpMulticast => "udp-multicast",
        }
    }
}

impl std::fmt::Display for BackendChoice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// Whether a feature is enabled.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Disabled.
    Off,
    /// Enabled.
    On,
}

/// Where the ingress programs are attached.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash, ValueEnum)]
pub enum HookChoice {
    /// TC ingress, on every device.
    #[default]
    Auto,
    /// Native XDP. Many drivers interrupt all traffic of the NIC at each start and stop.
    Xdp,
    /// Generic XDP.
    XdpGeneric,
    /// TC ingress.
    Tc,
}

impl HookChoice {
    /// Returns the name used on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Xdp => "xdp",
            Self::XdpGeneric => "xdp-generic",
            Self::Tc => "tc",
        }
    }
}

impl std::fmt::Display for HookChoice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// How programs are attached at TC.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash, ValueEnum)]
pub enum TcChoice {
    /// tcx where the kernel has it (6.6), else clsact.
    #[default]
    Auto,
    /// A tcx link, which is detached when the process exits.
    Tcx,
    /// A filter on a clsact qdisc, which a small guard process removes.
    Clsact,
}

impl TcChoice {
    /// Returns the name used on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Tcx => "tcx",
            Self::Clsact => "clsact",
        }
    }
}

/// Fast path options.
#[derive(Clone, Debug, Args)]
pub struct FastPathArgs {
    /// Offloads to enable: broadcast, fast-ack, quorum, all or none [default: all, but no fast-ack with durability disk].
    #[arg(long, value_name = "LIST")]
    pub offloads: Option<OffloadChoice>,
    /// Where the ingress programs are attached.
    #[arg(long, value_enum, default_value_t)]
    pub hook: HookChoice,
}

/// Options for the replicas of one group. The replica count is not included, because its limits differ between commands.
#[derive(Clone, Debug, Args)]
pub struct GroupArgs {
    /// Network backend.
    #[arg(long, value_enum, default_value_t)]
    pub backend: BackendChoice,
    #[command(flatten)]
    pub fast_path: FastPathArgs,
    /// Durability of acknowledged writes [default: memory, but `cluster --data-dir` uses disk for a new directory, and
    /// keeps the mode of an existing one].
    #[arg(long, value_enum)]
    pub durability: Option<Durability>,
}
