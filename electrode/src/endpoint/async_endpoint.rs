//! An endpoint for tokio tasks.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::coop::consume_budget;

use super::{Endpoint, WakePolicy};
use crate::error::{Error, Result};
use crate::sys::Poller;

/// An [`Endpoint`] for tokio (feature `tokio`). It has the same methods, but [`wait`](AsyncEndpoint::wait)
/// suspends the task instead of blocking the thread.
///
/// # Examples
///
/// `examples/quorum.rs` has a leader that serves clients. This is a complete follower:
///
/// ```no_run
/// use std::time::Duration;
///
/// use electrode::config::EndpointConfig;
/// use electrode::types::{OpNumber, ReplicaId, View};
/// use electrode::{AsyncEndpoint, Endpoint, Event, WakePolicy};
/// use tokio::time::timeout;
///
/// async fn follow(config: EndpointConfig) -> electrode::Result<()> {
///     let mut endpoint = AsyncEndpoint::new(Endpoint::open(config)?)?;
///     endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0))?;
///     loop {
///         // Wake periodically, even without events, to detect a failed leader.
///         if let Ok(woken) = timeout(Duration::from_millis(100), endpoint.wait(WakePolicy::Eager)).await {
///             woken?;
///         }
///         endpoint.elec_poll_message(64, &mut |event| {
///             if let Event::Logged { first, payload, .. } = event {
///                 println!("op {first}: {payload:?}");
///             }
///         })?;
///         let silent_ns = endpoint.now_ns().saturating_sub(endpoint.last_leader_ns());
///         if silent_ns > 1_000_000_000 {
///             println!("the leader is unreachable");
///         }
///     }
/// }
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let members = [7000, 7001, 7002].map(|port| ([127, 0, 0, 1], port).into());
///     let config = EndpointConfig::new(members.to_vec(), ReplicaId(1));
///     Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(follow(config))?)
/// }
/// ```
pub struct AsyncEndpoint {
    readiness: Readiness,
    endpoint: Endpoint,
}

impl AsyncEndpoint {
    /// Registers an open endpoint with the current tokio runtime.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if its descriptor cannot be duplicated or registered.
    ///
    /// # Panics
    ///
    /// Panics outside a runtime, or in one without `enable_io`.
    pub fn new(endpoint: Endpoint) -> Result<Self> {
        Ok(Self { readiness: Readiness::register(&endpoint)?, endpoint })
    }

    /// Flushes queued sends and waits until there is something to poll.
    ///
    /// Returns immediately while events are pending, so poll after each wait. It ignores
    /// [`EndpointConfig::busy_poll`](crate::config::EndpointConfig::busy_poll), because the thread may have
    /// other tasks.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if sending or waiting fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future, as `select!` and `timeout` do, loses no event, and
    /// cancels the wake-up requests to the kernel programs.
    pub async fn wait(&mut self, policy: WakePolicy) -> Result<()> {
        self.endpoint.flush()?;
        // Under load, events are always pending, which must not starve other tasks.
        consume_budget().await;
        self.readiness.wait(&mut self.endpoint, policy).await
    }

    /// Returns the underlying blocking endpoint.
    pub fn into_inner(self) -> Endpoint {
        self.endpoint
    }
}

impl Deref for AsyncEndpoint {
    type Target = Endpoint;

    fn deref(&self) -> &Endpoint {
        &self.endpoint
    }
}

impl DerefMut for AsyncEndpoint {
    fn deref_mut(&mut self) -> &mut Endpoint {
        &mut self.endpoint
    }
}

/// An endpoint's registration with tokio. It duplicates the poller, which is closed if the endpoint is replaced.
pub(crate) struct Readiness(AsyncFd<Poller>);

impl Readiness {
    pub(crate) fn register(endpoint: &Endpoint) -> Result<Self> {
        let fd = endpoint.poller().try_clone().map_err(Error::io("dup"))?;
        // SAFETY: a poller's descriptor stays open and unchanged for its lifetime, and this poller is private.
        let registered = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) };
        registered.map(Self).map_err(|e| Error::io("registering with tokio")(e.into()))
    }

    /// Waits until the endpoint has something to poll. It is cancel safe.
    pub(crate) async fn wait(&self, endpoint: &mut Endpoint, policy: WakePolicy) -> Result<()> {
        if !endpoint.arm(policy) {
            return Ok(());
        }
        let armed = Armed(endpoint);
        loop {
            let mut ready = self.0.readable().await.map_err(Error::io("waiting with tokio"))?;
            let sources = self.0.get_ref().wait(Duration::ZERO).map_err(Error::io("waiting for events"))?;
            // Tokio is edge-triggered and caches readiness, so clear it exactly when nothing is pending.
            if sources.any() {
                armed.0.empty_queues = armed.0.socket.empty_queues(&sources);
                return Ok(());
            }
            ready.clear_ready();
        }
    }
}

/// Cancels the endpoint's wake-up requests on drop.
struct Armed<'a>(&'a mut Endpoint);

impl Drop for Armed<'_> {
    fn drop(&mut self) {
        self.0.wake_up();
    }
}
