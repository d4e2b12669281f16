//! Runs closures on a node's local state, either immediately or after each change until a condition holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use super::Admin;
use crate::client::queue::Queue;
use crate::client::{Call, Reason};
use crate::machine::catch_app_panic;
use crate::machine::read_time::with_read_time;
use crate::node::driver::LocalState;
use crate::node::runtime::Command;

impl Admin {
    fn poll_state<T: Send + 'static>(
        &self,
        mut poll: impl FnMut(LocalState<'_>) -> Result<Option<T>, Reason> + Send + 'static,
    ) -> Call<T, Reason> {
        let command = |reply: tokio::sync::oneshot::Sender<_>| {
            let mut reply = Some(reply);
            Command::Task(Box::new(move |state| {
                if let Some(waiting) = reply.take().filter(|reply| !reply.is_closed()) {
                    match catch_app_panic(|| poll(state)).unwrap_or(Err(Reason::Refused)).transpose() {
                        Some(result) => _ = waiting.send(result),
                        None => reply = Some(waiting),
                    }
                }
                if reply.is_some() { Poll::Pending } else { Poll::Ready(()) }
            }))
        };
        self.call(command, Queue::stop_reason)
    }

    pub(crate) fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let admin = self.clone();
        let call = self.read_state(move |state| {
            let mut response = Vec::new();
            let read = || state.machine.run_query(&query, None, &mut response);
            let (Err(error), _) = with_read_time(state.time_ms, read) else {
                return Ok(response);
            };
            admin.send(Command::ReadFailed(error.to_string()));
            Err(Reason::ReadFailed(error.to_string()))
        });
        self.timers.clone().with_timeout(call, || false)
    }

    /// Runs `read` on the local state. The timeout applies only until the closure starts.
    pub(crate) fn inspect<S: 'static, T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Call<T, Reason> {
        let has_started = Arc::new(AtomicBool::new(false));
        let started_flag = Arc::clone(&has_started);
        let call = self.read_state(move |state| {
            started_flag.store(true, Ordering::Relaxed);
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

    pub(crate) fn wait_until<S: 'static, T: Send + 'static>(
        &self,
        mut check: impl FnMut(&S) -> Option<T> + Send + 'static,
    ) -> Call<T, Reason> {
        self.poll_state(move |state| Ok(state.is_loaded.then_some(state.downcast()?).and_then(&mut check)))
    }

    pub(crate) fn wait_applied(&self, op: u64) -> Call<u64, Reason> {
        self.poll_state(move |state| Ok((state.is_loaded && state.applied >= op).then_some(state.applied)))
    }
}
