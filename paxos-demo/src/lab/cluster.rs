//! A local cluster: one child process per replica, in network namespaces or on loopback. Everything is cleaned up on drop.
//!
//! ```text
//!   this process ── RESP listeners on 127.0.0.1 (opened before a child enters its namespace)
//!     ├─ replica 0 (child) in host 0 ─┐
//!     ├─ replica 1 (child) in host 1 ─┼─ bridge (a namespace as well)
//!     └─ clients            in host N ┘
//! ```

mod dir;
mod error;
mod kernel_logs;
pub mod process;
mod program;
pub mod ready;
mod settings;
mod spec;
pub mod supervise;
mod topology;
pub mod xdp_ports;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use electrode::fabric::{EmulatedLinks, Fabric};

use self::dir::Dir;
pub use self::error::ClusterError;
use self::kernel_logs::KernelLogs;
use self::process::ReplicaProcess;
use self::settings::ConfigFiles;
pub use self::spec::Spec;
pub use self::topology::Placement;
use self::topology::{Topology, check_ports, create_topology, loopback_addresses};
use self::xdp_ports::XdpPorts;
use crate::lab::stop::Stop;
use crate::lab::sync_delay::DiskArgs;
use crate::lab::testbed::LinkArgs;
use crate::server::choices::BackendChoice;
use crate::server::privileges;
use crate::store::client::{Client, open_socket};
use crate::store::session::Group;
use electrode_replica::internal::client::NodeStatus;
use electrode_replica::internal::config::edit;
use electrode_replica::{Durability, RoleName};

/// The replicas' port on their virtual hosts. Groups that share hosts use consecutive ports.
const PORT: u16 = 7100;
/// The key file, in the cluster's directory.
const KEY_FILE: &str = "keys.toml";
/// The client key file. If it exists next to the key file, the replicas require clients to authenticate with it.
const CLIENT_KEY_FILE: &str = "clients.toml";
/// How long a group may take to start. On a busy emulated machine, the kernel needs over a minute to verify the programs.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// How long one status query waits while the group starts. The timeout is short at first, so that a replica's exit is
/// noticed early. It doubles after each missing reply, because a late reply does not count for the next query.
const READY_QUERY_TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(3);
/// How long a graceful stop may take, including the wait until it is safe.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// A running group. Dropping it stops the replicas, then removes their network and temporary directory.
#[derive(Debug)]
pub struct Cluster {
    // Field order matters: the processes must be dropped before their hosts and files.
    replicas: Vec<Option<ReplicaProcess>>,
    /// Whether each replica has run before, in this cluster or an earlier one in the same directory.
    has_started: Vec<bool>,
    programs: Vec<PathBuf>,
    /// Whether each replica has lost its data directory since its last start.
    wiped: Vec<bool>,
    links: Option<EmulatedLinks>,
    disks: DiskArgs,
    _xdp_ports: XdpPorts,
    _port_reservations: Vec<UnixDatagram>,
    topology: Topology,
    kernel_logs: KernelLogs,
    settings: ConfigFiles,
    dir: Dir,
    spec: Spec,
    config: electrode_replica::Group,
}

impl Cluster {
    /// Starts a group and waits until every replica is ready. The children die with the calling thread.
    pub fn start(spec: Spec, stop: &Stop) -> Result<Self, ClusterError> {
        Self::start_on(spec, &LinkArgs::default(), stop)
    }

    /// Like [`Cluster::start`], with these links between the replicas.
    pub(super) fn start_on(spec: Spec, links: &LinkArgs, stop: &Stop) -> Result<Self, ClusterError> {
        Self::start_with(spec, links, DiskArgs::default(), false, stop)
    }

    /// Like [`Cluster::start_on`], with these disks.
    pub(super) fn start_with(
        spec: Spec,
        links: &LinkArgs,
        disks: DiskArgs,
        has_client_path: bool,
        stop: &Stop,
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self::prepare(spec, disks)?;
        if has_client_path {
            let mut group = electrode_replica::Group::load(cluster.config_path())?;
            group.set_client_path(true);
            group.save(&cluster.config_path())?;
        }
        cluster.emulate_links(links)?;
        for id in 0..cluster.spec.replicas {
            cluster.spawn(id)?;
        }
        cluster.await_ready(READY_TIMEOUT, stop)?;
        cluster.settings.commit();
        Ok(cluster)
    }

    /// Replaces the direct links between the replicas with emulated ones, if `links` asks for emulation.
    pub(super) fn emulate_links(&mut self, links: &LinkArgs) -> Result<(), ClusterError> {
        match &self.topology {
            _ if !links.is_emulated() => {}
            Topology::Fabric(fabric) => self.links = links.apply(fabric, self.spec.replicas)?,
            Topology::Loopback { reason } => {
                return Err(ClusterError::system("emulate links")(io::Error::other(reason.clone())));
            }
        }
        Ok(())
    }

    fn prepare(spec: Spec, disks: DiskArgs) -> Result<Self, ClusterError> {
        if let Some(first) = spec.resp_port {
            check_ports(first, spec.replicas)?;
        }
        let topology = create_topology(&spec)?;
        let mut port_reservations = Vec::new();
        let addresses = match &topology {
            Topology::Fabric(fabric) => {
                let address = |id| (fabric.host(spec.host_of(id)).addr(), PORT + spec.group_index()).into();
                (0..spec.replicas).map(address).collect()
            }
            Topology::Loopback { .. } => match previous_addresses(&spec) {
                Some(addresses) => addresses,
                None => loopback_addresses(spec.replicas, &mut port_reservations)
                    .map_err(ClusterError::system("find free ports on 127.0.0.1"))?,
            },
        };
        let xdp_ports = match &topology {
            Topology::Fabric(fabric) => XdpPorts::prepare(fabric, spec.replicas, spec.hook),
            Topology::Loopback { .. } => Ok(XdpPorts::default()),
        }
        .map_err(ClusterError::XdpPorts)?;
        let mut config = electrode_replica::Group::new(1 + u32::from(spec.group_index()), addresses);
        config.observers = spec.learners;
        config.set_durability(spec.durability);
        // No other machine can reach the virtual hosts.
        config.protected = false;
        spec.offloads.into_iter().for_each(|offloads| config.set_offloads(offloads));
        config.batching = spec.batching;
        config.read_leases = spec.read_leases;
        config.kernel_reads = spec.kernel_reads;
        config.follower_reads = spec.follower_reads;
        config.leader_threads = spec.leader_threads;
        config.timeouts = spec.timeouts;
        config.log_slots = spec.log_slots;
        config.mtu = spec.mtu;
        config.quorum_window = config.quorum_window.min(spec.log_slots);
        config.key_file = spec.authenticated.then(|| KEY_FILE.into());
        // Validate once here, instead of letting every replica fail.
        electrode_replica::Group::parse(&config.to_toml())?;

        let kernel_logs = KernelLogs::prepare(&spec)?;
        let dir = if disks.is_emulated() { Dir::in_memory()? } else { Dir::new(spec.data_dir.as_deref())? };
        if let (Some(_), Dir::Temporary(dir)) = (&spec.user, &dir) {
            // A temporary directory is private, but the replicas must reach their subdirectories.
            std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o711))
                .map_err(ClusterError::system(format!("set the permissions of {}", dir.path().display())))?;
        }
        let fabric = match &topology {
            Topology::Fabric(fabric) => Some(&**fabric),
            Topology::Loopback { .. } => None,
        };
        let (key_file, client_key_file) = (dir.path().join(KEY_FILE), dir.path().join(CLIENT_KEY_FILE));
        let create_keys = || -> Result<(), ClusterError> {
            if spec.authenticated && !key_file.exists() {
                edit::apply(&key_file, edit::Step::New, Some(spec.encrypted))?;
                if let Some(user) = &spec.user {
                    privileges::chown_to_user(user, &key_file)?;
                }
            }
            Ok(())
        };
        if spec.encrypted {
            create_keys()?;
            edit::write_client_keys(&key_file, &client_key_file)?;
        }
        config.client_key_file =
            std::path::absolute(&client_key_file).ok().filter(|file| spec.authenticated && file.exists());
        Group::with_key_of(&config)?;
        let settings = ConfigFiles::write(dir.path(), &config, fabric)?;
        create_keys()?;
        let replicas = (0..spec.replicas).map(|_| None).collect();
        let has_started = (0..spec.replicas)
            .map(|id| {
                data_dir(dir.path(), id).join(electrode_replica::internal::storage::STATE_FILE).exists()
            })
            .collect();
        let programs = vec![spec.program.clone(); spec.replicas];
        Ok(Self {
            replicas,
            has_started,
            programs,
            wiped: vec![false; spec.replicas],
            links: None,
            disks,
            _xdp_ports: xdp_ports,
            _port_reservations: port_reservations,
            topology,
            kernel_logs,
            settings,
            dir,
            spec,
            config,
        })
    }

    fn spawn(&mut self, id: usize) -> Result<(), ClusterError> {
        let data_dir = data_dir(self.dir.path(), id);
        match (std::fs::create_dir(&data_dir), &self.spec.user) {
            (Ok(()), Some(user)) => privileges::chown_to_user(user, &data_dir)?,
            (Ok(()), None) => {}
            // An existing directory keeps its owner. A replica that cannot use it reports that itself.
            (Err(error), _) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            (Err(error), _) => {
                return Err(ClusterError::system(format!("create {}", data_dir.display()))(error));
            }
        }
        let mut command = Command::new(&self.programs[id]);
        command.arg("replica").arg("--config").arg(self.config_path());
        command.arg("--id").arg(id.to_string()).arg("--backend").arg(self.backend().as_str());
        command.arg("--hook").arg(self.spec.hook.as_str()).arg("--data-dir").arg(&data_dir);
        command.arg("--tc").arg(self.spec.tc.as_str());
        if let Some(user) = &self.spec.user {
            command.arg("--user").arg(user);
        }
        if self.spec.durability == Durability::Process {
            command.arg("--kernel-logs").arg(self.kernel_logs.path());
        }
        command.args(self.disks.member_options(id));
        if !self.has_started[id] {
            // Pass the flag only on the first start. Later, it would let a replica that has lost its disk
            // start as if it were new (D6).
            command.arg("--bootstrap");
            self.has_started[id] = true;
        }
        if std::mem::take(&mut self.wiped[id]) {
            command.arg("--replace");
        }
        if let Some(resp) = self.resp_address(id) {
            command.arg("--resp").arg(resp.to_string());
        }
        if let Topology::Fabric(fabric) = &self.topology {
            let host = fabric.host(self.spec.host_of(id));
            command.arg("--interface").arg(host.interface()).arg("--netns").arg(host.netns().path());
        }
        let process = ReplicaProcess::spawn(command, &self.log_path(id))
            .map_err(ClusterError::system(format!("start replica {id}")))?;
        self.replicas[id] = Some(process);
        Ok(())
    }

    fn log_path(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("replica-{id}.log"))
    }

    /// Waits until every replica is in normal operation. Fails if one exits.
    pub fn await_ready(&mut self, timeout: Duration, stop: &Stop) -> Result<(), ClusterError> {
        let start = Instant::now();
        let (mut client, mut query_timeout) = (self.client()?, *READY_QUERY_TIMEOUT.start());
        loop {
            if stop.requested() {
                return Err(ClusterError::Interrupted);
            }
            self.check_alive()?;
            let statuses =
                client.statuses(query_timeout).map_err(ClusterError::system("query the status"))?;
            if statuses.iter().any(Option::is_none) {
                query_timeout = (2 * query_timeout).min(*READY_QUERY_TIMEOUT.end());
            }
            let not_ready = statuses.iter().position(|status| !status.as_ref().is_some_and(is_ready));
            let Some(first_not_ready) = not_ready else { return Ok(()) };
            if start.elapsed() > timeout {
                return Err(ClusterError::NotReady {
                    waited_s: start.elapsed().as_secs(),
                    state: describe(&statuses),
                    silent: first_not_ready,
                    log: self.replicas[first_not_ready]
                        .as_ref()
                        .map_or_else(String::new, ReplicaProcess::log_tail),
                });
            }
            stop.pause(Duration::from_millis(10))?;
        }
    }

    /// Fails if a replica has exited.
    pub fn check_alive(&mut self) -> Result<(), ClusterError> {
        for (id, replica) in self.replicas.iter_mut().enumerate() {
            let Some(replica) = replica else { continue };
            if let Some(status) = replica.exited().map_err(ClusterError::system("poll a child process"))? {
                return Err(ClusterError::Died { id, status, log: replica.log_tail() });
            }
        }
        Ok(())
    }

    /// Returns whether a replica has exited or was never started.
    pub fn has_ended(&mut self, id: usize) -> bool {
        self.replicas[id].as_mut().is_none_or(|replica| !matches!(replica.exited(), Ok(None)))
    }

    /// Returns the replicas' backend. On loopback, `auto` means UDP, because local packets bypass the hooks.
    fn backend(&self) -> BackendChoice {
        match (&self.topology, self.spec.backend) {
            (Topology::Loopback { .. }, BackendChoice::Auto) => BackendChoice::Udp,
            (_, backend) => backend,
        }
    }

    /// Returns the group's configuration.
    pub fn config(&self) -> &electrode_replica::Group {
        &self.config
    }

    /// Returns the path of cluster.toml.
    pub fn config_path(&self) -> PathBuf {
        self.dir.path().join(settings::CONFIG_FILE)
    }

    /// Returns the path of the key file, if the group is authenticated.
    pub fn key_file(&self) -> Option<PathBuf> {
        self.spec.authenticated.then(|| self.dir.path().join(KEY_FILE))
    }

    /// Returns the client-side configuration.
    pub fn group(&self) -> Group {
        // The client key file was valid at startup. If it has become unreadable, fall back to a client
        // without a key, which the replicas will ignore.
        Group::with_key_of(&self.config).unwrap_or_else(|_| Group::new(&self.config))
    }

    /// Returns `bridge` or `loopback`.
    pub fn fabric_name(&self) -> &'static str {
        match self.topology {
            Topology::Fabric(_) => "bridge",
            Topology::Loopback { .. } => "loopback",
        }
    }

    /// Returns the reason why the replicas run on loopback, if they do.
    pub fn loopback_reason(&self) -> Option<&str> {
        match &self.topology {
            Topology::Fabric(_) => None,
            Topology::Loopback { reason } => Some(reason),
        }
    }

    /// Returns the virtual hosts, if any. Replica i runs on host i (rotated if groups share the hosts), and
    /// clients on the last host.
    pub fn fabric(&self) -> Option<&Fabric> {
        match &self.topology {
            Topology::Fabric(fabric) => Some(fabric),
            Topology::Loopback { .. } => None,
        }
    }

    /// Returns the PID of a running replica.
    pub fn pid(&self, id: usize) -> Option<u32> {
        self.replicas[id].as_ref().map(ReplicaProcess::pid)
    }

    /// Kills a replica, to simulate a crash.
    pub fn kill(&mut self, id: usize) -> io::Result<()> {
        self.replicas[id].take().map_or(Ok(()), |mut process| process.kill())
    }

    /// Deletes the data directory of a killed replica, which then restarts as a replacement.
    pub fn wipe(&mut self, id: usize) -> io::Result<()> {
        let dir = data_dir(self.dir.path(), id);
        if self.spec.durability == Durability::Process {
            self.kernel_logs.remove(&dir);
        }
        self.wiped[id] = true;
        std::fs::remove_dir_all(dir)
    }

    /// Stops a replica gracefully.
    pub fn stop_gracefully(&mut self, id: usize) {
        if let Some(mut process) = self.replicas[id].take() {
            process.stop_gracefully(STOP_TIMEOUT);
        }
    }

    /// Restarts a stopped replica with its data directory. The child dies with the calling thread.
    pub fn restart(&mut self, id: usize) -> Result<(), ClusterError> {
        if self.replicas[id].is_some() { Ok(()) } else { self.spawn(id) }
    }

    /// Sets the executable for a replica's future starts.
    pub fn use_program(&mut self, id: usize, program: PathBuf) {
        self.programs[id] = program;
    }

    /// Returns the last lines of a running replica's output.
    pub fn log_tail(&self, id: usize) -> Option<String> {
        self.replicas[id].as_ref().map(ReplicaProcess::log_tail)
    }

    /// Returns the address on which a replica serves Redis clients.
    pub fn resp_address(&self, id: usize) -> Option<SocketAddr> {
        self.spec.resp_port.map(|port| (Ipv4Addr::LOCALHOST, port + id as u16).into())
    }

    /// Opens a socket from which the group is reachable.
    pub fn client_socket(&self) -> Result<UdpSocket, ClusterError> {
        let open = || open_socket(&self.group());
        let socket = match &self.topology {
            Topology::Fabric(fabric) => fabric.host(self.spec.replicas).netns().run(open)?,
            Topology::Loopback { .. } => open(),
        };
        socket.map_err(ClusterError::system("open a client's socket"))
    }

    /// Opens a client of the group.
    pub fn client(&self) -> Result<Client, ClusterError> {
        Ok(Client::over(self.client_socket()?, self.group()))
    }

    /// Returns each replica's status, or `None` if it does not respond in time.
    pub fn statuses(&self, timeout: Duration) -> Result<Vec<Option<NodeStatus>>, ClusterError> {
        self.client()?.statuses(timeout).map_err(ClusterError::system("query the status"))
    }
}

impl Stop {
    /// Sleeps, and fails if the user interrupts.
    pub(super) fn pause(&self, duration: Duration) -> Result<(), ClusterError> {
        if self.sleep(duration) { Err(ClusterError::Interrupted) } else { Ok(()) }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.save_pinned_logs() {
            eprintln!(
                "warning: the last ops acknowledged by a crashed replica were not saved to its directory: {error}"
            );
        }
        process::end_all(self.replicas.iter_mut().flatten());
        if let (Dir::Temporary(dir), Durability::Process) = (&self.dir, self.spec.durability) {
            (0..self.spec.replicas).for_each(|id| self.kernel_logs.remove(&data_dir(dir.path(), id)));
        }
    }
}

/// Returns the loopback addresses of the previous cluster in this directory, because its stored state is tied to them.
fn previous_addresses(spec: &Spec) -> Option<Vec<SocketAddr>> {
    let previous = settings::load_previous(spec.data_dir.as_deref()?).ok()??.replicas;
    let fits = previous.len() == spec.replicas && previous.iter().all(|address| address.ip().is_loopback());
    fits.then_some(previous)
}

fn data_dir(dir: &Path, id: usize) -> PathBuf {
    dir.join(format!("replica-{id}"))
}

/// Returns whether a replica is in normal operation.
fn is_ready(status: &NodeStatus) -> bool {
    matches!(status.replica.role, RoleName::Leader | RoleName::Follower)
}

fn describe(statuses: &[Option<NodeStatus>]) -> String {
    let descriptions = statuses.iter().enumerate().map(|(id, status)| match status {
        Some(status) => format!("replica {id} is {:?} in view {}", status.replica.role, status.replica.view),
        None => format!("replica {id} does not respond"),
    });
    descriptions.collect::<Vec<_>>().join(", ")
}
