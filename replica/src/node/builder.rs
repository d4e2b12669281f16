//! What a node is started with.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

use electrode::config::EndpointConfig;

use super::driver::{Notice, Operator};
use super::group::Group;
use super::handle::RawNode;
use super::opening::{OpenError, Opening};
use crate::machine::{Maker, StateMachine};

/// Configures and starts a [`Node`](crate::Node) or a [`RawNode`].
///
/// # Examples
///
/// ```no_run
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl electrode_replica::App for Counter {
/// #     type Command = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, n: u64, _: electrode_replica::At) -> u64 { self.0 += n; self.0 }
/// #     fn read(&self, _: ()) -> u64 { self.0 }
/// # }
/// use electrode_replica::{Group, Node};
///
/// let node = Node::<Counter>::builder(Group::load("cluster.toml")?, 0)
///     .data_dir("/var/lib/counter")
///     .bootstrap(std::env::args().any(|arg| arg == "--bootstrap"))
///     .notices(|notice| eprintln!("{notice:?}"))
///     .start()?;
/// println!("{}", node.choice());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Builder<N> {
    pub(super) opening: Opening,
    pub(super) machines: Maker<Box<dyn StateMachine>>,
    pub(super) group: Group,
    pub(super) id: u8,
    pub(super) requests_max: usize,
    pub(super) notices: Option<Box<Operator>>,
    kind: PhantomData<fn() -> N>,
}

impl<N: From<RawNode>> Builder<N> {
    pub(super) fn new(group: Group, id: u8, machines: Maker<Box<dyn StateMachine>>) -> Self {
        // All members together do not fill the leader's window: then nobody is turned away.
        let requests_max = (group.window_ops() / group.replicas.len().max(1) as u64).max(1) as usize;
        let opening = Opening::new(group.clone(), id);
        Self { opening, machines, group, id, requests_max, notices: None, kind: PhantomData }
    }

    /// Sets the directory for persistent state. Each member needs its own. A member without one cannot
    /// restart.
    #[must_use]
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { opening: self.opening.data_dir(dir), ..self }
    }

    /// Marks this member's very first start, which allows an empty data directory. At a later start, an empty
    /// directory means that the member lost its votes and acknowledged writes, so never derive this flag from
    /// a missing directory.
    #[must_use]
    pub fn bootstrap(self, first_start: bool) -> Self {
        Self { opening: self.opening.bootstrap(first_start), ..self }
    }

    /// Starts this member as the replacement for one whose data directory is lost. The lost member must never
    /// run again.
    #[must_use]
    pub fn replaces_lost(self, is_lost: bool) -> Self {
        Self { opening: self.opening.replaces_lost(is_lost), ..self }
    }

    /// Lets a new group start without waiting for all its members. Use this only if the missing members never
    /// belonged to the group; otherwise their data is lost.
    #[must_use]
    pub fn without_missing(self, without_missing: bool) -> Self {
        Self { opening: self.opening.without_missing(without_missing), ..self }
    }

    /// Overrides `state_bytes_max`, the state's memory limit. The default is a quarter of the available
    /// memory, divided among the members at one IP address.
    ///
    /// Once the state reaches any member's limit, writes that could grow it fail with
    /// [`Reason::Full`](crate::Reason::Full). The limit applies only if the state reports its size
    /// ([`App::state_bytes`](crate::App::state_bytes)).
    #[doc(alias = "quota")]
    #[must_use]
    pub fn state_bytes_max(self, bytes: u64) -> Self {
        Self { opening: self.opening.state_bytes_max(bytes), ..self }
    }

    /// Overrides `loss_window_ms`. With durability `process`, a power cut of all hosts loses at most the
    /// writes within this window. The default is 1 s. The value is clamped to between 10 ms and 10 minutes.
    #[must_use]
    pub fn loss_window(self, window: Duration) -> Self {
        Self { opening: self.opening.loss_window(window), ..self }
    }

    /// Enables the kernel read cache, from which the leader serves repeated queries of clients in other
    /// processes. The application must supply cache keys ([`App::ground`](crate::App::ground)). The cache
    /// takes 6 MiB of locked memory.
    #[doc(alias = "read_cache", alias = "kernel_reads")]
    #[must_use]
    pub fn answers_again(self, answers_again: bool) -> Self {
        Self { opening: self.opening.answers_again(answers_again), ..self }
    }

    /// Limits this node's requests in flight; further requests wait. By default, the group's capacity is
    /// divided among its members.
    #[doc(alias = "backpressure")]
    #[must_use]
    pub fn requests_max(self, requests_max: usize) -> Self {
        Self { requests_max, ..self }
    }

    /// Overrides `request_timeout_ms`, the timeout of each request.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.group.timeouts.request_timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// Adjusts the endpoint's configuration, such as its backend, hook or interface. The node sets the
    /// members, group and incarnation itself.
    #[must_use]
    pub fn endpoint(self, change: impl FnOnce(&mut EndpointConfig) + Send + 'static) -> Self {
        Self { opening: self.opening.endpoint(change), ..self }
    }

    /// Sets a callback for log messages; the node itself prints nothing. It runs on the node's thread, so it
    /// must not block or wait for the node.
    #[doc(alias = "events", alias = "logging")]
    #[must_use]
    pub fn notices(self, hear: impl FnMut(Notice<'_>) + Send + 'static) -> Self {
        Self { notices: Some(Box::new(hear)), ..self }
    }

    /// Starts the member in the calling thread's network namespace. Blocks while it reads the data directory.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the ID or configuration is invalid, or if the key file, data directory or
    /// address is unusable. An empty directory requires [`Self::bootstrap`] or [`Self::replaces_lost`].
    pub fn start(self) -> Result<N, OpenError> {
        RawNode::start(self).map(N::from)
    }
}

impl<N> fmt::Debug for Builder<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("opening", &self.opening).finish_non_exhaustive()
    }
}
