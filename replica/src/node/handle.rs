//! A member in this process, and the handle to it.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use electrode::Choice;

use super::admin::Admin;
use super::builder::Builder;
use super::driver::{Hints, Notice, Operator};
use super::local::LocalTransport;
use super::names;
use super::opening::{OpenError, Opened};
use super::probes::Probes;
use super::settings::{ReloadHook, SettingsSource};
use super::status::{Status, StatusPublisher, Stopped, Watch};
use super::thread::{self, Command};
use super::vitals::Monitor;
use crate::app::{App, Typed};
use crate::client::calls::Calls;
use crate::client::queue::{Queue, join, lock};
use crate::client::{Call, Reason, Ticket, WriteError, session, verbs};
use crate::config::group::Group;
use crate::machine::{Maker, StateMachine, Verb};

/// The options of a [`Builder`] that take effect after the replica is open.
#[derive(Default)]
pub(super) struct NodeOptions {
    pub requests_max: Option<usize>,
    pub timeout: Option<Duration>,
    pub notices: Option<Box<Operator>>,
    pub hints: Option<Hints>,
    pub config_file: Option<PathBuf>,
    pub on_reload: Option<Box<ReloadHook>>,
    pub drop_privileges: bool,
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
        let machines = Maker::new(|| Box::new(Typed(A::default())) as Box<dyn StateMachine>);
        let launch = |opened, options, clients| RawNode::launch_boxed(machines, opened, options, clients);
        Builder::with_launcher(group, id, Some(Box::new(launch)))
    }

    /// Has a command executed: exactly once, whoever leads.
    pub fn write(&self, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.admin.queue, &command, None)
    }

    /// [`Self::write`], exactly once also if this process ends and its next life repeats it.
    pub fn write_as(&self, ticket: Ticket, command: A::Command) -> Call<A::Answer, WriteError> {
        verbs::write::<A>(&self.raw.0.admin.queue, &command, Some(ticket))
    }

    /// The first [`Ticket`] of a new session.
    pub fn session(&self) -> Call<Ticket, WriteError> {
        verbs::session(&self.raw.0.admin.queue)
    }

    /// Asks a question. The answer holds everything that was answered before, whichever member was asked: it is linearizable.
    pub fn read(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read::<A, _>(&query, |query| self.raw.0.admin.queue.clone().read(query))
    }

    /// Asks this member alone, which answers at once from the state that it has: it may be old.
    ///
    /// After a restart, this fails with [`Reason::NotLoaded`] until the member has rejoined the group and applied its log.
    pub fn read_local(&self, query: A::Query) -> Call<A::Answer, Reason> {
        verbs::read::<A, _>(&query, |query| self.raw.read_local(query))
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

    /// [`RawNode::join`].
    pub fn join(self) -> Call<(), Arc<Stopped>> {
        self.raw.join()
    }

    /// Reload, leadership transfer and planned stop.
    pub fn admin(&self) -> &Admin {
        self.raw.admin()
    }

    /// Health, metrics and the safe-to-stop check.
    pub fn probes(&self) -> &Probes {
        self.raw.probes()
    }
}

/// A member of a group that replicates a [`StateMachine`].
#[derive(Clone, Debug)]
pub struct RawNode(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    admin: Admin,
    watch: Watch,
    choice: Choice,
    local: (LocalTransport, session::Group),
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.admin.abort();
        join(lock(&self.thread).take());
    }
}

impl RawNode {
    /// Member `id` of this group; `machine` makes one as it is before the first command.
    pub fn builder<M: StateMachine>(
        group: Group,
        id: u8,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Builder<Self> {
        let launch = |opened, options, clients| Self::launch(Maker::new(machine), opened, options, clients);
        Builder::with_launcher(group, id, Some(Box::new(launch)))
    }

    /// Not generic, so that all applications share one copy of the replica, compiled with this crate.
    #[inline(never)]
    fn launch_boxed(
        machines: Maker<Box<dyn StateMachine>>,
        opened: Opened,
        options: NodeOptions,
        clients: session::Group,
    ) -> Result<Self, OpenError> {
        Self::launch(machines, opened, options, clients)
    }

    fn launch<M: StateMachine>(
        machines: Maker<M>,
        opened: Opened,
        options: NodeOptions,
        clients: session::Group,
    ) -> Result<Self, OpenError> {
        let (group, id, choice) = (opened.group.clone(), opened.id, opened.choice().clone());
        let mut warnings = opened.warnings().to_vec();
        if let Some(Err(error)) = opened.data_dir.as_deref().map(|dir| names::remember(&group, dir)) {
            warnings.push(format!("cannot save the resolved member addresses: {error}"));
        }
        // Logged now, because a repair of the data directory may explain a failure below.
        warnings.iter().for_each(|warning| tracing::warn!(replica = id.0, "{warning}"));
        tracing::info!("replica {id} on {}: {choice}", opened.endpoint().local_addr());
        opened.keys().into_iter().for_each(|keys| tracing::info!("keys: {}", keys.held()));
        if options.drop_privileges {
            electrode::privileges::drop_all()?;
        }
        let mut driver = opened.into_driver(machines)?;
        driver.set_hints(options.hints);
        if let Some(mut notices) = options.notices {
            warnings.iter().for_each(|warning| notices(Notice::Warning(warning)));
            driver.tell(notices);
        }

        // The endpoint authenticates the packets of the node's own sessions, so they do without the client key.
        let own = session::Group::new(&group)
            .reading_at(group.follower_reads.then_some(id.index()))
            .with_timeout(options.timeout.unwrap_or(clients.timeout()));
        // By default, the requests of all members together fit into the leader's window.
        let requests_max = options.requests_max.unwrap_or(group.window_ops() as usize / group.replicas.len());
        let (publisher, watch) = StatusPublisher::new(id.0);
        let status = publisher.sender.clone();
        let local = driver.open_local(requests_max, Duration::from_micros(group.timeouts.busy_poll_us))?;
        (local.calls, local.status) = (Some(Calls::new(own.clone(), id.index())), Some(publisher));
        let (queue, transport) = (Arc::clone(&local.consumer.queue), local.transport.clone());
        driver.guide(own);
        driver.guide(clients.clone());

        let (monitor, (commands, received)) = (Monitor::default(), mpsc::channel());
        let probes = Probes::new(monitor.clone(), clients.clone(), id.index()).map_err(OpenError::Thread)?;
        let admin = Admin { commands, queue, probes, leaving: Arc::default() };
        driver.show(monitor);
        driver.leaves_as(Arc::clone(&admin.leaving));
        driver.follow_settings(SettingsSource::of(options.config_file, group));
        driver.reloader.hook = options.on_reload;

        let thread = std::thread::Builder::new().name(format!("electrode-node-{id}"));
        let thread =
            thread.spawn(move || thread::run(driver, received, &status)).map_err(OpenError::Thread)?;
        let thread = Mutex::new(Some(thread));
        Ok(Self(Arc::new(Inner { admin, watch, choice, local: (transport, clients), thread })))
    }

    /// Has a command executed: exactly once, whoever leads.
    pub fn write(&self, command: Vec<u8>) -> Call<Vec<u8>, WriteError> {
        Call::new(self.0.admin.queue.clone().submit(Verb::Write, command, None))
    }

    /// Asks a question. The answer holds everything that was answered before, whichever member was asked: it is linearizable.
    pub fn read(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        Call::new(self.0.admin.queue.clone().read(query))
    }

    /// Asks this member alone, which answers at once from the state that it has: it may be old.
    ///
    /// After a restart, this fails with [`Reason::NotLoaded`] until the member has rejoined the group and applied its log.
    pub fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        self.0.admin.call(|reply| Command::ReadLocal(query, reply), Queue::stop_reason)
    }

    /// What it is doing.
    pub fn status(&self) -> Status {
        self.0.watch.current()
    }

    /// Whether the kernel does its part, and if not, why.
    pub fn choice(&self) -> &Choice {
        &self.0.choice
    }

    /// Has the group's key file read again. If it is refused a notice says why, and the keys stay as they were.
    pub fn renew_keys(&self) {
        self.0.admin.send(Command::ReloadKeys);
    }

    /// Tells when that changes.
    pub fn watch(&self) -> Watch {
        self.0.watch.clone()
    }

    /// Ends this member, whoever else holds a handle, and waits until nothing of it is left. The group goes on without it: a
    /// leader gives its place to another member first, which takes milliseconds, and as long as an election at most. (Dropping
    /// the last handle does not wait for that.) An error says why it had ended before.
    pub fn stop(self) -> Call<(), Arc<Stopped>> {
        Call::new(async move {
            self.0.admin.request_stop();
            self.join().await
        })
    }

    /// Waits until the node has stopped and released its resources, without asking it to stop. An error says why it failed.
    pub fn join(self) -> Call<(), Arc<Stopped>> {
        Call::new(async move {
            let mut watch = self.watch();
            while watch.changed().await.is_some() {}
            let thread = lock(&self.0.thread).take();
            join(thread);
            watch.current().stopped.map_or(Ok(()), Err)
        })
    }

    /// Reload, leadership transfer and planned stop.
    pub fn admin(&self) -> &Admin {
        &self.0.admin
    }

    /// Health, metrics and the safe-to-stop check.
    pub fn probes(&self) -> &Probes {
        &self.0.admin.probes
    }

    /// For a server that runs its own client sessions: the transport to this node, and a group whose addresses and key stay current.
    #[doc(hidden)]
    pub fn local_transport(&self) -> (LocalTransport, session::Group) {
        self.0.local.clone()
    }
}
