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
use super::key_source::KeySource;
use super::opening::OpenError;
use super::reception::Reception;
use crate::app::{App, Typed};
use crate::client::calls::Calls;
use crate::client::desk::{Desk, wait_for};
use crate::client::session::Group as Members;
use crate::client::{Call, Reason, Ticket, WriteError, verbs};
use crate::config::group::Group;
use crate::machine::{Maker, StateMachine, Verb, message_of};

pub use crate::core::status::RoleName as Role;

/// What a node does.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// Its index.
    pub id: u8,
    /// What it is doing.
    pub role: Role,
    /// Number of the view: a new one for each new leader.
    pub view: u64,
    /// Who leads, if it knows.
    pub leader: Option<u8>,
    /// Whether the group can go on, as far as this member can tell: as the leader it hears a quorum, as a follower its leader.
    pub quorum: bool,
    /// Last command that it has applied, by number in the log.
    pub applied: u64,
    /// Why it ended, if it did.
    pub stopped: Option<Arc<Stopped>>,
}

/// Why a node ended by itself.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// It could not go on.
    #[error(transparent)]
    Failed(#[from] DriverError),
    /// The application panicked.
    #[error("the application panicked at op {op}: {message}")]
    Panicked {
        /// The op that it applied, or would have applied next.
        op: u64,
        /// What it said.
        message: String,
    },
}

/// A member of a group that replicates an [`App`].
///
/// It is a thread of its own; this is a handle to it, which can be cloned and shared. When the last one is dropped the member
/// ends, and nothing stays attached. It prints nothing and handles no signal. Several can live in one process.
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
    /// Member `id` of this group.
    pub fn builder(group: Group, id: u8) -> Builder<Self> {
        Builder::new(group, id, Maker::new(|| Box::new(Typed(A::default())) as Box<dyn StateMachine>))
    }

    /// Has a command executed: exactly once, whoever leads.
    pub fn write(&self, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, None)
    }

    /// [`Self::write`], exactly once also if this process ends and its next life repeats it.
    pub fn write_as(&self, ticket: Ticket, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.desk, &command, Some(ticket))
    }

    /// The first [`Ticket`] of a new session.
    pub fn session(&self) -> Call<Ticket, WriteError> {
        verbs::session(&self.raw.0.desk)
    }

    /// Asks a question. The answer holds everything that was answered before, whichever member was asked: it is linearizable.
    pub fn read(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read::<A>(&self.raw.0.desk, &query)
    }

    /// Asks this member alone, which answers at once from the state that it has: it may be old.
    ///
    /// After a restart, this fails with [`Reason::NotLoaded`] until the member has rejoined the group and applied its log.
    pub fn read_local(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read_local::<A>(&self.raw.0.desk, &query)
    }
}

impl<A> Node<A> {
    /// What it is doing.
    pub fn status(&self) -> Status {
        self.raw.status()
    }

    /// Whether the kernel does its part, and if not, why.
    pub fn choice(&self) -> &Choice {
        self.raw.choice()
    }

    /// Has the group's key file read again. If it is refused a notice says why, and the keys stay as they were.
    pub fn renew_keys(&self) {
        self.raw.renew_keys();
    }

    /// Tells when that changes.
    pub fn watch(&self) -> Watch {
        self.raw.watch()
    }

    /// [`RawNode::stop`].
    pub fn stop(self) -> Call<(), Arc<Stopped>> {
        self.raw.stop()
    }
}

/// A member of a group that replicates a [`StateMachine`].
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
    /// Member `id` of this group; `machine` makes one as it is before the first command.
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

    /// Has a command executed: exactly once, whoever leads.
    pub fn write(&self, command: Vec<u8>) -> Call<Vec<u8>, WriteError> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Write, command, None).await })
    }

    /// Asks a question. The answer holds everything that was answered before, whichever member was asked: it is linearizable.
    pub fn read(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.ask(Verb::Read, query, None).await.map_err(WriteError::into_reason) })
    }

    /// Asks this member alone, which answers at once from the state that it has: it may be old.
    ///
    /// After a restart, this fails with [`Reason::NotLoaded`] until the member has rejoined the group and applied its log.
    pub fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        let desk = self.0.desk.clone();
        Call::new(async move { desk.look(query).await })
    }

    /// What it is doing.
    pub fn status(&self) -> Status {
        let applied = self.0.applied.load(Ordering::Relaxed);
        Status { applied, ..self.0.status.borrow().clone() }
    }

    /// Whether the kernel does its part, and if not, why.
    pub fn choice(&self) -> &Choice {
        &self.0.choice
    }

    /// Has the group's key file read again. If it is refused a notice says why, and the keys stay as they were.
    pub fn renew_keys(&self) {
        self.0.renew_keys.store(true, Ordering::Relaxed);
        self.0.desk.counter.bell.ring();
    }

    /// Tells when that changes.
    pub fn watch(&self) -> Watch {
        Watch { status: self.0.status.clone(), applied: Arc::clone(&self.0.applied) }
    }

    /// Ends this member, whoever else holds a handle, and waits until nothing of it is left. The group goes on without it: a
    /// leader gives its place to another member first, which takes milliseconds, and as long as an election at most. (Dropping
    /// the last handle does not wait for that.) An error says why it had ended before.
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

/// Follows what a node does.
#[derive(Clone, Debug)]
pub struct Watch {
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
}

impl Watch {
    /// Waits until role, view, leader or quorum differ from what was seen last. The latest state always comes; those between may be
    /// skipped. `None` once the node is gone.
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
