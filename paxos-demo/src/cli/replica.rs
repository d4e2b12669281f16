//! Options of `replica`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args, value_parser};

use super::choices::{BackendChoice, HookChoice, TcChoice};
use super::log::LogFormat;
use crate::redis::wire::ARGUMENT_BYTES_MAX;
use crate::redis::{CONNECTIONS_MAX, INPUT_BYTES_MAX};
use electrode_replica::node::config::Durability;

/// Options of `replica`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("redis").multiple(true).args(["resp", "resp_tls", "resp_unix"])))]
pub struct ReplicaArgs {
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Index of this replica in it.
    #[arg(long)]
    pub id: u8,
    /// How packets are sent and handled.
    #[arg(long, value_enum, default_value_t)]
    pub backend: BackendChoice,
    /// Interface that reaches the other members [default: the one that holds this replica's address].
    #[arg(long, value_name = "IF")]
    pub interface: Option<String>,
    /// Where the ingress programs are attached.
    #[arg(long, value_enum, default_value_t)]
    pub hook: HookChoice,
    /// How programs are attached at TC.
    #[arg(long, value_enum, default_value_t = TcChoice::Auto, hide_default_value = true)]
    pub tc: TcChoice,
    /// Serve Redis clients (RESP) on this address.
    #[arg(long, value_name = "ADDR")]
    pub resp: Option<SocketAddr>,
    /// Let in Redis clients that know a password of this file, which has one a line; it is read whenever one is said.
    #[arg(long, value_name = "FILE", requires = "redis")]
    pub resp_passwords: Option<PathBuf>,
    /// Serve Redis clients that encrypt (TLS) on this address.
    #[arg(long, value_name = "ADDR", requires = "resp_cert")]
    pub resp_tls: Option<SocketAddr>,
    /// Its certificate, with those between it and its authority (PEM); a renewed one is taken over.
    #[arg(long, value_name = "FILE", requires = "resp_key")]
    pub resp_cert: Option<PathBuf>,
    /// The key of the certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "resp_tls")]
    pub resp_key: Option<PathBuf>,
    /// Serve Redis clients of this machine through a socket at this path.
    #[arg(long, value_name = "PATH")]
    pub resp_unix: Option<PathBuf>,
    /// Redis clients at a time; fewer if the process may not have two descriptors for each.
    #[arg(long, value_name = "N", default_value_t = CONNECTIONS_MAX as u32, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub resp_connections: u32,
    /// Memory, in MiB, for long requests of all Redis clients that have not arrived as a whole.
    #[arg(long, value_name = "MIB", default_value_t = (INPUT_BYTES_MAX >> 20) as u32, value_parser = value_parser!(u32).range(2..=65_536))]
    pub resp_buffers: u32,
    /// Longest argument, in bytes, that a Redis client may send: a value, a key, a script.
    #[arg(long, value_name = "BYTES", default_value_t = ARGUMENT_BYTES_MAX as u32, value_parser = value_parser!(u32).range(64..=ARGUMENT_BYTES_MAX as i64))]
    pub resp_argument_bytes: u32,
    /// Serve metrics on this address.
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<SocketAddr>,
    /// How its events are written: with warnings on stderr, the rest on stdout.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    pub log: LogFormat,
    /// Where the replica keeps what it must not forget: its view in every mode, its log with `disk` and `process`. Without it
    /// the replica cannot come back once it has ended.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Where the kernel's part of the log is kept with durability `process`, on a BPF file system. In a container, bind-mount
    /// the host's: the container's own is lost when it exits [default: /sys/fs/bpf/electrode].
    #[arg(long, value_name = "DIR")]
    pub kernel_logs: Option<PathBuf>,
    /// This is the replica's very first start: the data directory may be empty.
    #[arg(long)]
    pub bootstrap: bool,
    /// This replica takes the place of one whose data directory is lost: it may be empty, and the others have what was in it.
    /// The lost one must not run again.
    #[arg(long, conflicts_with = "bootstrap", requires = "data_dir")]
    pub replace: bool,
    /// Begin a new group although members are missing. If one of them belonged to this group before, all that it knows is lost.
    #[arg(long, requires = "bootstrap")]
    pub without_missing: bool,
    /// What an acknowledgement promises [default: as in the configuration].
    #[arg(long, value_enum)]
    pub durability: Option<Durability>,
    /// Run as this user, if started as root. Whoever it runs as, it has no capabilities once it has opened its
    /// endpoint; the data directory must be that user's.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Network namespace to enter after the RESP listener is open, which stays outside.
    #[arg(long, value_name = "PATH")]
    pub netns: Option<PathBuf>,
}
