//! What a node is started with.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

use electrode::config::EndpointConfig;

use super::driver::{Notice, Operator};
use super::handle::RawNode;
use super::opening::{OpenError, Opening};
use crate::config::group::Group;
use crate::machine::{Maker, StateMachine};

/// Starts a node of the kind `N`: a [`Node`](crate::Node) or a [`RawNode`].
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

    /// Keeps what must outlive the process in this directory, one for each member. Without one a member that ends is a member
    /// lost: it cannot come back.
    #[must_use]
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { opening: self.opening.data_dir(dir), ..self }
    }

    /// Whether this member starts for the very first time. Only then may its directory be empty: at any other time that means
    /// that it lost what it promised to the others.
    #[must_use]
    pub fn bootstrap(self, first_start: bool) -> Self {
        Self { opening: self.opening.bootstrap(first_start), ..self }
    }

    /// Whether this member takes the place of one whose directory is lost. The lost one must not run again.
    #[must_use]
    pub fn replaces_lost(self, is_lost: bool) -> Self {
        Self { opening: self.opening.replaces_lost(is_lost), ..self }
    }

    /// Whether a new group may begin although members are missing: by default it waits for all. Say so only of members that
    /// never belonged to this group; if one did, all that it knows is lost.
    #[must_use]
    pub fn without_missing(self, without_missing: bool) -> Self {
        Self { opening: self.opening.without_missing(without_missing), ..self }
    }

    /// How much memory the state may take, instead of `state_bytes_max` of the configuration; by default a quarter of what
    /// there is, shared by the members at one address. Once the state takes what any member can hold, writes that could make it
    /// larger fail with [`Reason::Full`](crate::Reason::Full). Only a state whose size is known is bounded
    /// ([`App::state_bytes`](crate::App::state_bytes)).
    #[must_use]
    pub fn state_bytes_max(self, bytes: u64) -> Self {
        Self { opening: self.opening.state_bytes_max(bytes), ..self }
    }

    /// Overrides `loss_window_ms`: with durability `process`, a power loss of all hosts loses at most the writes of this long a time.
    /// The default is 1 s. The value is clamped to between 10 ms and 10 minutes.
    #[must_use]
    pub fn loss_window(self, window: Duration) -> Self {
        Self { opening: self.opening.loss_window(window), ..self }
    }

    /// Whether the service says what its answers rest on ([`App::ground`](crate::App::ground)): then a leader's kernel answers clients
    /// of other processes who ask for something again. That takes 6 MiB of locked memory.
    #[must_use]
    pub fn answers_again(self, answers_again: bool) -> Self {
        Self { opening: self.opening.answers_again(answers_again), ..self }
    }

    /// Requests of this node that are under way at a time; the next one waits. By default the members of the group share
    /// what it takes at once.
    #[must_use]
    pub fn requests_max(self, requests_max: usize) -> Self {
        Self { requests_max, ..self }
    }

    /// How long a request may take, instead of `request_timeout_ms` of the configuration.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.group.timeouts.request_timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// Changes how the endpoint is opened: backend, hook, interface. Members, group and incarnation are the node's to set.
    #[must_use]
    pub fn endpoint(self, change: impl FnOnce(&mut EndpointConfig) + Send + 'static) -> Self {
        Self { opening: self.opening.endpoint(change), ..self }
    }

    /// Has `hear` called with what an operator should know, from the node's thread. The node itself prints nothing.
    #[must_use]
    pub fn notices(self, hear: impl FnMut(Notice<'_>) + Send + 'static) -> Self {
        Self { notices: Some(Box::new(hear)), ..self }
    }

    /// Opens the member, in the network namespace of this thread, and starts its thread. Blocks while it reads its directory.
    pub fn start(self) -> Result<N, OpenError> {
        RawNode::start(self).map(N::from)
    }
}

impl<N> fmt::Debug for Builder<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("opening", &self.opening).finish_non_exhaustive()
    }
}
