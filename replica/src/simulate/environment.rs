//! The simulated host, as a node sees it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use electrode::Endpoint;
use electrode::config::EndpointConfig;
use electrode::internal::model::Kernel;
use electrode::internal::simulation::{Clock, EndpointPlants, FastPath, udp_path};
use electrode::types::{OpNumber, View};

use super::bytecode::{self, Programs};
use super::check::Violation;
use super::encoder::SimEncoder;
use super::fault_profile::{MS, PAYLOAD_BYTES, Timeouts};
use super::kernel_path::{SimKernel, read_pinned_log};
use super::machine::{READ_CACHE_ENTRIES, new_kernel};
use super::storage::{WatchedStorage, write_files};
use super::transport::{SimSocket, SimTransport};
use super::volume::{Confirmed, NoPinnedLog, OPERATOR_SEGMENT_BYTES, SEGMENT_BYTES};
use super::watched_path::WatchedPath;
use super::world::{Shared, World, lock};
use crate::client::session;
use crate::client::socket::Socket;
use crate::config::ConfigError;
use crate::config::group::Group;
use crate::config::key_file::{KeyFile, KeyFileError};
use crate::config::lookups::Lookups;
use crate::core::ReplicaConfig;
use crate::core::identity::Entropy;
use crate::core::log::LogEntry;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::node::environment::Environment;
use crate::storage::encoder::Encoder;
use crate::storage::files::Files;
use crate::storage::{self, IfEmpty, PinnedLog, StorageError};

pub(super) struct SimEnvironment {
    shared: AssertUnwindSafe<Shared>,
    node: usize,
}

impl SimEnvironment {
    pub(super) fn of(shared: &Shared, node: usize) -> Arc<dyn Environment> {
        Arc::new(Self { shared: AssertUnwindSafe(shared.clone()), node })
    }
}

impl fmt::Debug for SimEnvironment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host {}", self.node)
    }
}

/// The kernel log that a dead process has pinned. The planted bug ignores its entries.
pub(super) struct PinnedKernel(pub Kernel, pub PlantedBugs);

impl PinnedLog for PinnedKernel {
    fn path(&self) -> &Path {
        NoPinnedLog.path()
    }

    fn entries_after(&self, end: OpNumber, view: View) -> Result<Option<Vec<LogEntry>>, StorageError> {
        Ok(if self.1.has(PlantedBug::PinnedLogIgnored) {
            Some(Vec::new())
        } else {
            read_pinned_log(&self.0, end, view)
        })
    }
}

impl Environment for SimEnvironment {
    fn read_config(&self, _: &Path) -> Result<Vec<u8>, ConfigError> {
        let mut group = lock(&self.shared).config_of(self.node);
        // `adjust_group` restores these.
        copy_limits(&Group::new(1, group.replicas.clone()), &mut group);
        Ok(group.to_toml().into_bytes())
    }

    fn read_keys(&self, _: &Path, _: &Group) -> Result<KeyFile, KeyFileError> {
        let mut world = lock(&self.shared);
        world.nodes[self.node].key_step_read = world.keys.step;
        Ok(world.keys.key_file())
    }

    fn has_file(&self, dir: &Path, name: &str) -> io::Result<bool> {
        Ok(self.read_file(dir, name).is_ok())
    }

    fn read_file(&self, _: &Path, name: &str) -> io::Result<Vec<u8>> {
        lock(&self.shared).nodes[self.node].volume.files.read(name)
    }

    fn write_file(&self, _: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
        lock(&self.shared).nodes[self.node].volume.files.create(name)?.write(bytes)
    }

    fn open_directory(&self, _: &Path) -> Result<Arc<dyn Files>, StorageError> {
        Ok(Arc::new(lock(&self.shared).nodes[self.node].volume.files.clone()))
    }

    fn open_storage(
        &self,
        files: Arc<dyn Files>,
        _: &Path,
        settings: storage::Settings,
    ) -> Result<storage::Opened, StorageError> {
        let (shared, node) = (self.shared.clone(), self.node);
        let (entropy, bugs, pinned) = {
            let mut world = lock(&shared);
            (world.draw_entropy(node), world.bugs, world.nodes[node].pinned_log.clone())
        };
        let pinned = pinned.map(|kernel| PinnedKernel(kernel, bugs));
        let pinned = pinned.as_ref().map_or(&NoPinnedLog as &dyn PinnedLog, |pinned| pinned);
        let segment_bytes =
            if lock(&shared).profile.has_operator { OPERATOR_SEGMENT_BYTES } else { SEGMENT_BYTES };
        let open = || settings.open_simulated(files, pinned, entropy, bugs, segment_bytes);
        let (opened, stepper) = write_files(&shared, node, ("opening the directory", true), open)?;

        let mut world = lock(&shared);
        if settings.if_empty == IfEmpty::New && !opened.is_first_start {
            world.report(Err(Violation::new(
                "C31",
                node,
                "a bootstrap opens a directory whose group has formed",
            )));
        }
        let machine = &mut world.nodes[node];
        (machine.stepper, machine.pinned_log, machine.lost_power) = (stepper, None, false);
        (machine.volume.confirmed, machine.volume.has_failed_write) = (Confirmed::at_start(&opened), false);
        world.check_start(node, &opened);
        drop(world);
        let storage = Box::new(WatchedStorage { shared, node, inner: opened.storage, save: None });
        Ok(storage::Opened { storage, ..opened })
    }

    fn open_endpoint(
        &self,
        mut config: EndpointConfig,
        pinned_log: Option<&Path>,
    ) -> electrode::Result<Endpoint> {
        let (mut world, node) = (lock(&self.shared), self.node);
        config.answers = config.answers.min(READ_CACHE_ENTRIES);
        config.offloads.fast_ack |= world.asks_for_kernel_log(node);
        if !world.profile.has_operator {
            config.payload_bytes_max = Some(PAYLOAD_BYTES[1]);
            config.slot_payload_bytes = Some(world.profile.slot_bytes(node, world.nodes[node].starts));
        }
        let now = world.nodes[node].clock.share(world.now);
        let clock = match world.profile.wrong_clock {
            Some((wrong, ahead_ms)) if wrong == node => Clock::Wrong { now, ahead_ms },
            _ => Clock::Virtual(now),
        };
        let clock = Clock::Drifting { of: Box::new(clock), per_mille: world.profile.clock_rate(node) };
        let path = if world.profile.udp_only {
            udp_path()
        } else {
            attach_programs(&self.shared, &mut world, node, &config)?
        };
        world.nodes[node].incarnation = config.incarnation;
        world.nodes[node].pins_log = pinned_log.is_some() && !world.profile.udp_only;
        let bugs = endpoint_bugs(world.bugs);
        drop(world);

        let transport = Box::new(SimTransport { shared: self.shared.clone(), node });
        let mut endpoint = Endpoint::open_simulated(config, transport, path, clock, bugs)?;
        pinned_log.map_or(Ok(()), |path| endpoint.pin_log(path))?;
        Ok(endpoint)
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn Socket>> {
        Ok(SimSocket::bind(&self.shared, self.node, address.port()))
    }

    fn open_client_socket(&self, _: &session::Group) -> io::Result<Arc<dyn Socket>> {
        Ok(SimSocket::bind(&self.shared, self.node, 0))
    }

    fn has_address(&self, address: SocketAddr) -> bool {
        lock(&self.shared).nodes[self.node].addr.ip() == address.ip()
    }

    fn look_up(&self, hosts: Vec<String>, results: &Lookups) {
        let mut world = lock(&self.shared);
        hosts.into_iter().for_each(|name| world.start_lookup(self.node, name, results));
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        work();
        Ok(())
    }

    fn state_bytes_max(&self, _: crate::node::memory::Sharing, _: &mut Vec<String>) -> Option<u64> {
        lock(&self.shared).clients.workload.state_bytes_max()
    }

    fn encoder(&self) -> Box<dyn Encoder> {
        Box::new(SimEncoder::new(self.shared.clone()))
    }

    fn planted_bugs(&self) -> PlantedBugs {
        lock(&self.shared).bugs
    }

    fn adjust_group(&self, group: &mut Group) {
        copy_limits(&lock(&self.shared).config, group);
    }

    fn adjust_replica(&self, config: &mut ReplicaConfig) {
        let world = lock(&self.shared);
        let profile = &world.profile;
        let Timeouts { leader_timeout_ns, view_change_timeout_ns, .. } = profile.times;
        config.lease_grant_ns_max = leader_timeout_ns;
        if !profile.grants_leases(self.node) {
            config.lease_grant_ns = 0;
        }
        config.view_change_timeout_ns = view_change_timeout_ns;
        config.formation_wait_ns = 20 * MS;
        // Retry a failed save without delay, because each attempt already takes virtual time.
        (config.save_again_ns, config.clock_step_ns) = (0, 0);
        config.log_bytes_max = profile.log_bytes_max;
        config.snapshot_bytes = profile.log_bytes_max as u64;
        config.plants = world.bugs;
        if profile.has_operator {
            // The production timers, about ten times as fast.
            (config.hello_ns, config.hello_max_ns, config.resend_max_ns) = (2 * MS, 100 * MS, 100 * MS);
            (config.formation_timeout_ns, config.lost_after_ns) = (300 * MS, 100 * MS);
            config.client_sessions_max = profile.client_sessions_max.unwrap_or(config.client_sessions_max);
            return;
        }
        (config.hello_ns, config.hello_max_ns, config.resend_max_ns) = (5 * MS, 40 * MS, 40 * MS);
        (config.formation_timeout_ns, config.lost_after_ns, config.step_down_ns) =
            (100 * MS, 2000 * MS, 600 * MS);
        if world.seed % 5 == 4 {
            config.unsynced_bytes_max = 2000;
        }
        config.jumbo_bytes_max = profile.slot_bytes(self.node, world.nodes[self.node].starts);
        (config.pipeline_batches, config.repair_ops) = (profile.pipeline_batches, profile.repair_ops);
        config.client_sessions_max = super::workload::CLIENT_SESSIONS_MAX;
    }
}

fn copy_limits(from: &Group, to: &mut Group) {
    (to.log_slots, to.quorum_window, to.payload_bytes_max) =
        (from.log_slots, from.quorum_window, from.payload_bytes_max);
}

impl World {
    /// Returns whether this start of a member has a kernel log even with `disk`, as with `fast_ack = true` or release 0.1.6.
    fn asks_for_kernel_log(&self, node: usize) -> bool {
        match self.seed % 5 {
            _ if self.scenario.is_some() => true,
            0 => (node + self.nodes[node].starts as usize).is_multiple_of(2),
            1 => true,
            _ => false,
        }
    }

    fn draw_entropy(&mut self, node: usize) -> Entropy {
        let (random, machine) = (self.rng.u64(..), &self.nodes[node]);
        if self.profile.has_operator {
            return Entropy { unix_ms: machine.epoch_ms + self.now / MS, random };
        }
        // Incarnations increase even after a restore, as those from a real clock do.
        // The low bits of the random number are the step from the directory's last incarnation.
        const STEP_MASK: u32 = 0xfff;
        let last = machine.volume.confirmed.incarnation & STEP_MASK;
        let step = (machine.starts - 1).saturating_sub(last);
        Entropy {
            unix_ms: 10 * u64::from(machine.starts),
            random: random & !u64::from(STEP_MASK) | u64::from(step),
        }
    }
}

/// Creates the kernel programs of a new incarnation (D1), and loads the bytecode if it is used.
fn attach_programs(
    shared: &Shared,
    world: &mut World,
    node: usize,
    config: &EndpointConfig,
) -> electrode::Result<Box<dyn FastPath>> {
    let is_atomic = world.programs != Programs::Stepped;
    let machine = &mut world.nodes[node];
    machine.kernel = new_kernel(config, world.bugs);
    let members = machine.kernel.config.members.clone();
    (machine.attached, machine.templates, machine.peer_addresses) = (true, 0, members.clone());
    let inner: Box<dyn FastPath> = if world.programs == Programs::Bytecode {
        let (object, path) = bytecode::load(world.seed, config, world.local_time(node))?;
        world.nodes[node].object = Some(object);
        path
    } else {
        let has_log = config.offloads.fast_ack;
        Box::new(SimKernel { shared: shared.clone(), node, members, stepped: !is_atomic, has_log })
    };
    Ok(Box::new(WatchedPath { shared: shared.clone(), node, inner, is_atomic }))
}

/// Selects the endpoint's planted bugs. Each field names the defect that the bug's ID stands for.
fn endpoint_bugs(bugs: PlantedBugs) -> EndpointPlants {
    EndpointPlants {
        append_beside_kernel: bugs.has(PlantedBug::AppendWhileGateOpen),
        single_vote_commits: bugs.has(PlantedBug::CommitOnSingleAck),
        count_by_bits: bugs.has(PlantedBug::AckBitsIgnoreRound) || bugs.has(PlantedBug::UntaggedMaxima),
        no_scan: bugs.has(PlantedBug::QuorumWithoutRecount),
        same_epoch: bugs.has(PlantedBug::GateReopensWithOldEpoch),
    }
}
