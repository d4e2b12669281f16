//! [`Node`] and [`RawNode`], the handles of a member that runs in this process.

use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use electrode::Choice;

use super::admin::Admin;
use super::app_thread::forward_notices;
use super::builder::Builder;
use super::driver::{Hints, Notice, NoticeCallback};
use super::local::LocalTransport;
use super::metrics::Monitor;
use super::names;
use super::opening::{OpenError, Opened};
use super::probes::Probes;
use super::settings::{ReloadHook, SettingsSource};
use super::status::{Status, StatusPublisher, Stopped, Watch};
use super::thread::{self, Command};
use super::watchdog::{Timers, Watchdog};
use crate::app::api::Api;
use crate::app::on_disk::{DiskApp, TypedDisk};
use crate::app::{App, Typed};
use crate::client::calls::Calls;
use crate::client::queue::{join, lock};
use crate::client::{Call, Reason, Ticket, WriteError, Writer, requests, session};
use crate::config::Durability;
use crate::config::group::Group;
use crate::machine::on_disk::{DiskStateMachine, Lifetime, MachineError, OnDisk};
use crate::machine::{Factory, RequestKind, StateMachine, guarded};

/// The options of a [`Builder`] that take effect after the replica is open.
#[derive(Default)]
pub(super) struct NodeOptions {
    pub requests_max: Option<usize>,
    pub timeout: Option<Duration>,
    pub notices: Option<Box<NoticeCallback>>,
    pub hints: Option<Hints>,
    pub config_file: Option<PathBuf>,
    pub on_reload: Option<Box<ReloadHook>>,
    pub drop_privileges: bool,
}

/// A member of a group that replicates an [`App`] or a [`DiskApp`].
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
        let factory = Factory::new(|| Box::new(Typed(A::default())) as Box<dyn StateMachine>);
        let launch = |opened, options, clients| RawNode::launch_boxed(factory, opened, options, clients);
        Builder::with_launcher(group, id, Some(Box::new(launch)))
    }
}

impl<A: DiskApp> Node<A> {
    /// Returns a builder for a member whose state lives in files. [`RawNode::on_disk`] describes `open` and the durability modes.
    pub fn on_disk(
        group: Group,
        id: u8,
        open: impl Fn(&Path) -> Result<A, MachineError> + Send + Sync + 'static,
    ) -> Builder<Self> {
        RawNode::on_disk_as(group, id, move |dir| open(dir).map(TypedDisk::new))
    }
}

impl<A: Api> Node<A> {
    /// Replicates a command and returns its response. It is applied exactly once, across retransmissions and
    /// leader changes. Concurrent writes are applied in any order; a [`Writer`] orders them.
    ///
    /// # Errors
    ///
    /// The [`WriteError`] tells whether the command was applied.
    ///
    /// # Cancel safety
    ///
    /// If the [`Call`] is dropped after its first poll, the command may still be applied, at most once.
    #[doc(alias = "propose")]
    pub fn write(&self, command: A::Command) -> Call<A::Response, WriteError> {
        requests::write::<A>(&self.raw.0.admin.queue, &command, None)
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
    pub fn write_as(&self, ticket: Ticket, command: A::Command) -> Call<A::Response, WriteError> {
        requests::write::<A>(&self.raw.0.admin.queue, &command, Some(ticket))
    }

    /// Opens a session and returns its first [`Ticket`].
    ///
    /// # Errors
    ///
    /// As for [`Self::write`]. It is always safe to retry.
    pub fn session(&self) -> Call<Ticket, WriteError> {
        self.raw.session(Vec::new())
    }

    /// Returns a new [`Writer`], for writes that are ordered, are fenced by view, or report their op.
    pub fn writer(&self) -> Writer<A::Command, A::Response> {
        self.raw.writer().typed::<A>()
    }

    /// Performs a linearizable read: the response reflects every write that completed before it, through any
    /// member or client.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`], such as a timeout or a rejected query. It is always safe to retry or cancel a
    /// read.
    #[doc(alias = "linearizable", alias = "ReadIndex")]
    pub fn read(&self, query: A::Query) -> Call<A::Response, Reason> {
        requests::read::<A, _>(&query, |query| self.raw.0.admin.queue.clone().read(query))
    }

    /// Reads this member's state without contacting the others. The response may be stale.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`]. After a restart it is [`Reason::NotLoaded`] until the member has rejoined the
    /// group and applied its log.
    #[doc(alias = "stale_read")]
    pub fn read_local(&self, query: A::Query) -> Call<A::Response, Reason> {
        requests::read::<A, _>(&query, |query| self.raw.read_local(query))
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
    pub fn reload_keys(&self) {
        self.raw.reload_keys();
    }

    /// Subscribes to the status changes from now on.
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

    /// Waits until the node has stopped; see [`RawNode::join`].
    pub fn join(self) -> Call<(), Arc<Stopped>> {
        self.raw.join()
    }

    /// Returns the handle for reloads, leadership transfer and planned stops.
    pub fn admin(&self) -> &Admin {
        self.raw.admin()
    }

    /// Returns the handle for health, metrics and the safe-to-stop check.
    pub fn probes(&self) -> &Probes {
        self.raw.probes()
    }
}

/// A member of a group that replicates a [`StateMachine`]. It is the byte-level counterpart of [`Node`]; see
/// the trait for an example.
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
    /// Returns a builder for member `id` of `group`. `machine` creates a state machine in its initial state.
    pub fn builder<M: StateMachine>(
        group: Group,
        id: u8,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Builder<Self> {
        let launch = |opened, options, clients| Self::launch(Factory::new(machine), opened, options, clients);
        Builder::with_launcher(group, id, Some(Box::new(launch)))
    }

    /// Returns a builder for a member whose state lives in files. `open` gets a subdirectory of the [data directory](Builder::data_dir),
    /// which is empty at first. It is called at the start, and after each [restore](DiskStateMachine::restore).
    ///
    /// With durability `disk`, a restart continues from those files. With `memory`, it fetches the state and then deletes them. Durability
    /// `process` is refused, because a power cut could remove ops from all logs that remain in the files.
    pub fn on_disk<M: DiskStateMachine>(
        group: Group,
        id: u8,
        open: impl Fn(&Path) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Builder<Self> {
        Self::on_disk_as(group, id, open)
    }

    fn on_disk_as<N, M: DiskStateMachine>(
        group: Group,
        id: u8,
        open: impl Fn(&Path) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Builder<N> {
        let launch = |opened: Opened, options, clients| {
            let dir = opened.data_dir.clone().ok_or(OpenError::OnDiskSettings)?;
            let is_durable = opened.group.durability == Durability::Disk;
            let factory = OnDisk::factory(
                dir,
                if is_durable { Lifetime::Durable } else { Lifetime::UntilReplaced },
                open,
            );
            Self::launch_boxed(Factory::new(move || Box::new(factory.make()) as _), opened, options, clients)
        };
        Builder { is_on_disk: true, ..Builder::with_launcher(group, id, Some(Box::new(launch))) }
    }

    /// Not generic, so that all applications share one copy of the replica. A debug build compiles it once, with this crate. Other
    /// builds compile it only where it is used.
    #[cfg_attr(debug_assertions, inline(never))]
    #[cfg_attr(not(debug_assertions), inline)]
    fn launch_boxed(
        factory: Factory<Box<dyn StateMachine>>,
        opened: Opened,
        options: NodeOptions,
        clients: session::Group,
    ) -> Result<Self, OpenError> {
        Self::launch(factory, opened, options, clients)
    }

    fn launch<M: StateMachine>(
        factory: Factory<M>,
        opened: Opened,
        options: NodeOptions,
        clients: session::Group,
    ) -> Result<Self, OpenError> {
        let (group, id, choice) = (opened.group.clone(), opened.id, opened.choice().clone());
        let mut warnings = opened.warnings().to_vec();
        if let Some(Err(error)) = opened.data_dir.as_deref().map(|dir| names::remember(&group, dir)) {
            warnings.push(format!("cannot save the resolved member addresses: {error}"));
        }
        if opened.data_dir.is_some() {
            warnings.extend(group.durability_warning().map(String::from));
        }
        // Logged now, because a repair of the data directory may explain a failure below.
        warnings.iter().for_each(|warning| tracing::warn!(replica = id.0, "{warning}"));
        tracing::info!("replica {id} on {}: {choice}", opened.endpoint().local_addr());
        opened.keys().into_iter().for_each(|keys| tracing::info!("keys: {}", keys.summary()));
        if options.drop_privileges {
            electrode::privileges::drop_all()?;
        }
        let (mut notify, mut notice_thread) = (None, None);
        if let Some(mut notices) = options.notices {
            warnings.iter().for_each(|warning| _ = guarded(|| notices(Notice::Warning(warning))));
            (notify, notice_thread) = Some(forward_notices(notices).map_err(OpenError::Thread)?).unzip();
        }
        let mut driver = guarded(|| opened.into_driver(factory)).map_err(OpenError::Panicked)??;
        driver.set_hints(options.hints);
        notify.clone().into_iter().for_each(|notify| driver.set_notice_callback(notify));

        // The endpoint authenticates the packets of the node's own sessions, so they do without the client key.
        let own = session::Group::new(&group)
            .reading_at(group.follower_reads.then_some(id.index()))
            .with_timeout(options.timeout.unwrap_or(clients.timeout()));
        // By default, the requests of all members together fit into the leader's window.
        let requests_max = options.requests_max.unwrap_or(group.window_ops() as usize / group.replicas.len());
        let (publisher, status, watch) = StatusPublisher::new(id.0);
        let local = driver.open_local(requests_max, Duration::from_micros(group.timeouts.busy_poll_us))?;
        let (mut calls, timers) =
            (Calls::new(own.clone(), id.index(), requests_max), Arc::new(Timers::new(own.timeout())));
        calls.in_process = Some(id.index());
        (local.calls, local.status) = (Some(Arc::new(Mutex::new(calls))), Some(publisher));
        let watchdog =
            Watchdog::new(id.0, local, Arc::clone(&timers), notify.map(|notify| Box::new(notify) as _));
        let (queue, transport) = (Arc::clone(&local.consumer.queue), local.transport.clone());
        driver.register_clients(own);
        driver.register_clients(clients.clone());
        // The clients now know the address that this member is bound to.
        let clients = clients.with_local_member(id.index());

        let (monitor, (commands, received)) = (Monitor::default(), mpsc::channel());
        let probes = Probes::new(monitor.clone(), clients.clone(), id.index()).map_err(OpenError::Thread)?;
        let admin = Admin { commands, queue, probes, timers, leaving: Arc::default() };
        driver.set_monitor(monitor);
        driver.set_leaving(Arc::clone(&admin.leaving));
        driver.set_settings_source(SettingsSource::with_path(options.config_file, group));
        driver.reloader.hook = options.on_reload.map(|hook| Arc::new(Mutex::new(hook)));

        let thread = std::thread::Builder::new().name(format!("standby-{id}"));
        let thread = thread
            .spawn(move || thread::run(driver, received, &status, watchdog, notice_thread))
            .map_err(OpenError::Thread)?;
        let thread = Mutex::new(Some(thread));
        Ok(Self(Arc::new(Inner { admin, watch, choice, local: (transport, clients), thread })))
    }

    /// Replicates a command and returns its response. It is applied exactly once, across retransmissions and
    /// leader changes. Concurrent writes are applied in any order; a [`Writer`] orders them.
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
        Call::new(self.0.admin.queue.clone().submit(RequestKind::Write, command, None))
    }

    /// The byte-level counterpart of [`Node::write_as`].
    ///
    /// # Errors
    ///
    /// As for [`Node::write_as`].
    pub fn write_as(&self, ticket: Ticket, command: Vec<u8>) -> Call<Vec<u8>, WriteError> {
        Call::new(requests::write_raw(self.0.admin.queue.clone(), command, Some(ticket)))
    }

    /// Opens a session and returns its first [`Ticket`]. Only a write registers a session, so pass a command that your state machine
    /// accepts as a write and that changes nothing.
    ///
    /// # Errors
    ///
    /// As for [`Self::write`]. It is always safe to retry.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example(node: electrode_replica::RawNode) -> Result<(), electrode_replica::WriteError> {
    /// let ticket = node.session(b"add 0".to_vec()).wait()?;
    /// let response = node.write_as(ticket, b"add 5".to_vec()).wait()?;
    /// assert_eq!(node.write_as(ticket, b"add 5".to_vec()).wait()?, response);
    /// # Ok(())
    /// # }
    /// ```
    pub fn session(&self, no_op: Vec<u8>) -> Call<Ticket, WriteError> {
        requests::session(&self.0.admin.queue, no_op)
    }

    /// Returns a new [`Writer`], for writes that are ordered, are fenced by view, or report their op.
    pub fn writer(&self) -> Writer<Vec<u8>, Vec<u8>> {
        Writer::raw(&self.0.admin.queue)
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
        Call::new(self.0.admin.queue.clone().read(query))
    }

    /// Reads this member's state without contacting the others. The response may be stale.
    ///
    /// # Errors
    ///
    /// Returns the [`Reason`]. After a restart it is [`Reason::NotLoaded`] until the member has rejoined the
    /// group and applied its log.
    #[doc(alias = "stale_read")]
    pub fn read_local(&self, query: Vec<u8>) -> Call<Vec<u8>, Reason> {
        self.0.admin.read_local(query)
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        self.0.watch.current()
    }

    /// Returns the backend in use and, if it is not eBPF, the reason.
    pub fn choice(&self) -> &Choice {
        &self.0.choice
    }

    /// Requests a reload of the key file. If the file is rejected, a notice reports why and the keys are
    /// unchanged.
    pub fn reload_keys(&self) {
        self.0.admin.send(Command::ReloadKeys);
    }

    /// Subscribes to the status changes from now on.
    pub fn watch(&self) -> Watch {
        self.0.watch.subscribe()
    }

    /// Shuts this member down, even if other handles exist, and waits until its resources are released.
    ///
    /// A leader first transfers leadership. That usually takes milliseconds, and at most as long as an
    /// election. Dropping the last handle does not wait for the transfer. If the state machine hangs, its thread is left behind.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had already failed, or [`Stopped::Hung`].
    ///
    /// # Cancel safety
    ///
    /// The shutdown starts at the first poll, and continues if the call is dropped.
    #[doc(alias = "shutdown", alias = "leadership transfer")]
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

    /// Returns the handle for reloads, leadership transfer and planned stops.
    pub fn admin(&self) -> &Admin {
        &self.0.admin
    }

    /// Returns the handle for health, metrics and the safe-to-stop check.
    pub fn probes(&self) -> &Probes {
        &self.0.admin.probes
    }

    /// For a server that runs its own client sessions: the transport to this node, and a group whose addresses and key stay current.
    #[doc(hidden)]
    pub fn local_transport(&self) -> (LocalTransport, session::Group) {
        self.0.local.clone()
    }
}
