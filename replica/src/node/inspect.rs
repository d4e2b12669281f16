//! Closures that read a node's local state, at once or when it has changed.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use super::thread::Command;
use super::{Admin, Node, RawNode};
use crate::app::api::Api;
use crate::client::queue::Queue;
use crate::client::{Call, Reason};
use crate::machine::StateMachine;

/// Polled again after each slice of applied ops, until it is ready.
pub(crate) type Task = Box<dyn FnMut(LocalState<'_>) -> Poll<()> + Send>;

#[derive(Copy, Clone)]
pub(crate) struct LocalState<'a> {
    pub machine: &'a dyn StateMachine,
    any: &'a dyn Any,
    pub applied: u64,
    is_loaded: bool,
}

impl<'a> LocalState<'a> {
    pub fn new(machine: &'a impl StateMachine, applied: u64, is_loaded: bool) -> Self {
        Self { machine, any: machine, applied, is_loaded }
    }

    fn downcast<S: 'static>(self) -> Result<&'a S, Reason> {
        self.any.downcast_ref().or_else(|| self.machine.app_state()?.downcast_ref()).ok_or(Reason::Refused)
    }
}

impl Admin {
    fn poll_state<T: Send + 'static>(
        &self,
        mut poll: impl FnMut(LocalState<'_>) -> Result<Option<T>, Reason> + Send + 'static,
    ) -> Call<T, Reason> {
        let command = |reply: tokio::sync::oneshot::Sender<_>| {
            let mut reply = Some(reply);
            Command::Task(Box::new(move |state| {
                if let Some(waiting) = reply.take().filter(|reply| !reply.is_closed()) {
                    match catch_unwind(AssertUnwindSafe(|| poll(state)))
                        .unwrap_or(Err(Reason::Refused))
                        .transpose()
                    {
                        Some(result) => _ = waiting.send(result),
                        None => reply = Some(waiting),
                    }
                }
                if reply.is_some() { Poll::Pending } else { Poll::Ready(()) }
            }))
        };
        self.call(command, Queue::stop_reason)
    }

    pub(super) fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let admin = self.clone();
        let call = self.read_state(move |state| {
            let mut response = Vec::new();
            let Err(error) = state.machine.run_query(&query, None, &mut response) else {
                return Ok(response);
            };
            admin.send(Command::ReadFailed(error.to_string()));
            Err(Reason::ReadFailed(error.to_string()))
        });
        self.timers.clone().with_timeout(call, || false)
    }

    /// Only the wait for the closure's turn has a timeout.
    fn inspect<S: 'static, T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Call<T, Reason> {
        let has_started = Arc::new(AtomicBool::new(false));
        let starts = Arc::clone(&has_started);
        let call = self.read_state(move |state| {
            starts.store(true, Ordering::Relaxed);
            state.downcast().map(read)
        });
        self.timers.clone().with_timeout(call, move || has_started.load(Ordering::Relaxed))
    }

    fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(LocalState<'_>) -> Result<T, Reason> + Send + 'static,
    ) -> Call<T, Reason> {
        let mut read = Some(read);
        self.poll_state(move |state| {
            read.take().filter(|_| state.is_loaded).ok_or(Reason::NotLoaded)?(state).map(Some)
        })
    }

    fn wait_until<S: 'static, T: Send + 'static>(
        &self,
        mut check: impl FnMut(&S) -> Option<T> + Send + 'static,
    ) -> Call<T, Reason> {
        self.poll_state(move |state| {
            Ok(Some(state.downcast()?).filter(|_| state.is_loaded).and_then(&mut check))
        })
    }

    fn wait_applied(&self, op: u64) -> Call<u64, Reason> {
        self.poll_state(move |state| Ok((state.is_loaded && state.applied >= op).then_some(state.applied)))
    }
}

/// Local reads without encoding. The closures run between commands, on the thread that applies them, so they must not wait for this node.
impl<A: Api> Node<A> {
    /// Calls `read` with this member's state, which may be stale.
    ///
    /// # Errors
    ///
    /// As for [`Self::read_local`]. The reason is [`Reason::Refused`] if `read` panics.
    pub fn inspect<T: Send + 'static>(&self, read: impl FnOnce(&A) -> T + Send + 'static) -> Call<T, Reason> {
        self.admin().inspect(read)
    }

    /// Calls `check` with this member's state, now and after changes, until it returns a value.
    ///
    /// `check` may skip states, because it runs once for all commands that are applied together. After a restart, it first runs when
    /// the state is loaded. There is no timeout: drop the call to stop waiting.
    ///
    /// # Errors
    ///
    /// [`Reason::Stopped`] if the node stops, and [`Reason::Refused`] if `check` panics.
    ///
    /// # Examples
    ///
    /// ```
    /// # use electrode_replica::{App, Node, Reason};
    /// # async fn example<Queue: App + AsRef<[String]>>(node: Node<Queue>) -> Result<(), Reason> {
    /// let job = node.wait_until(|queue| queue.as_ref().first().cloned()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "long poll", alias = "subscribe")]
    pub fn wait_until<T: Send + 'static>(
        &self,
        check: impl FnMut(&A) -> Option<T> + Send + 'static,
    ) -> Call<T, Reason> {
        self.admin().wait_until(check)
    }

    /// Waits until this member has applied `op`, and returns its last applied op. Later local reads include `op`.
    /// There is no timeout: drop the call to stop waiting.
    ///
    /// # Errors
    ///
    /// [`Reason::Stopped`] if the node stops.
    #[doc(alias = "read your writes")]
    pub fn wait_applied(&self, op: u64) -> Call<u64, Reason> {
        self.admin().wait_applied(op)
    }
}

/// Local reads without encoding. They fail with [`Reason::Refused`] unless `M` is the type of the node's state machine.
impl RawNode {
    /// See [`Node::inspect`].
    pub fn inspect<M: 'static, T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Call<T, Reason> {
        self.admin().inspect(read)
    }

    /// See [`Node::wait_until`].
    pub fn wait_until<M: 'static, T: Send + 'static>(
        &self,
        check: impl FnMut(&M) -> Option<T> + Send + 'static,
    ) -> Call<T, Reason> {
        self.admin().wait_until(check)
    }

    /// See [`Node::wait_applied`].
    pub fn wait_applied(&self, op: u64) -> Call<u64, Reason> {
        self.admin().wait_applied(op)
    }
}
