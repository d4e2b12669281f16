//! Opens a member's data directory and endpoint, and builds its driver from the stored state.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use electrode::auth::Keys;
use electrode::config::{Acks, EndpointConfig};
use electrode::types::{OpNumber, ReplicaId};
use electrode::{Choice, Endpoint};

use crate::backup::{BackupError, Restore, marked_restore};
use crate::client::session;
use crate::config::group::Group;
use crate::config::key_file::KeyFileError;
use crate::config::{ConfigError, Durability, Unprotected};
use crate::core::service::Service;
use crate::core::snapshot::encoded::ReadChunks;
use crate::core::{ReplicaConfig, StartError};
use crate::machine::on_disk::{CHECKPOINT_BYTES, Lifetime, MachineError};
use crate::machine::{Factory, StateMachine};
use crate::node::addresses;
use crate::node::driver::{Driver, DriverError, MemberParts, NodeParts};
use crate::node::environment::{self, Environment};
use crate::node::key_source::KeySource;
use crate::node::memory;
use crate::node::process_nodes::{self, FREE_DESCRIPTORS_MIN, Tenant};
use crate::node::settings::apply_timing;
use crate::storage::{self, IfEmpty, MemoryStorage, RestoringFiles, StorageError, first_start};

/// Why a member cannot start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The index is not in the configuration.
    #[error("there is no member {id}: the configuration lists members 0 to {}", members - 1)]
    NoSuchMember {
        /// The index.
        id: u8,
        /// The number of configured members.
        members: usize,
    },
    /// The durability mode needs a data directory, but none was set.
    #[error("durability {0} needs a data directory")]
    NoDirectory(Durability),
    /// No durability has been [chosen](Group::set_durability).
    #[error("{0}")]
    NoDurability(&'static str),
    /// Other hosts can reach the group, but it lacks a key file.
    #[error(transparent)]
    Unprotected(#[from] Unprotected),
    /// A member of a group beyond loopback has no data directory.
    #[error(
        "{0}, so this member needs a data directory, even with durability `memory`. Without one, it cannot tell a restart \
         from a first start, and the group could come back empty. If it has run without a directory, give it an empty one, \
         and start it once as a replacement"
    )]
    NoDirectoryOnNetwork(String),
    /// The log would be kept in memory or in a container's own layer, in a group beyond loopback.
    #[error(
        "{} To keep an existing group as it is, or for an experiment, set `protected = false` in cluster.toml",
        describe_volatile(dir, file_system, *durability)
    )]
    VolatileDirectory {
        /// The data directory.
        dir: PathBuf,
        /// The name of its file system.
        file_system: &'static str,
        /// The group's durability.
        durability: Durability,
    },
    /// The key file is unreadable or invalid.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The data directory is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The endpoint could not be opened.
    #[error(transparent)]
    Endpoint(#[from] electrode::Error),
    /// The configuration or the stored state is invalid.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The replica hit a fatal error while starting.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The replica's thread or its wake-up descriptor could not be created.
    #[error("cannot start the replica's thread: {0}")]
    Thread(std::io::Error),
    /// The member cannot be [restored](crate::Builder::restore) from a backup.
    #[error(transparent)]
    Restore(#[from] BackupError),
    /// The files of a [`DiskStateMachine`](crate::DiskStateMachine) cannot be opened, or do not match the log.
    #[error("cannot open the state machine in {}: {source}", dir.display())]
    StateMachine {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        source: MachineError,
    },
    /// A [`DiskStateMachine`](crate::DiskStateMachine) cannot run with these settings.
    #[error("a state machine on disk needs a data directory")]
    OnDiskSettings,
    /// The configuration file is unreadable or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The member's own address is unusable.
    #[error("cannot bind UDP {address}: {source}")]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The caller of [`Startup::wait`](crate::Startup::wait) cancelled the wait.
    #[error("the start was cancelled")]
    Cancelled,
    /// The process has too few free file descriptors.
    #[error(
        "this process has {open} open files of at most {limit}, and a node needs {FREE_DESCRIPTORS_MIN} more: raise the limit \
         with `ulimit -n` or systemd's LimitNOFILE, or run fewer groups in this process"
    )]
    Descriptors {
        /// The number of open descriptors.
        open: u64,
        /// The soft limit.
        limit: u64,
    },
    /// The application panicked while its state was created or loaded.
    #[error("cannot load the state: {0}")]
    Panicked(String),
}

impl OpenError {
    pub(crate) fn listen(group: &Group, id: u8) -> impl Fn(std::io::Error) -> Self + Copy + use<> {
        let address = group.listen_address(id).unwrap_or(group.replicas[usize::from(id)]);
        move |source| Self::Listen { address, source }
    }
}

fn describe_volatile(dir: &Path, file_system: &str, durability: Durability) -> String {
    let (dir, promise) = (dir.display(), format!("durability `{durability}` promises to keep the log"));
    match file_system {
        // A container gets a volume only by being created again, which deletes the directory. So the copy must come first.
        "overlay" => format!(
            "if {dir} holds data, first copy it out of the container, for example with `podman cp`. It is on an overlay file \
             system, which is deleted with its container, but {promise}: mount a volume there, and put the copy into it."
        ),
        _ => format!(
            "{dir} is on {file_system}, which a reboot empties, but {promise}: use a directory on a disk."
        ),
    }
}

const READ_CACHE_ENTRIES: u32 = 4096;
const RESET_WARNING: &str =
    "the data directory was created for another ID or configuration, but was never used, so it was reset";

type ChangeEndpoint = dyn FnOnce(&mut EndpointConfig) + Send;

/// The options that determine how a member is opened. [`Builder`](crate::Builder) documents them.
pub(crate) struct OpenOptions {
    pub environment: Arc<dyn Environment>,
    pub group: Group,
    pub id: u8,
    pub data_dir: Option<PathBuf>,
    pub kernel_logs: PathBuf,
    pub if_empty: IfEmpty,
    pub backup: Option<PathBuf>,
    pub waits_for_all: bool,
    pub state_bytes_max: Option<u64>,
    pub loss_window: Option<Duration>,
    pub is_on_disk: bool,
    pub one_machine: bool,
    pub read_cache: bool,
    pub keys: Option<KeySource>,
    pub endpoint: Option<Box<ChangeEndpoint>>,
}

impl OpenOptions {
    fn loss_window(&self) -> Duration {
        self.loss_window.or(self.group.loss_window).unwrap_or(storage::LOSS_WINDOW_DEFAULT)
    }

    pub(crate) fn new(group: Group, id: u8) -> Self {
        Self {
            environment: environment::system(),
            group,
            id,
            data_dir: None,
            kernel_logs: electrode::pinned_log::DIR.into(),
            // By default, an empty data directory is an error.
            if_empty: IfEmpty::Wrong,
            backup: None,
            waits_for_all: true,
            state_bytes_max: None,
            loss_window: None,
            is_on_disk: false,
            one_machine: false,
            read_cache: false,
            keys: None,
            endpoint: None,
        }
    }

    /// Sets the source of the keys, and returns the group of this member's clients, which follows those keys.
    pub(crate) fn attach_clients(&mut self) -> session::Group {
        let reads_at = self.group.follower_reads.then_some(self.id.into());
        let clients = session::Group::new(&self.group).reading_at(reads_at);
        // Clients get the key even if this member requires none, because others may require it already.
        self.keys = KeySource::of(&self.environment, &self.group, &clients);
        clients
    }

    /// Opens the directory and the endpoint, in this thread's network namespace. Nothing after this needs privileges.
    pub(crate) fn open(mut self) -> Result<Opened, OpenError> {
        let (members, id) = (self.group.replicas.len(), ReplicaId(self.id));
        if id.index() >= members {
            return Err(OpenError::NoSuchMember { id: self.id, members });
        }
        if self.is_on_disk && self.data_dir.is_none() {
            return Err(OpenError::OnDiskSettings);
        }
        if let Some((open, limit)) = self.environment.descriptor_shortage() {
            return Err(OpenError::Descriptors { open, limit });
        }
        self.group.check_member(&*self.environment, self.data_dir.as_deref())?;
        let needs_key = self.group.client_key_file.is_some();
        let key_file = self.keys.as_mut().map(KeySource::read_for_member).transpose()?;
        let bound = self.group.bind_address(self.id).map_err(OpenError::listen(&self.group, self.id))?;
        let mut restore = match &self.backup {
            Some(_) if self.if_empty == IfEmpty::Lost => return Err(BackupError::Replacement.into()),
            Some(file) => {
                self.if_empty = IfEmpty::New;
                Some(Restore::prepare(file, self.data_dir.as_deref())?)
            }
            None => None,
        };
        // D4: the directory's lock proves that the previous process has exited, and so that its eBPF programs have stopped.
        let (durability, config_hash) = (self.group.durability, self.group.config_hash());
        let open = |dir| {
            let files = self.environment.open_directory(dir)?;
            RestoringFiles::new(files, self.environment.planted_bugs()).map(Arc::new)
        };
        let files = self.data_dir.as_deref().map(open).transpose()?;
        let plants = self.environment.planted_bugs();
        let mut settings = storage::Settings {
            mode: durability,
            id,
            config_hash,
            if_empty: self.if_empty,
            loss_window: self.loss_window(),
            acks_after_sync: self.group.adaptive_sync,
        };
        if let Some(files) = &files {
            settings.if_empty = first_start::decide(&**files, settings, plants)?;
            if restore.is_none() {
                restore = marked_restore(&**files, settings.if_empty)?;
            }
        }
        let is_bootstrap = settings.if_empty == IfEmpty::New && restore.is_none() && !self.group.joins;
        let reset =
            |files: &RestoringFiles| storage::reset_if_unused(files, durability, id, config_hash, plants);
        let former_mode = files.as_deref().filter(|_| is_bootstrap).map(reset).transpose()?.flatten();
        if let (Some(Durability::Process), Some(dir)) = (former_mode, &self.data_dir)
            && durability != Durability::Process
        {
            // No later start would free the pinned log.
            let _ = storage::KernelLog::forget(dir, &self.kernel_logs);
        }
        let mut stored = match &files {
            Some(files) => {
                let stored = self.environment.open_storage(files.clone(), &self.kernel_logs, settings)?;
                first_start::remove_mark(&**files)?;
                if restore.is_none() {
                    first_start::remove_backup(&**files)?;
                }
                stored
            }
            None => MemoryStorage::without_directory(id, config_hash),
        };
        if former_mode.is_some() {
            stored.warnings.push(RESET_WARNING.into());
        }
        if let Some(restore) = &restore {
            restore.claim(&mut stored)?;
        } else if stored.is_first_start && stored.meta.is_restored() {
            // The metadata records a restore, but the member has not completed its first start (`is_first_start`).
            return Err(BackupError::Unfinished(self.data_dir.unwrap_or_default()).into());
        }
        let mut config = endpoint_config(&self.group, id, bound, self.read_cache);
        config.incarnation = stored.persisted.incarnation;
        if let Some(change) = self.endpoint.take() {
            change(&mut config);
        }
        stored.warnings.extend(key_file.as_ref().and_then(|file| file.speed_warning()).map(String::from));
        config.keys = key_file.map(|file| file.keys());
        config.client_keys = config.keys.as_ref().filter(|_| needs_key).map(Keys::for_clients);
        let mut endpoint =
            self.environment.open_endpoint(config, stored.kernel_log.as_ref().map(|log| log.path()))?;
        endpoint.send_on_two_threads(self.group.leader_threads > 1)?;
        if self.group.client_path
            && let Err(error) = endpoint.enable_client_path()
        {
            stored.warnings.push(format!("client_path has no effect: {error}"));
        }
        if let Some(log) = &mut stored.kernel_log
            && endpoint.logs_in_kernel()
        {
            log.mark_in_use()?;
        }
        let replicas = &self.group.replicas;
        let colocated =
            if self.one_machine { members } else { memory::colocated_members(replicas, id.index()) };
        let map_bytes = colocated as u64 * endpoint.map_bytes();
        let tenant = Tenant::new(config_hash, memory::Sharing { members: colocated, map_bytes });
        let explicit = self.state_bytes_max.or(self.group.state_bytes_max);
        self.state_bytes_max = explicit.or_else(|| {
            self.environment.state_bytes_max(process_nodes::sharing(colocated), &mut stored.warnings)
        });
        Ok(Opened {
            options: self,
            tenant: Some(tenant),
            has_default_limit: explicit.is_none(),
            files,
            stored,
            restore,
            endpoint,
        })
    }
}

/// A member whose directory is locked and whose endpoint is open. It needs no more privileges.
pub(crate) struct Opened {
    pub(crate) options: OpenOptions,
    pub(in crate::node) tenant: Option<Tenant>,
    /// Whether the state limit is derived from the memory.
    pub(crate) has_default_limit: bool,
    files: Option<Arc<RestoringFiles>>,
    stored: storage::Opened,
    restore: Option<Restore>,
    endpoint: Endpoint,
}

impl Opened {
    /// Returns a line for each repair of the data directory, and for each setting that has no effect.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.stored.warnings
    }

    /// Returns the endpoint.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the chosen backend, and the reason.
    pub(crate) fn choice(&self) -> &Choice {
        self.endpoint.choice()
    }

    /// Returns the key source.
    pub(crate) fn keys(&self) -> Option<&KeySource> {
        self.options.keys.as_ref()
    }

    /// Loads the stored state, and creates the driver.
    pub(in crate::node) fn into_driver(
        self,
        factory: Factory<Box<dyn StateMachine>>,
        node: NodeParts,
    ) -> Result<Box<Driver>, OpenError> {
        let Self { options, files, mut stored, restore, mut endpoint, .. } = self;
        let loss_window = options.loss_window();
        let OpenOptions { environment, group, id, waits_for_all, state_bytes_max, keys, data_dir, .. } =
            options;
        let mut config = replica_config(&group, ReplicaId(id), stored.persisted.incarnation);
        config.waits_for_all = waits_for_all;
        config.payload_bytes_max = group.payload_bytes_max as usize;
        config.jumbo_bytes_max = group.prepare_bytes_max() as usize;
        config.has_read_cache = endpoint.read_cache().is_some();
        config.supports_gso = endpoint.supports_gso();
        config.follower_reads = group.follower_reads;
        config.recover_at_ns = endpoint.previous_incarnation_expiry_ns();
        environment.adjust_replica(&mut config);

        let mut machine = factory.make();
        if let Some(files) = files.as_ref().filter(|_| !stored.is_first_start) {
            let mut batches = stored.storage.stored_batches();
            let sample = stored.log.iter().take(storage::machine_file::SAMPLE_COMMANDS);
            let sample: Result<Vec<_>, _> =
                sample.map(|entry| Ok(batches.load(entry)?.into_owned())).collect();
            storage::machine_file::check(&**files, &machine, &sample.map_err(DriverError::Fatal)?)?;
        }
        let durable = group.durability != Durability::Memory;
        // If an earlier attempt already restored an on-disk machine, reuse its files instead of restoring the backup again.
        let has_files = stored.snapshot.is_some() && machine.as_on_disk().is_some();
        let mut loaded = match restore.filter(|_| !has_files) {
            Some(restore) => Some(restore.install(factory.make(), &mut stored, durable)?),
            None => load_snapshot(
                &mut stored,
                &factory,
                config.client_sessions_max,
                data_dir.clone().unwrap_or_default(),
            )?,
        };
        let mut state_dirs = None;
        if let Some(machine) = loaded.as_mut().map_or(machine.as_on_disk(), |(service, _)| service.on_disk())
        {
            let dir = data_dir.clone().unwrap_or_default();
            machine.open().map_err(|source| OpenError::StateMachine { dir, source })?;
            state_dirs =
                Some(Arc::clone(machine.directories())).filter(|dirs| dirs.lifetime != Lifetime::Temporary);
        }

        let machine_id = machine.machine_id();
        let factory = factory.starting_with(machine);
        if state_dirs.is_some() {
            config.snapshot_bytes = config.snapshot_bytes.min(CHECKPOINT_BYTES);
        }
        // The snapshot is already decoded.
        stored.snapshot = None;
        let stored_state = stored.load_into(&mut config);
        let mut replica = crate::core::Replica::start_loaded(
            endpoint.now_ns(),
            config,
            stored_state,
            factory,
            loaded,
            stored.storage.stored_batches(),
        )?;
        replica.set_read_leases(group.read_leases);
        if group.durability == Durability::Process {
            replica.configure_syncs(group.adaptive_sync, group.auto_recover);
        }
        if let Some(bytes) = state_bytes_max {
            replica.set_state_bytes_max(bytes);
        }
        replica.set_request_timeout(group.timeouts.request_timeout_ms);
        let recorded = files.as_ref().map(|files| storage::machine_file::record(&**files, machine_id));
        let (storage, pinned_log, encoder) = (stored.storage, stored.kernel_log, environment.encoder());
        let member = MemberParts {
            group,
            endpoint,
            replica,
            storage,
            files,
            pinned_log,
            state_dirs,
            keys,
            loss_window,
            encoder,
        };
        // Without optimisation, every frame that the driver passes through would hold several copies of it.
        let mut driver = Box::new(Driver::new(member, node)?);
        if let Some(Err(error)) = recorded {
            // A full disk must not stop a member in `memory` mode. The next start tries again.
            driver.warn(&format!("cannot record the state machine in the data directory: {error}"));
        }
        Ok(driver)
    }
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened")
            .field("id", &ReplicaId(self.options.id))
            .field("choice", self.choice())
            .finish_non_exhaustive()
    }
}

/// Streams the stored snapshot, if there is one, into a new machine.
fn load_snapshot<M: StateMachine>(
    stored: &mut storage::Opened,
    factory: &Factory<M>,
    client_sessions_max: usize,
    dir: PathBuf,
) -> Result<Option<(Service<M>, OpNumber)>, OpenError> {
    let Some((expected, _)) = stored.snapshot.take() else { return Ok(None) };
    let reader = stored.storage.open_snapshot()?.expect("the storage was opened with a snapshot");
    let total_bytes = reader.limit();
    let mut chunks = ReadChunks::new(reader, total_bytes);
    let restored = Service::restore_chunks(factory.make(), &mut chunks, total_bytes, client_sessions_max);
    chunks.finish().map_err(StorageError::io("reading the snapshot in", dir))?;
    let (service, op) = restored.map_err(StartError::from)?;
    if op == expected { Ok(Some((service, op))) } else { Err(StartError::Misnamed(op).into()) }
}

impl Group {
    /// Returns the backend and hook that `member` would choose if this thread started it, and why.
    /// It binds no port, attaches nothing and sends nothing.
    ///
    /// # Errors
    ///
    /// Fails if there is no such member, or if it could not open its endpoint on this host.
    pub fn predict_choice(&self, member: u8) -> Result<Choice, OpenError> {
        if usize::from(member) >= self.replicas.len() {
            return Err(OpenError::NoSuchMember { id: member, members: self.replicas.len() });
        }
        let bound = self.bind_address(member).map_err(OpenError::listen(self, member))?;
        // The choice does not depend on the keys, so they are not read.
        let mut config = endpoint_config(self, ReplicaId(member), bound, true);
        config.protected = false;
        Ok(Endpoint::predict_choice(&config)?)
    }
}

fn endpoint_config(group: &Group, id: ReplicaId, bound: SocketAddr, read_cache: bool) -> EndpointConfig {
    let mut endpoint = EndpointConfig::new(group.replicas.clone(), id);
    endpoint.group = group.group;
    endpoint.config_hash = group.config_hash();
    endpoint.protected = group.protected;
    // The handshake supplies the peers' incarnations.
    endpoint.peer_incarnation = 0;
    endpoint.may_grow = true;
    endpoint.offloads = group.active_offloads();
    endpoint.log_slots = group.log_slots;
    // A member must be able to forward any batch in its log, regardless of its own `mtu`.
    endpoint.payload_bytes_max = Some(endpoint.jumbo_room(usize::MAX));
    endpoint.slot_payload_bytes = Some(group.prepare_bytes_max() as usize);
    endpoint.quorum_window = group.quorum_window;
    endpoint.acks = if group.durability == Durability::Disk { Acks::ByCaller } else { Acks::OnReceipt };
    endpoint.busy_poll = Duration::from_micros(group.timeouts.busy_poll_us);
    for (member, address) in
        addresses::for_endpoint(&group.replicas, id.index(), bound).into_iter().enumerate()
    {
        // Without a host name, an unspecified address is a mistake, which the endpoint reports.
        if member == id.index() || group.host_names.addresses.contains_key(&member) {
            endpoint.members[member] = address;
        }
    }
    if read_cache && group.read_leases && group.kernel_reads {
        // `answers` is the capacity of the kernel read cache.
        endpoint.answers = READ_CACHE_ENTRIES;
    }
    endpoint
}

pub(crate) fn replica_config(group: &Group, me: ReplicaId, incarnation: u32) -> ReplicaConfig {
    let mut replica = ReplicaConfig::new(me, group.voters(), incarnation, group.config_hash());
    replica.learners = group.observers;
    replica.window_ops = group.window_ops();
    replica.durable = group.durability != Durability::Memory;
    apply_timing(&mut replica, group);
    // The duration of a lease grant. It does not depend on `read_leases`, because the leader's setting may differ.
    replica.lease_grant_ns = replica.lease_grant_ns_max.min(replica.leader_timeout_ns);
    replica
}
