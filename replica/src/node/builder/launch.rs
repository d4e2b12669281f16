//! Assembles a node from an opened member, and starts its threads.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use electrode::types::ReplicaId;

use crate::client::calls::Calls;
use crate::client::session;
use crate::client::status_client::StatusClient;
use crate::machine::{Factory, StateMachine, catch_app_panic};
use crate::node::admin::Admin;
use crate::node::admin::probes::Probes;
use crate::node::app_thread::AppThread;
use crate::node::clock::{Clock, SystemClock};
use crate::node::driver::local::Local;
use crate::node::driver::watch::{Status, StatusPublisher, Watch};
use crate::node::driver::{Driver, Hints, NodeParts, Notice, NoticeCallback};
use crate::node::handle::RawNode;
use crate::node::local::LocalTransport;
use crate::node::memory::{MemoryGauge, MemoryWatch};
use crate::node::metrics::Monitor;
use crate::node::runtime::notices::forward_notices;
use crate::node::runtime::watchdog::{Timers, Watchdog};
use crate::node::runtime::{self, Command};
use crate::node::settings::{ReloadHook, SettingsSource};
use crate::node::startup::open::{OpenError, Opened};

/// The options of a [`Builder`](super::Builder) that take effect after the replica is open.
#[derive(Default)]
pub(crate) struct NodeOptions {
    pub requests_max: Option<usize>,
    pub timeout: Option<Duration>,
    pub notices: Option<Box<NoticeCallback>>,
    /// Like `notices`, but the driver calls it itself, because a simulation has no threads.
    pub direct_notices: Option<Box<NoticeCallback>>,
    pub hints: Option<Hints>,
    pub config_file: Option<PathBuf>,
    pub on_reload: Option<Box<ReloadHook>>,
    pub drop_privileges: bool,
    pub clock: Option<Arc<dyn Clock>>,
}

/// A node whose threads have not started.
pub(crate) struct Assembled {
    pub driver: Box<Driver>,
    pub commands: mpsc::Receiver<Command>,
    pub admin: Admin,
    /// What the clients in this process use, such as a Redis front end.
    pub clients: session::Group,
    transport: LocalTransport,
    status: Arc<tokio::sync::watch::Sender<Status>>,
    watch: Watch,
    pub watchdog: Watchdog,
    notice_thread: Option<AppThread<()>>,
}

/// Starts a node. The state machine is boxed and this function is not generic, so the replica is compiled once, with
/// this crate, and not again whenever an application changes.
pub(super) fn start(
    factory: Factory<Box<dyn StateMachine>>,
    mut opened: Opened,
    options: NodeOptions,
    clients: session::Group,
) -> Result<RawNode, OpenError> {
    let (id, choice) = (opened.options.id, opened.choice().clone());
    let (is_default, tenant) =
        (opened.has_default_limit, opened.tenant.take().expect("only this function takes it"));
    let Assembled { mut driver, commands, admin, clients, transport, status, watch, watchdog, notice_thread } =
        assemble(factory, opened, options, clients)?;
    let memory = MemoryGauge { colocated_members: tenant.colocated_members() };
    driver.watch_memory(|limit| MemoryWatch::start(limit, is_default, memory));
    let thread = std::thread::Builder::new().name(format!("standby-{id}"));
    let thread = thread
        .spawn(move || {
            runtime::run(*driver, commands, &status, watchdog, notice_thread);
            drop(tenant);
        })
        .map_err(OpenError::Thread)?;
    Ok(RawNode::new(admin, watch, choice, (transport, clients), memory, thread))
}

pub(crate) fn assemble(
    factory: Factory<Box<dyn StateMachine>>,
    opened: Opened,
    options: NodeOptions,
    clients: session::Group,
) -> Result<Assembled, OpenError> {
    let (group, id, choice) =
        (opened.options.group.clone(), ReplicaId(opened.options.id), opened.choice().clone());
    let mut warnings = opened.warnings().to_vec();
    let (environment, data_dir) = (Arc::clone(&opened.options.environment), opened.options.data_dir.clone());
    let mut settings = SettingsSource::new(Arc::clone(&environment), options.config_file, group.clone());
    if let Some(Err(error)) = data_dir.clone().map(|dir| settings.cache_addresses_in(dir)) {
        warnings.push(format!("cannot save the resolved member addresses: {error}"));
    }
    if let Some(dir) = &data_dir {
        warnings.extend(environment.file_system_warning(dir, &group).map(String::from));
    }
    // Logged now, because a repair of the data directory may explain a failure below.
    warnings.iter().for_each(|warning| tracing::warn!(group = group.group, replica = id.0, "{warning}"));
    let address = opened.endpoint().local_addr();
    // Nobody expects the fast path on loopback, or from a build without it.
    if choice.backend != "ebpf"
        && choice.reason.is_some()
        && cfg!(feature = "ebpf")
        && !address.ip().is_loopback()
    {
        tracing::warn!(group = group.group, "replica {id} on {address}: {choice}");
        warnings.push(format!("this replica runs without the fast path: {choice}"));
    } else {
        tracing::info!(group = group.group, "replica {id} on {address}: {choice}");
    }
    opened
        .keys()
        .into_iter()
        .for_each(|keys| tracing::info!(group = group.group, "keys: {}", keys.summary()));
    if options.drop_privileges {
        electrode::privileges::drop_all()?;
    }
    let (mut notify, mut notice_thread) = (None, None);
    if let Some(mut notices) = options.notices {
        warnings.iter().for_each(|warning| _ = catch_app_panic(|| notices(Notice::Warning(warning))));
        (notify, notice_thread) = Some(forward_notices(notices).map_err(OpenError::Thread)?).unzip();
    }

    // The endpoint authenticates the packets of the node's own sessions, so they need no client key.
    let own_clients = session::Group::new(&group)
        .reading_at(group.follower_reads.then_some(id.index()))
        .with_timeout(options.timeout.unwrap_or(clients.timeout()));
    // By default, the requests of all members together fit into the leader's window.
    let requests_max = options.requests_max.unwrap_or(group.window_ops() as usize / group.replicas.len());
    let (publisher, status, watch) = StatusPublisher::new(id.0);
    let mut local = Local::new(requests_max).map_err(OpenError::Thread)?;
    local.transport.set_busy_poll(Duration::from_micros(group.timeouts.busy_poll_us));
    let (mut calls, timers) = (
        Calls::new(own_clients.clone(), id.index(), requests_max),
        Arc::new(Timers::new(options.clock.unwrap_or_else(|| Arc::new(SystemClock)), own_clients.timeout())),
    );
    calls.in_process = Some(id.index());
    (local.calls, local.status) = (Some(Arc::new(Mutex::new(calls))), Some(publisher));
    let watchdog = Watchdog::new(
        (group.group, id.0),
        &local,
        Arc::clone(&timers),
        notify.clone().map(|notify| Box::new(notify) as _),
    );
    let (queue, transport) = (Arc::clone(&local.consumer.queue), local.transport.clone());
    let (monitor, leaving) = (Monitor::default(), Arc::default());
    let node = NodeParts {
        local,
        notices: notify.map(|notify| Box::new(notify) as _).or(options.direct_notices),
        hints: options.hints,
        monitor: monitor.clone(),
        leaving: Arc::clone(&leaving),
        settings,
        on_reload: options.on_reload,
    };
    let mut driver = catch_app_panic(|| opened.into_driver(factory, node)).map_err(OpenError::Panicked)??;
    driver.set_snapshot_log_bytes(group.snapshot_log_bytes);
    driver.register_clients(own_clients);
    driver.register_clients(clients.clone());
    // This must follow `register_clients`, which gives the clients the address that this member is bound to.
    let clients = clients.with_local_member(id.index());

    let (commands, command_receiver) = mpsc::channel();
    let socket = environment.open_client_socket(&clients).map_err(OpenError::Thread)?;
    let probes = Probes::new(monitor, StatusClient::with_socket(socket, clients.clone()), id.index());
    let plants = driver.replica().config().plants;
    let admin = Admin { commands, queue, probes, timers, leaving, staying: Arc::default(), plants };
    Ok(Assembled {
        driver,
        commands: command_receiver,
        admin,
        clients,
        transport,
        status,
        watch,
        watchdog,
        notice_thread,
    })
}
