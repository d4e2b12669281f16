//! What a node is started with.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use electrode::config::EndpointConfig;

use super::driver::{Notice, Remedy};
use super::handle::{NodeOptions, RawNode};
use super::key_source::KeySource;
use super::opening::{OpenError, Opened};
use crate::client::session;
use crate::config::LOSS_WINDOW_MS;
use crate::config::group::Group;
use crate::storage::Empty;

/// Starts the node's thread. The closure hides the type of the state machine, so that calls to it need no dynamic dispatch.
type Launcher = dyn FnOnce(Opened, NodeOptions, session::Group) -> Result<RawNode, OpenError> + Send;
type ChangeEndpoint = dyn FnOnce(&mut EndpointConfig) + Send;

/// Starts a node of the kind `N`: a [`Node`](crate::Node) or a [`RawNode`].
pub struct Builder<N> {
    pub(super) group: Group,
    pub(super) id: u8,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) kernel_logs: PathBuf,
    pub(super) empty: Empty,
    pub(super) begins_with_all: bool,
    pub(super) state_bytes_max: Option<u64>,
    pub(super) loss_window: Option<Duration>,
    pub(super) one_machine: bool,
    pub(super) answers_again: bool,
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
            kernel_logs: electrode::kept::DIR.into(),
            empty: Empty::Wrong,
            begins_with_all: true,
            state_bytes_max: None,
            loss_window: None,
            one_machine: false,
            answers_again: false,
            keys: None,
            endpoint: None,
            node: NodeOptions::default(),
            launcher,
            kind: PhantomData,
        }
    }

    /// Keeps what must outlive the process in this directory, one for each member. Without one a member that ends is a member
    /// lost: it cannot come back.
    #[must_use]
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(dir.into()), ..self }
    }

    /// Whether this member starts for the very first time. Only then may its directory be empty: at any other time that means
    /// that it lost what it promised to the others.
    #[must_use]
    pub fn bootstrap(self, first_start: bool) -> Self {
        Self { empty: if first_start { Empty::New } else { self.empty }, ..self }
    }

    /// Whether this member takes the place of one whose directory is lost. The lost one must not run again.
    #[must_use]
    pub fn replaces_lost(self, is_lost: bool) -> Self {
        Self { empty: if is_lost { Empty::Lost } else { self.empty }, ..self }
    }

    /// Whether a new group may begin although members are missing: by default it waits for all. Say so only of members that
    /// never belonged to this group; if one did, all that it knows is lost.
    #[must_use]
    pub fn without_missing(self, without_missing: bool) -> Self {
        Self { begins_with_all: !without_missing, ..self }
    }

    /// How much memory the state may take, instead of `state_bytes_max` of the configuration; by default a quarter of what
    /// there is, shared by the members at one address. Once the state takes what any member can hold, writes that could make it
    /// larger fail with [`Reason::Full`](crate::Reason::Full). Only a state whose size is known is bounded
    /// ([`App::state_bytes`](crate::App::state_bytes)).
    #[must_use]
    pub fn state_bytes_max(self, bytes: u64) -> Self {
        Self { state_bytes_max: Some(bytes), ..self }
    }

    /// Overrides `loss_window_ms`: with durability `process`, a power loss of all hosts loses at most the writes of this long a time.
    /// The default is 1 s. The value is clamped to between 10 ms and 10 minutes.
    #[must_use]
    pub fn loss_window(self, window: Duration) -> Self {
        let [min, max] = [*LOSS_WINDOW_MS.start(), *LOSS_WINDOW_MS.end()].map(Duration::from_millis);
        Self { loss_window: Some(window.clamp(min, max)), ..self }
    }

    /// Whether the service says what its answers rest on ([`App::ground`](crate::App::ground)): then a leader's kernel answers clients
    /// of other processes who ask for something again. That takes 6 MiB of locked memory.
    #[must_use]
    pub fn answers_again(self, answers_again: bool) -> Self {
        Self { answers_again, ..self }
    }

    /// Requests of this node that are under way at a time; the next one waits. By default the members of the group share
    /// what it takes at once.
    #[must_use]
    pub fn requests_max(self, requests_max: usize) -> Self {
        Self { node: NodeOptions { requests_max: Some(requests_max), ..self.node }, ..self }
    }

    /// How long a request may take, instead of `request_timeout_ms` of the configuration.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        let timeout = Some(timeout.min(Duration::from_millis(u64::MAX)));
        Self { node: NodeOptions { timeout, ..self.node }, ..self }
    }

    /// Changes how the endpoint is opened: backend, hook, interface. Members, group and incarnation are the node's to set.
    #[must_use]
    pub fn endpoint(self, change: impl FnOnce(&mut EndpointConfig) + Send + 'static) -> Self {
        Self { endpoint: Some(Box::new(change)), ..self }
    }

    /// Has `hear` called with what an operator should know, from the node's thread. The node itself prints nothing.
    #[must_use]
    pub fn notices(self, hear: impl FnMut(Notice<'_>) + Send + 'static) -> Self {
        Self { node: NodeOptions { notices: Some(Box::new(hear)), ..self.node }, ..self }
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

    /// Calls `hook` on the node's thread after each reload, even a failed one, with the settings in effect.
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
    /// Opens the member, in the network namespace of this thread, and starts its thread. Blocks while it reads its directory.
    pub fn start(mut self) -> Result<N, OpenError> {
        let launch = self.launcher.take().expect("only an `Opening` has none");
        let (options, id) = (std::mem::take(&mut self.node), usize::from(self.id));
        let clients =
            session::Group::new(&self.group).beside(id).reading_at(self.group.follower_reads.then_some(id));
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
