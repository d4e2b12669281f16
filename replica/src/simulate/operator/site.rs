//! The simulated deployment: advances the hosts and a client, one millisecond at a time.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use electrode::abi::Kind;
use electrode::simulation::{Clock, Transport};
use electrode::types::OpNumber;
use fastrand::Rng;

use super::host::{Host, Process, UPDATE_CONFIG, id};
use super::network::Network;
use super::oracle::{Oracle, Writes, check_retained};
use super::outages::Allowed;
use crate::client::session::Group;
use crate::config::{ClusterConfig, Durability};
use crate::core::ReplicaConfig;
use crate::core::identity::{BootstrapProbe, BootstrapProbeResult, Entropy};
use crate::core::plant::PlantedBugs;
use crate::core::status::RoleName;
use crate::node::startup::open::replica_config;
use crate::simulate::fault_profile::MS;
use crate::simulate::trace::Trace;
use crate::simulate::{Checked, Coverage, Setting};
use crate::storage::IfEmpty;
use crate::util::lock;
use crate::wire::history::Position;
use crate::wire::message::{ClientRequest, READ, ReplyStatus};
use crate::wire::sync::{SYNC, SyncRequest, SyncResponse, TimelineTag};

const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 1, 0, 1)), 9000);
/// The source address of the operator's requests. It is loopback, which members trust.
pub const OPERATOR_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9000);
const WRITE_INTERVAL_NS: u64 = 15 * MS;
const SYNC_INTERVAL_NS: u64 = 40 * MS;

pub struct Site {
    pub now: u64,
    clock: Arc<AtomicU64>,
    pub rng: Rng,
    pub trace: Trace,
    pub coverage: Coverage,
    bugs: PlantedBugs,
    /// The first cluster.toml.
    pub config: ClusterConfig,
    pub group: Group,
    log_bytes_max: usize,
    /// The members start with `--join`.
    pub uses_join: bool,
    pub hosts: Vec<Host>,
    /// The hosts' actual addresses.
    pub addresses: Vec<SocketAddr>,
    pub network: Network,
    pub oracle: Oracle,
    pub is_writing: bool,
    /// The client waits for durability at this interval, if at all.
    pub sync_every_ms: Option<u64>,
    /// The recovery that the current faults justify.
    pub allowed: Allowed,
    /// The member that acknowledged each write, in order, since the list was last cleared.
    pub serving_leaders: Vec<usize>,
    /// Datagrams for [`OPERATOR_ADDRESS`].
    pub operator_inbox: Vec<Vec<u8>>,
}

pub fn address(member: usize, subnet: u8) -> SocketAddr {
    ([10, 0, subnet, member as u8 + 1], 7000).into()
}

impl Site {
    pub fn new(seed: u64, setting: &Setting) -> Self {
        let mut rng = Rng::with_seed(seed);
        let initial_voters = setting.replicas.unwrap_or([1, 2, 3, 3][rng.usize(..4)]);
        let mut config =
            ClusterConfig::new(1, (0..initial_voters).map(|member| address(member, 0)).collect());
        config.durability = setting.durability.unwrap_or(if rng.u8(..4) == 0 {
            Durability::Process
        } else {
            Durability::Disk
        });
        (config.log_slots, config.quorum_window) = (64, 64);
        let timeouts = &mut config.timeouts;
        (timeouts.heartbeat_interval_ms, timeouts.leader_timeout_ms, timeouts.resend_timeout_ms) = (8, 30, 8);
        Self {
            now: 0,
            clock: Arc::default(),
            trace: Trace::new(setting.trace),
            coverage: Coverage::default(),
            bugs: setting.plants,
            group: Group::new(&config),
            log_bytes_max: [400, 2000, 1 << 20][rng.usize(..3)],
            uses_join: rng.bool(),
            hosts: (0..initial_voters)
                .map(|_| Host { configured: config.replicas.clone(), ..Host::default() })
                .collect(),
            addresses: config.replicas.clone(),
            network: Network::default(),
            oracle: Oracle::default(),
            is_writing: true,
            sync_every_ms: None,
            allowed: Allowed::Operator,
            serving_leaders: Vec::new(),
            operator_inbox: Vec::new(),
            config,
            rng,
        }
    }

    /// Returns the production settings, with timers about ten times as fast.
    fn replica_config(&self, member: usize) -> ReplicaConfig {
        ReplicaConfig {
            // The number of learners.
            observers: self.hosts[member].configured.len() - self.config.voters(),
            // The longest lease grant.
            vow_ns_max: 30 * MS,
            resend_max_ns: 100 * MS,
            hello_ns: 2 * MS,
            hello_max_ns: 100 * MS,
            formation_wait_ns: 20 * MS,
            formation_timeout_ns: 300 * MS,
            lost_after_ns: 100 * MS,
            clock_step_ns: 0,
            log_bytes_max: self.log_bytes_max,
            snapshot_bytes: self.log_bytes_max as u64,
            // The planted bugs.
            plants: self.bugs,
            ..replica_config(&self.config, id(member), 0)
        }
    }

    /// Starts a member that is down. `if_empty` decides how an empty data directory is treated, unless the members use `--join`.
    pub fn start(&mut self, member: usize, if_empty: IfEmpty) {
        let host = &mut self.hosts[member];
        if !host.is_down() {
            return;
        }
        host.messages.clear();
        (host.configured[member], host.started_at, host.is_retired) =
            (self.addresses[member], self.now, false);
        if self.uses_join && !host.volume.has_state() {
            trace!(self, "r{member} probes for an existing group");
            let probe = BootstrapProbe::new(&self.replica_config(member), self.rng.u64(..));
            self.hosts[member].process = Process::Joining(probe);
        } else {
            self.launch(member, if_empty);
        }
    }

    pub fn launch(&mut self, member: usize, empty: IfEmpty) {
        // `lives` counts process starts.
        self.coverage.lives += 1;
        let (config, host) = (self.replica_config(member), &mut self.hosts[member]);
        let entropy = Entropy { unix_ms: host.epoch_ms + self.now / MS, random: self.rng.u64(..) };
        let clock = Clock::Virtual(Arc::clone(&self.clock));
        host.messages.clear();
        if let Err(error) = host.launch(&self.config, config, empty, entropy, clock) {
            return self.exit(member, &error);
        }
        let replica = host.replica().expect("it runs");
        let ReplicaConfig { incarnation, born: storage_id, .. } = replica.config();
        trace!(
            self,
            "r{member} starts as incarnation {incarnation} of storage {storage_id}: {:?}",
            replica.log_report()
        );
    }

    fn exit(&mut self, member: usize, error: &dyn std::fmt::Display) {
        self.read_output(member);
        trace!(self, "r{member} exits: {error}");
        self.hosts[member].kill();
        self.hosts[member].messages = vec![error.to_string()];
    }

    fn read_output(&mut self, member: usize) {
        let host = &mut self.hosts[member];
        for message in lock(&host.output).drain(..) {
            trace!(self, "r{member}: {message}");
            self.coverage.views += u64::from(message.starts_with("leads view"));
            if message.starts_with("leads view") || message.starts_with("follows") {
                host.messages.retain(|earlier| earlier.contains("does not respond"));
            }
            host.messages.push(message);
        }
    }

    /// Returns whether both members run and are connected, and `from` knows the address of `to`.
    pub fn reaches(&self, from: usize, to: usize) -> bool {
        let runs =
            |member: usize| !self.hosts[member].is_down() && self.hosts[member].paused_until <= self.now;
        runs(from)
            && runs(to)
            && self.network.connects(from, to)
            && self.hosts[from].members().get(to) == Some(&self.addresses[to])
    }

    pub fn run(&mut self, ms: u64) -> Checked {
        (0..ms).try_for_each(|_| self.tick())
    }

    fn tick(&mut self) -> Checked {
        self.now += MS;
        self.clock.store(self.now, Ordering::Relaxed);
        for (to, (from, bytes)) in self.network.take_arrivals(self.now) {
            let member_at = |address| self.addresses.iter().position(|other| *other == address);
            if let Some(to) = member_at(to)
                && !self.hosts[to].is_down()
                && member_at(from).is_none_or(|from| self.network.connects(from, to))
            {
                self.hosts[to].socket.deliver(from, bytes);
            }
        }
        for member in 0..self.hosts.len() {
            if self.hosts[member].paused_until <= self.now {
                self.step_bootstrap_probe(member);
                self.step_replica(member)?;
            }
        }
        Ok(())
    }

    fn step_bootstrap_probe(&mut self, member: usize) {
        let Host {
            process: Process::Joining(probe),
            socket,
            configured: addresses,
            messages,
            started_at,
            ..
        } = &mut self.hosts[member]
        else {
            return;
        };
        let mut out = Vec::new();
        if self.now.is_multiple_of(10 * MS) {
            self.group.encode_short_status_request(probe.nonce(), &mut out);
            addresses.iter().filter(|to| **to != addresses[member]).for_each(|to| socket.send(*to, &out));
        }
        while let Some((from, bytes)) = socket.read() {
            if let Some(sender) = self.group.claimed_sender(&bytes) {
                probe.on_contact(self.now - *started_at, sender, addresses.len());
            }
            if let Some(reply) =
                self.group.parse(&bytes).and_then(|packet| probe.on_packet(packet, addresses.len()))
            {
                self.group.encode_payload(&reply, &mut out);
                socket.send(from, &out);
            }
        }
        for (to, bytes) in socket.take_sent() {
            self.network.send(self.now, &mut self.rng, addresses[member], to, bytes);
        }
        match probe.result(self.now - *started_at, addresses.len()) {
            BootstrapProbeResult::ExistingGroup => self.launch(member, IfEmpty::Lost),
            BootstrapProbeResult::NewGroup => {
                // The member cannot detect an existing group that is unable to contact it.
                let since = self.hosts[member].started_at;
                let is_contacted = (0..self.hosts.len()).any(|other| {
                    let host = &self.hosts[other];
                    self.reaches(other, member)
                        && host.started_at.max(host.paused_until).max(self.network.healed_at) <= since
                        && host.replica().is_some_and(|replica| {
                            replica.is_leading() && replica.peers().contains(id(member))
                        })
                });
                self.oracle.may_fork |= !is_contacted && self.oracle.acknowledged > 0;
                trace!(self, "r{member} bootstraps; detectable: {is_contacted}");
                self.launch(member, IfEmpty::New);
            }
            _ if messages.is_empty() => messages.push(UPDATE_CONFIG.into()),
            _ => {}
        }
    }

    fn step_replica(&mut self, member: usize) -> Checked {
        let (now, host) = (self.now, &mut self.hosts[member]);
        let Process::Running(driver, stepper) = &mut host.process else { return Ok(()) };
        // The client reaches every member, on both sides of a partition.
        let is_due = |interval| (now + member as u64 * MS).is_multiple_of(interval);
        if self.is_writing && driver.replica().is_leading() && is_due(WRITE_INTERVAL_NS) {
            let (command, mut out) = (&now.to_le_bytes(), Vec::new());
            self.group
                .encode_request(&ClientRequest { client: now, request: 1, attempt: 1, command }, &mut out);
            host.socket.deliver(CLIENT, out);
        }
        if driver.replica().is_leading() && self.sync_every_ms.is_some_and(|ms| is_due(ms * MS)) {
            let (request, command, mut out) =
                (READ | SYNC | self.oracle.client.count(), &SyncRequest::SYNCED.encode(), Vec::new());
            self.group.encode_request(&ClientRequest { client: now, request, attempt: 1, command }, &mut out);
            host.socket.deliver(CLIENT, out);
        }
        let has_written = match self.config.durability {
            Durability::Process => self.rng.u8(..=host.sync_ms) == 0 && stepper.sync_if_urgent(),
            _ => self.rng.bool() && stepper.write(),
        };
        let syncs = is_due(SYNC_INTERVAL_NS);
        if syncs {
            stepper.write();
            stepper.sync_background();
            stepper.run_housekeeping();
        }
        if !(syncs || has_written || host.wake_at <= now || host.socket.is_readable()) {
            return Ok(());
        }
        host.volume.check_acked(member, driver.replica().log_report())?;
        let stepped = driver.step();
        let (replica, state) = (driver.replica(), Writes::applied_by(driver.replica()));
        for (to, bytes) in host.socket.take_sent() {
            self.trace.mix(&[now, member as u64, bytes.len() as u64]);
            if to == OPERATOR_ADDRESS {
                self.operator_inbox.push(bytes);
            } else if to != CLIENT {
                if let Ok((ack, _)) = electrode::wire::parse(&bytes)
                    && ack.kind() == Some(Kind::PrepareOk)
                {
                    host.volume.acked = Position { view: ack.view(), op: ack.last() };
                }
                self.network.send(now, &mut self.rng, host.configured[member], to, bytes);
            } else if let Some(reply) =
                self.group.parse_reply(&bytes).filter(|reply| reply.status == ReplyStatus::Ok)
            {
                if let Some(response) = SyncResponse::parse(reply.result) {
                    self.oracle.on_synced(reply.request & !(READ | SYNC), response.timeline);
                    continue;
                }
                let op = u64::from_le_bytes(reply.result.try_into().expect("the response is an op"));
                self.oracle.on_acknowledged(
                    now,
                    member,
                    (reply.client, op, TimelineTag::of_reply(&reply)),
                    state,
                )?;
                host.volume.acked = Position { view: reply.view, op: OpNumber(op) };
                self.serving_leaders.push(member);
            }
        }
        if replica.is_normal() || replica.role() == RoleName::ViewChange {
            (host.volume.has_promised, host.voters) = (true, Some(replica.voters()));
        }
        match stepped {
            Ok(sleep) => host.wake_at = now + sleep.map_or(0, |(timeout, _)| timeout.as_nanos() as u64),
            Err(error) => {
                self.exit(member, &error);
                return Ok(());
            }
        }
        replica.check_invariants();
        if *state != host.applied {
            check_retained(member, &host.applied, state)?;
            host.applied.clone_from(state);
            if replica.is_normal() && state.last() > Some(&host.started_at) {
                check_retained(member, &host.volume.known_committed, state)?;
            }
        }
        if syncs {
            let synced = std::mem::replace(&mut host.applied_at_sync, state.clone());
            if synced.len() > host.volume.known_committed.len() {
                host.volume.known_committed = synced;
            }
        }
        if lock(&host.output).iter().any(|message| message.contains("recovers the group automatically")) {
            self.on_auto_recovery(member)?;
        }
        self.read_output(member);
        Ok(())
    }
}
