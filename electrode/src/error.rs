//! The crate's error type.

use std::io;
use std::net::{IpAddr, SocketAddr};

/// An error returned by this crate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration or an argument is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The endpoint's own address could not be bound.
    #[error("cannot bind UDP {addr}: {source}; {}", bind_hint(source))]
    Bind {
        /// The endpoint's address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// No interface carries the endpoint's address, or the named one does not exist.
    #[error("no interface for {addr}{}: {reason}; set `interface` to a name from `ip -brief address`", name.as_deref().map(|n| format!(" named {n}")).unwrap_or_default())]
    Interface {
        /// The endpoint's address.
        addr: IpAddr,
        /// The configured interface, if any.
        name: Option<String>,
        /// What is wrong with it.
        reason: String,
    },
    /// The kernel fast path was requested but is not available.
    #[error("the kernel fast path is not available: {reason}; {hint}")]
    Unavailable {
        /// What is missing.
        reason: String,
        /// A suggested remedy.
        hint: String,
    },
    /// Loading or attaching a kernel program failed.
    #[error("cannot {what}: {reason}; {hint}")]
    Kernel {
        /// The step that failed.
        what: String,
        /// The error from the kernel or libbpf.
        reason: String,
        /// A suggested remedy.
        hint: String,
    },
    /// The message does not fit; nothing was sent.
    #[error(
        "message of {bytes} bytes exceeds {max}: split it, or raise `payload_bytes_max` (an MTU of 1500 \
         allows 1392 over IPv4 and 1372 over IPv6; an MTU of 9000 allows 7500 more)"
    )]
    TooLarge {
        /// Size of the payload.
        bytes: usize,
        /// The largest allowed size.
        max: usize,
    },
    /// The operation is not allowed in the endpoint's current state: leading, following or frozen.
    #[error("{what} needs the endpoint to {needs}; it is {is}")]
    Role {
        /// The operation.
        what: &'static str,
        /// The required state.
        needs: &'static str,
        /// The current state.
        is: &'static str,
    },
    /// The broadcast ([`Round`](crate::Round)) is invalid, or cannot start yet. [`Error::is_window_full`] tells which.
    #[error("round {first}..={last}: {reason}")]
    Round {
        /// First op.
        first: u64,
        /// Last op.
        last: u64,
        /// Why the round was rejected.
        reason: &'static str,
    },
    /// The caller did not confirm a request to persist entries ([`Event::Keep`](crate::Event::Keep)). Those
    /// entries are not acknowledged, and the gate is frozen.
    #[error("logged entries were not persisted and are not acknowledged: stop this replica")]
    NotKept,
    /// The directory of a [`Transport`](crate::transport::Transport) cannot be used.
    #[error("directory {}: {source}", path.display())]
    Directory {
        /// The directory.
        path: std::path::PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A peer knows a later incarnation of this member.
    #[error(
        "a peer knows incarnation {known} of this member, but this process is incarnation {incarnation}: \
         another process has the same ID, or the directory was lost and the clock is behind"
    )]
    Superseded {
        /// This process's incarnation.
        incarnation: u32,
        /// The incarnation that the peer knows.
        known: u32,
    },
    /// The kernel acknowledged a batch that this endpoint cannot decrypt. The member must stop, and recover its log from the others.
    #[error("op {op} in the kernel log has a valid tag, but none of the keys decrypts it")]
    Undecryptable {
        /// The first op of the batch.
        op: u64,
    },
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

fn bind_hint(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 (net.ipv4.ip_unprivileged_port_start) need CAP_NET_BIND_SERVICE, which a \
             replica drops before it binds, even as root: choose another port"
        }
        io::ErrorKind::AddrInUse => "is another replica running there?",
        io::ErrorKind::AddrNotAvailable if cfg!(target_os = "macos") => {
            "the address is not on this host; on macOS, local members share 127.0.0.1 and differ by port"
        }
        io::ErrorKind::AddrNotAvailable => {
            "the address is not on this host, or it is a duplicate IPv6 address (`ip address` shows \
             dadfailed)"
        }
        _ => "check that the address is on this host and that no other replica uses it",
    }
}

/// The reason of the [`Error::Round`] that signals backpressure.
pub(crate) const WINDOW_FULL: &str =
    "the quorum window is full: wait for rounds to complete, or raise `quorum_window`";

impl Error {
    /// Returns whether a broadcast was refused only because the
    /// [quorum window](crate::config::EndpointConfig::quorum_window) is full. Repeat the call after an
    /// [`Event::Quorum`](crate::Event::Quorum). Any other [`Error::Round`] is a programming error.
    #[doc(alias = "backpressure")]
    pub fn is_window_full(&self) -> bool {
        matches!(self, Self::Round { reason: WINDOW_FULL, .. })
    }

    /// Returns a closure that wraps a system call's error, for `map_err`.
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;
