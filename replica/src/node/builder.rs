//! [`Builder`], which configures and starts a node.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use electrode::config::EndpointConfig;

use super::StartMode;
use super::driver::{Notice, Remedy};
use super::handle::{NodeOptions, RawNode};
use super::key_source::KeySource;
use super::opening::{OpenError, Opened};
use crate::client::session;
use crate::config::LOSS_WINDOW_MS;
use crate::config::group::Group;
use crate::storage::IfEmpty;

/// Starts the node's thread. The closure hides the type of the state machine, so that calls to it need no dynamic dispatch.
type Launcher = dyn FnOnce(Opened, NodeOptions, session::Group) -> Result<RawNode, OpenError> + Send;
type ChangeEndpoint = dyn FnOnce(&mut EndpointConfig) + Send;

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
    pub(super) group: Group,
    pub(super) id: u8,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) kernel_logs: PathBuf,
    pub(super) if_empty: IfEmpty,
    pub(super) backup: Option<PathBuf>,
    pub(super) waits_for_all: bool,
    pub(super) state_bytes_max: Option<u64>,
    pub(super) loss_window: Option<Duration>,
    pub(super) is_on_disk: bool,
    pub(super) one_machine: bool,
    pub(super) read_cache: bool,
    pub(super) keys: Option<KeySource>,
    pub(super) endpoint: Option<Box<ChangeEndpoint>>,
    pub(super) node: NodeOptions,
    pub(super) launcher: Option<Box<Launcher>>,
    pub(super) kind: PhantomData<fn() -> N>,
}

impl<N> Builder<N> {
    pub(super) fn with_launcher(group: Group, id: u8, launcher: Option<Box<Launcher>>) -> Self {
        Self {
            group,
            id,
            data_dir: None,
            kernel_logs: electrode::pinned_log::DIR.into(),
            if_empty: IfEmpty::Wrong,
            backup: None,
            waits_for_all: true,
            state_bytes_max: None,
            loss_window: None,
            is_on_disk: false,
            one_machine: false,
            read_cache: false,
            keys: None,
            endpoint: None,
            node: NodeOptions::default(),
            launcher,
            kind: PhantomData,
        }
    }

    /// Sets the directory for persistent state. Each member needs its own. A member without one cannot
    /// restart.
    #[must_use]
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(dir.into()), ..self }
    }

    /// Marks this member's very first start, which allows an empty data directory. At a later start, an empty
    /// directory means that the member lost its votes and acknowledged writes, so never derive this flag from
    /// a missing directory.
    #[must_use]
    pub fn bootstrap(self, first_start: bool) -> Self {
        Self { if_empty: if first_start { IfEmpty::New } else { self.if_empty }, ..self }
    }

    /// Starts this member as the replacement for one whose data directory is lost. The lost member must never
    /// run again.
    #[must_use]
    pub fn replaces_lost(self, is_lost: bool) -> Self {
        Self { if_empty: if is_lost { IfEmpty::Lost } else { self.if_empty }, ..self }
    }

    /// Applies the decision of [`Startup::wait`](crate::Startup::wait).
    #[must_use]
    pub fn start_mode(self, mode: StartMode) -> Self {
        self.bootstrap(mode == StartMode::Bootstrap).replaces_lost(mode == StartMode::Replace)
    }

    /// Bootstraps this member of a new group from a [backup](crate::BackupSource). Give every initial voter a copy of the same file,
    /// and omit this call at later starts. Learners and replacements fetch the state from the group.
    ///
    /// The group may differ from the old one in its size, addresses and durability. Give it a new group number, so that it ignores
    /// the old group's members and clients. Op numbers, cluster time and client sessions continue from the backup.
    ///
    /// # Errors
    ///
    /// [`Self::start`] returns [`OpenError::Restore`] if the backup is unusable or the data directory holds a member's data. The
    /// other voters reject one that has a different backup or none, and wait until it is corrected.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use electrode_replica::{App, Group, Node, OpenError};
    ///
    /// fn first_start<A: App>(group: Group, id: u8) -> Result<Node<A>, OpenError> {
    ///     Node::builder(group, id).data_dir("/var/lib/orders").restore("orders.backup").start()
    /// }
    /// ```
    #[must_use]
    pub fn restore(self, backup: impl Into<PathBuf>) -> Self {
        Self { backup: Some(backup.into()), ..self }
    }

    /// Lets a new group start without waiting for all its members. Use this only if the missing members never
    /// belonged to the group; otherwise their data is lost.
    #[must_use]
    pub fn without_missing(self, without_missing: bool) -> Self {
        Self { waits_for_all: !without_missing, ..self }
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
        Self { state_bytes_max: Some(bytes), ..self }
    }

    /// Overrides `loss_window_ms`. With durability `process`, a power cut of all hosts loses at most the
    /// writes within this window. The default is 1 s. The value is clamped to between 10 ms and 10 minutes.
    #[must_use]
    pub fn loss_window(self, window: Duration) -> Self {
        let [min, max] = [*LOSS_WINDOW_MS.start(), *LOSS_WINDOW_MS.end()].map(Duration::from_millis);
        Self { loss_window: Some(window.clamp(min, max)), ..self }
    }

    /// Enables the kernel read cache, from which the leader serves repeated queries of clients in other
    /// processes. The application must supply cache keys ([`App::cache_key`](crate::App::cache_key)). The cache
    /// takes 6 MiB of locked memory.
    #[doc(alias = "kernel_reads")]
    #[must_use]
    pub fn read_cache(self, read_cache: bool) -> Self {
        Self { read_cache, ..self }
    }

    /// Limits this node's requests in flight; further requests wait. By default, the group's capacity is
    /// divided among its members.
    #[doc(alias = "backpressure")]
    #[must_use]
    pub fn requests_max(self, requests_max: usize) -> Self {
        Self { node: NodeOptions { requests_max: Some(requests_max), ..self.node }, ..self }
    }

    /// Overrides `request_timeout_ms`, the timeout of each request.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        let timeout = Some(timeout.min(Duration::from_millis(u64::MAX)));
        Self { node: NodeOptions { timeout, ..self.node }, ..self }
    }

    /// Adjusts the endpoint's configuration, such as its backend, hook or interface. The node sets the
    /// members, group and incarnation itself.
    #[must_use]
    pub fn endpoint(self, change: impl FnOnce(&mut EndpointConfig) + Send + 'static) -> Self {
        Self { endpoint: Some(Box::new(change)), ..self }
    }

    /// Sets a callback for log messages; the node itself prints nothing. It runs on a thread of its own, so it
    /// may block, use the node or panic. Beyond 1,024 waiting messages, the node drops and counts them.
    #[doc(alias = "events", alias = "logging")]
    #[must_use]
    pub fn notices(self, callback: impl FnMut(Notice<'_>) + Send + 'static) -> Self {
        Self { node: NodeOptions { notices: Some(Box::new(callback)), ..self.node }, ..self }
    }

    /// Appends a hint, such as a command of your program, to each warning that recommends a [`Remedy`].
    #[must_use]
    pub fn hints(self, hints: fn(Remedy) -> Option<&'static str>) -> Self {
        Self { node: NodeOptions { hints: Some(hints), ..self.node }, ..self }
    }

    /// Names the cluster.toml that the group was loaded from, for [`Admin::reload`](crate::Admin::reload).
    #[must_use]
    pub fn config_file(self, path: impl Into<PathBuf>) -> Self {
        Self { node: NodeOptions { config_file: Some(path.into()), ..self.node }, ..self }
    }

    /// Calls `hook` on a thread of its own after each reload, even a failed one, with the settings in effect.
    /// It may return a warning for the report, for example about a file of the application.
    #[must_use]
    pub fn on_reload(self, hook: impl FnMut(&Group) -> Option<String> + Send + 'static) -> Self {
        Self { node: NodeOptions { on_reload: Some(Box::new(hook)), ..self.node }, ..self }
    }

    /// Whether to [drop the capabilities](electrode::privileges::drop_all) of the whole process before the node handles a packet.
    #[must_use]
    pub fn drop_privileges(self, drop_privileges: bool) -> Self {
        Self { node: NodeOptions { drop_privileges, ..self.node }, ..self }
    }

    /// Sets the directory of the pinned log for durability `process`. It must be on a BPF file system that outlives the process.
    #[must_use]
    pub fn kernel_logs(self, dir: impl Into<PathBuf>) -> Self {
        Self { kernel_logs: dir.into(), ..self }
    }

    /// Whether all members share this machine's memory although their addresses differ. This lowers the default `state_bytes_max`.
    #[must_use]
    pub fn one_machine(self, one_machine: bool) -> Self {
        Self { one_machine, ..self }
    }
}

impl<N: From<RawNode>> Builder<N> {
    /// Starts the member in the calling thread's network namespace. Blocks while it reads the data directory.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the ID or configuration is invalid, or if the key file, data directory or
    /// address is unusable. An empty directory requires [`Self::bootstrap`], [`Self::restore`] or [`Self::replaces_lost`].
    pub fn start(mut self) -> Result<N, OpenError> {
        let launch = self.launcher.take().expect("a node's builder has a launcher");
        let (options, id) = (std::mem::take(&mut self.node), usize::from(self.id));
        let clients = session::Group::new(&self.group).reading_at(self.group.follower_reads.then_some(id));
        // Clients get the key even if this member requires none, because others may require it already.
        let source = |file| KeySource::new(file, Arc::default()).with_clients(clients.clone());
        self.keys = self.group.key_file.clone().map(source);
        launch(self.open_replica()?, options, clients).map(N::from)
    }
}

impl<N> fmt::Debug for Builder<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("id", &self.id)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}
