//! A member in this process, and the handle to it.

use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use electrode::Choice;
use tokio::sync::watch;

use super::builder::Builder;
use super::driver::{Driver, DriverError};
use super::group::Group;
use super::key_file::reload::KeySource;
use super::opening::OpenError;
use super::reception::Reception;
use crate::app::{App, Typed};
use crate::client::calls::Calls;
use crate::client::desk::{Desk, wait_for};
use crate::client::session::Group as Members;
use crate::client::{Call, Reason, Ticket, WriteError, verbs};
use crate::machine::{Maker, StateMachine, Verb, message_of};

pub use crate::core::status::RoleName as Role;

/// A node's status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The member's index.
    pub id: u8,
    /// The member's current role.
    pub role: Role,
    /// The view number, which increases with each new leader.
    #[doc(alias = "term")]
    pub view: u64,
    /// The leader's index, if known.
    pub leader: Option<u8>,
    /// Whether the group appears able to make progress: a leader is in contact with a quorum, or a follower
    /// with its leader.
    pub quorum: bool,
    /// The op number of the last applied command.
    pub applied: u64,
    /// The error that stopped the node, if any.
    pub stopped: Option<Arc<Stopped>>,
}

/// The error that stopped a node.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// The replica hit a fatal error.
    #[error(transparent)]
    Failed(#[from] DriverError),
    /// The application panicked.
    #[error("the application panicked at op {op}: {message}")]
    Panicked {
        /// The op being applied, or the next one to apply.
        op: u64,
        /// The panic message.
        message: String,
    },
}

/// A member of a group that replicates an [`App`].
///
/// The replica runs on its own thread, and this handle can be cloned and shared. Dropping the last handle
/// stops the replica and detaches its eBPF programs. A node prints nothing and handles no signals. One
/// process can run several nodes.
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
/// let node = Node::<Counter>::builder(Group::loopback(1)?, 0).start()?;
/// node.write(5).wait()?;
/// assert_eq!(node.read(()).wait()?, 5);
/// node.stop().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "Replica")]
pub struct Node<A> {
    raw: RawNode,
    app: PhantomData<fn() -> A>,
}

impl<A> Clone for Node<A> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), app: PhantomData }
    }
}

impl<A> fmt::Debug for Node<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.status()).finish()
    }
}

impl<A> From<RawNode> for Node<A> {
    fn from(raw: RawNode) -> Self {
        Self { raw, app: PhantomData }
    }
}

impl<A: App> Node<A> {
    /// Returns a builder for member `id` of `group`.
    pub fn builder(group: Group, id: u8) -> Builder<Self> {
        Builder::new(group, id, Maker::new(|| Box::new(Typed(A::default())) as Box<dyn StateMachine>))
    }

    /// Replicates a command and returns its response. It is applied exactly once, across retransmissions and
    /// leader changes.
    ///
    /// # Errors
    ///
    /// The [`WriteError`] tells whether the command was applied.
    ///
    /// # Cancel safety
    ///
    /// If the [`Call`] is dropped after its first poll, the command may still be applied, at most once.
    #[doc(alias = "propose")]
    pub fn write(&self, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, None)
    }

    /// Like [`Self::write`], but the command is applied exactly once even if the caller restarts and retries
    /// with the same ticket.
    ///
    /// # Errors
    ///
    /// As for `write`. The reason is [`Reason::Superseded`] for an outdated ticket, and [`Reason::Forgotten`]
    /// for an evicted session.
    ///
    /// # Cancel safety
    ///
    /// After dropping the call, retry with the same ticket and command to learn the outcome.
    pub fn write_as(&self, ticket: Ticket, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, Some(ticket))
    }

    /// Opens a session and returns its first [`Ticket`].
    ///
    /// # Errors
    ///
    /// As for [`Self::write`]. It is always safe to retry.
    pub fn session(&self) -> Call<Ticket, WriteError> {
        verbs::session(&self.raw.0.desk)
    }

    /// Performs a linearizable read: the response reflects every write that completed before it, through any
    /// member or client.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`], such as a timeout or a rejected query. It is always safe to retry or cancel a
    /// read.
    #[doc(alias = "linearizable", alias = "ReadIndex")]
    pub fn read(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read::<A>(&self.raw.0.desk, &query)
    }

    /// Reads this member's state without contacting the others. The response may be stale.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`]. After a restart it is [`Reason::NotLoaded`] until the member has rejoined the
    /// group and applied its log.
    #[doc(alias = "stale_read")]
    pub fn read_local(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read_local::<A>(&self.raw.0.desk, &query)
    }
}

impl<A> Node<A> {
    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        self.raw.status()
    }

    /// Returns the backend in use and, if it is not eBPF, the reason.
    pub fn choice(&self) -> &Choice {
        self.raw.choice()
    }

    /// Requests a reload of the key file. If the file is rejected, a notice reports why and the keys are
    /// unchanged.
    #[doc(alias = "reload_keys")]
    pub fn renew_keys(&self) {
        self.raw.renew_keys();
    }

    /// Subscribes to status changes.
    pub fn watch(&self) -> Watch {
        self.raw.watch()
    }

    /// Shuts this member down gracefully; see [`RawNode::stop`].
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had already failed.
    #[doc(alias = "shutdown")]
    pub fn stop(self) -> Call<(), Arc<Stopped>> {
        self.raw.stop()
    }
}

/// A member of a group that replicates a [`StateMachine`]. It is the byte-level counterpart of [`Node`]; see
/// the trait for an example.
#[derive(Clone, Debug)]
pub struct RawNode(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    desk: Desk,
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
    choice: Choice,
    renew_keys: Arc<AtomicBool>,
    stop: Arc<AtomicBool>,
    /// Nobody waits for a good moment any more.
    hurry: Arc<AtomicBool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Inner {
    /// Ends the thread and waits for it.
    fn end(&self) {
        self.hurry.store(true, Ordering::Relaxed);
        self.stop.store(true, Ordering::Relaxed);
        self.desk.counter.bell.ring();
        let thread = self.thread.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        if let Some(thread) = thread {
            wait_for(thread);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.end();
    }
}

impl RawNode {
    /// Returns a builder for member `id` of `group`. `machine` creates a state machine in its initial state.
    pub fn builder<M: StateMachine>(
        group: Group,
        id: u8,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Builder<Self> {
        Builder::new(group, id, Maker::new(move || Box::new(machine()) as Box<dyn StateMachine>))
    }

    pub(super) fn start<N>(builder: Builder<N>) -> Result<Self, OpenError> {
        let Builder { opening, machines, group, id, requests_max, notices, .. } = builder;
        let renew_keys = Arc::new(AtomicBool::new(false));
        let keys = group.key_file.clone().map(|file| KeySource::new(file, Arc::clone(&renew_keys)));
        let opened = opening.keys(keys).open()?;
        let (choice, warnings) = (opened.choice().clone(), opened.warnings().to_vec());
        let mut driver = opened.into_driver(machines)?;
        if let Some(hear) = notices {
            driver.tell(hear);
        }
        warnings.iter().for_each(|warning| driver.warn(warning));
        let (desk, jobs) = Desk::new(requests_max).map_err(OpenError::Thread)?;
        let first = Status {
            id,
            role: Role::Forming,
            view: 0,
            leader: None,
            quorum: false,
            applied: 0,
            stopped: None,
        };
        let (publish, status) = watch::channel(first);
        let applied = Arc::new(AtomicU64::new(0));
        let [stop, hurry] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let members = Members::new(&group).reading_at(group.follower_reads.then_some(id.into()));
        driver.guide(members.clone());
        let calls = Calls::new(members, id.into());
        let reception =
            Reception::new(jobs, Arc::clone(&desk.counter), calls, publish.clone(), Arc::clone(&applied));
        driver.serve(reception)?;
        let end = (Arc::clone(&stop), Arc::clone(&hurry));
        let thread = std::thread::Builder::new()
            .name(format!("electrode-node-{id}"))
            .spawn(move || live(driver, &end.0, &end.1, &publish))
            .map_err(OpenError::Thread)?;
        let thread = Mutex::new(Some(thread));
        Ok(Self(Arc::new(Inner { desk, status, applied, choice, renew_keys, stop, hurry, thread })))
    }

    /// Replicates a command and returns its response. It is applied exactly once, across retransmissions and
    /// leader changes.
    ///
    /// # Errors
    ///
    /// The [`WriteError`] tells whether the command was applied.
    ///
    /// # Cancel safety
    ///
    /// If the [`Call`] is dropped after its first poll, the command may still be applied, at most once.
    #[doc(alias = "propose")]
    pub fn write(&self, command: Vec<u8>) -> Call<Vec<u8>, WriteError> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Write, command, None).await })
    }

    /// Performs a linearizable read: the response reflects every write that completed before it, through any
    /// member or client.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`], such as a timeout or a rejected query. It is always safe to retry or cancel a
    /// read.
    #[doc(alias = "linearizable", alias = "ReadIndex")]
    pub fn read(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Read, query, None).await.map_err(WriteError::into_reason) })
    }

    /// Reads this member's state without contacting the others. The response may be stale.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`]. After a restart it is [`Reason::NotLoaded`] until the member has rejoined the
    /// group and applied its log.
    #[doc(alias = "stale_read")]
    pub fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.look(query).await })
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        let applied = self.0.applied.load(Ordering::Relaxed);
        Status { applied, ..self.0.status.borrow().clone() }
    }

    /// Returns the backend in use and, if it is not eBPF, the reason.
    pub fn choice(&self) -> &Choice {
        &self.0.choice
    }

    /// Requests a reload of the key file. If the file is rejected, a notice reports why and the keys are
    /// unchanged.
    #[doc(alias = "reload_keys")]
    pub fn renew_keys(&self) {
        self.0.renew_keys.store(true, Ordering::Relaxed);
        self.0.desk.counter.bell.ring();
    }

    /// Subscribes to status changes.
    pub fn watch(&self) -> Watch {
        Watch { status: self.0.status.clone(), applied: Arc::clone(&self.0.applied) }
    }

    /// Shuts this member down, even if other handles exist, and waits until its resources are released.
    ///
    /// A leader first transfers leadership. That usually takes milliseconds, and at most as long as an
    /// election. Dropping the last handle does not wait for the transfer.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had already failed.
    ///
    /// # Cancel safety
    ///
    /// The shutdown starts at the first poll, and continues if the call is dropped.
    #[doc(alias = "shutdown", alias = "leadership transfer")]
    pub fn stop(self) -> Call<(), Arc<Stopped>> {
        Call::new(async move {
            self.0.stop.store(true, Ordering::Relaxed);
            self.0.desk.counter.bell.ring();
            let mut status = self.0.status.clone();
            // The thread drops its end when all is gone.
            while status.changed().await.is_ok() {}
            self.0.end();
            match &status.borrow().stopped {
                Some(stopped) => Err(Arc::clone(stopped)),
                None => Ok(()),
            }
        })
    }
}

/// A subscription to a node's status changes.
#[derive(Clone, Debug)]
pub struct Watch {
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
}

impl Watch {
    /// Waits until the role, view, leader or quorum contact changes. It always delivers the latest status,
    /// but may skip intermediate ones. Returns `None` once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: dropping the future does not mark a change as seen.
    pub async fn changed(&mut self) -> Option<Status> {
        self.status.changed().await.ok()?;
        let applied = self.applied.load(Ordering::Relaxed);
        Some(Status { applied, ..self.status.borrow_and_update().clone() })
    }
}

/// The node's thread. A panic of the application ends this node and nothing else.
fn live(
    mut driver: Driver<Box<dyn StateMachine>>,
    stop: &Arc<AtomicBool>,
    hurry: &AtomicBool,
    status: &watch::Sender<Status>,
) {
    let stopped =
        match catch_unwind(AssertUnwindSafe(|| driver.run(stop).and_then(|()| driver.depart(hurry)))) {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(Stopped::Failed(error)),
            Err(panic) => {
                Some(Stopped::Panicked { op: driver.replica().applied().0 + 1, message: message_of(&*panic) })
            }
        };
    let reason = stopped.as_ref().map_or_else(|| "shutdown was requested".to_owned(), ToString::to_string);
    let reception = driver.leave();
    // First of all nothing acknowledges in its name any more.
    drop(driver);
    status.send_modify(|status| {
        (status.role, status.leader, status.quorum) = (Role::Stopped, None, false);
        status.stopped = stopped.map(Arc::new);
    });
    if let Some(mut reception) = reception {
        reception.close(&reason);
    }
}
