//! A single-threaded test harness. A member runs only when the test steps it, while its kernel keeps acknowledging.

#[cfg(feature = "tokio")]
mod asynchronous;
mod faults;
mod features;
mod hazards;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use electrode::config::{Backend, UdpSend};
use electrode::fabric::{BpfFs, Fabric, FabricConfig};
use electrode::transport::PeerState;
use raft::StateRole;
use raft::prelude::*;
use raft::storage::MemStorage;

use crate::codec::{self, Codec};
use crate::{Acks, Config, Node};

struct Member {
    node: Node<MemStorage>,
    /// The data of the entries applied since the last start, without empty ones.
    applied: Vec<Bytes>,
    snapshots: Vec<Bytes>,
    reads: Vec<ReadState>,
    /// Changes an outgoing message, or drops it by returning `false`.
    filter: fn(&mut Message) -> bool,
}

impl Member {
    fn poll(&mut self) {
        self.node.wait(Duration::ZERO).unwrap();
    }

    fn step(&mut self) {
        self.poll();
        self.handle_ready();
    }

    fn handle_ready(&mut self) {
        if self.node.has_ready() {
            let mut ready = self.node.ready();
            self.persist(&mut ready);
            let mut light = self.node.advance_append(ready);
            self.send(light.take_messages());
            self.apply(light.take_committed_entries());
            self.node.advance_apply();
            self.node.store().wl().set_hardstate(self.node.raft.hard_state());
        }
    }

    fn persist(&mut self, ready: &mut Ready) {
        self.send(ready.take_messages());
        if !ready.snapshot().is_empty() {
            self.node.store().wl().apply_snapshot(ready.snapshot().clone()).unwrap();
            self.snapshots.push(ready.snapshot().data.to_vec().into());
        }
        self.apply(ready.take_committed_entries());
        self.reads.extend(ready.take_read_states());
        self.node.store().wl().append(ready.entries()).unwrap();
        self.send(ready.take_persisted_messages());
    }

    fn send(&mut self, mut messages: Vec<Message>) {
        messages.retain_mut(self.filter);
        self.node.send(messages);
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
                let state = self
                    .node
                    .apply_conf_change(&ConfChangeV2::from_bytes(entry.data.to_vec().into()).unwrap());
                self.node.store().wl().set_conf_state(state.unwrap());
            } else if !entry.data.is_empty() {
                self.applied.push(entry.data.to_vec().into());
            }
        }
    }

    fn log(&self) -> &raft::RaftLog<MemStorage> {
        &self.node.raft.raft_log
    }

    fn propose(&mut self, data: impl Into<Vec<u8>>) -> u64 {
        self.node.propose(Vec::new(), data.into()).unwrap();
        self.log().last_index()
    }
}

/// A test cluster. Members 1 to 3 are the initial voters, and there are hosts for two more members.
struct Group {
    members: BTreeMap<u64, Member>,
    addresses: Vec<(u64, SocketAddr)>,
    acks: Acks,
    dir: tempfile::TempDir,
    /// With eBPF: the hosts' network namespaces, and the file system for their pinned logs.
    kernel: Option<(Fabric, BpfFs)>,
    log: Log,
}

/// The warnings that the members have logged.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl slog::Drain for Log {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        if record.level() == slog::Level::Warning {
            *self.0.lock().unwrap() += &format!("{}\n", record.msg());
        }
        Ok(())
    }
}

const HOSTS: usize = 5;
const ALL: &[u64] = &[1, 2, 3];

impl Group {
    fn over_udp(acks: Acks) -> Self {
        // Each group has a loopback address of its own, so that no other test takes the port of a stopped member.
        // The ports are not ephemeral, because the kernel could give those to a socket on the wildcard address.
        let [a, b, ..] = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ()).to_le_bytes();
        Self::new(acks, (1050..).take(HOSTS).map(|port| ([127, a, b, 2], port).into()).collect(), None)
    }

    fn over_ebpf(acks: Acks) -> Option<Self> {
        if !cfg!(feature = "ebpf") {
            return None;
        }
        let fabric = Fabric::new(FabricConfig { hosts: HOSTS, ..FabricConfig::default() });
        let fabric =
            fabric.map_err(|reason| electrode_testkit::skip("electrode-raft over eBPF", reason)).ok()?;
        (0..HOSTS).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let addresses = fabric.hosts().iter().map(|host| (host.addr(), 7000).into()).collect();
        Some(Self::new(acks, addresses, Some((fabric, BpfFs::new().unwrap()))))
    }

    /// Returns a group for each combination of ack mode and backend.
    fn variants() -> impl Iterator<Item = Self> {
        let acks = || [Acks::AfterSync, Acks::Kernel].into_iter();
        acks().map(Self::over_udp).chain(acks().filter_map(Self::over_ebpf))
    }

    /// Starts a group in which member 1 is the leader and the others receive its broadcasts.
    fn new(acks: Acks, addresses: Vec<SocketAddr>, kernel: Option<(Fabric, BpfFs)>) -> Self {
        let (addresses, dir) = ((1..).zip(addresses).collect(), tempfile::tempdir().unwrap());
        let mut group = Self { members: BTreeMap::new(), addresses, acks, dir, kernel, log: Log::default() };
        ALL.iter().for_each(|id| group.start(*id, new_storage()));
        group.elect(1, ALL);
        group
    }

    fn config(&self, id: u64) -> Config {
        let known = if ALL.contains(&id) { ALL.len() } else { HOSTS };
        let mut config = Config::new(self.addresses[..known].to_vec(), self.dir.path().join(id.to_string()));
        (config.acks, config.endpoint.log_slots, config.endpoint.backend) =
            (self.acks, 1024, Backend::Udp(UdpSend::Mmsg));
        config.endpoint.protected = false;
        // A member that a test does not step must not time out by accident.
        config.peer_timeout = Duration::MAX;
        if let Some((_, bpf_fs)) = &self.kernel {
            (config.pin_dir, config.endpoint.backend) = (bpf_fs.path(), Backend::Ebpf);
        }
        config
    }

    fn open(&self, id: u64, storage: MemStorage, config: Config) -> crate::Result<Node<MemStorage>> {
        let bug = super::planted_bug::ENABLED_BUG.get();
        let logger = slog::Logger::root(self.log.clone(), slog::o!());
        let open = || {
            super::planted_bug::ENABLED_BUG.set(bug);
            Node::new(&raft::Config::new(id), storage, &logger, config)
        };
        match self.kernel.as_ref().zip(self.addresses.iter().position(|(other, _)| *other == id)) {
            Some(((fabric, _), host)) => fabric.host(host).netns().run(open).unwrap(),
            None => open(),
        }
    }

    fn start(&mut self, id: u64, storage: MemStorage) {
        self.start_with(id, storage, self.config(id));
    }

    fn start_with(&mut self, id: u64, storage: MemStorage, config: Config) {
        let (node, (applied, snapshots, reads)) =
            (self.open(id, storage, config).unwrap(), Default::default());
        self.members.insert(id, Member { node, applied, snapshots, reads, filter: |_| true });
    }

    /// Restarts all members with changed configurations, and elects member 1.
    fn restart_with(&mut self, change: impl Fn(&mut Config)) {
        for (id, storage) in [1, 2, 3].map(|id| (id, self.stop(id))) {
            let mut config = self.config(id);
            change(&mut config);
            self.start_with(id, storage, config);
        }
        self.elect(1, ALL);
    }

    fn has_warned(&self, text: &str) -> bool {
        self.log.0.lock().unwrap().contains(text)
    }

    /// Runs a shell command on a member's host.
    fn shell(&self, id: u64, command: &str) {
        let host = self.kernel.as_ref().unwrap().0.host(id as usize - 1);
        let status = host.netns().command("sh").args(["-c", command]).env("DEV", host.interface()).status();
        assert!(status.unwrap().success(), "{command}");
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    fn stop(&mut self, id: u64) -> MemStorage {
        self.members.remove(&id).unwrap().node.store().clone()
    }

    /// Simulates a process crash by dropping the node during a panic, which skips its clean shutdown. Returns its storage.
    fn crash(&mut self, id: u64) -> MemStorage {
        let (storage, member) = (self.member(id).node.store().clone(), self.members.remove(&id));
        let _ = catch_unwind(AssertUnwindSafe(move || {
            let _member = member;
            resume_unwind(Box::new(()))
        }));
        storage
    }

    /// Simulates a host reboot by changing the boot ID that a stopped member has recorded.
    fn reboot(&self, id: u64) {
        let path = self.config(id).dir.join("transport.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        let (_checksum, state) = text.split_once('\n').unwrap();
        std::fs::write(path, state.replace("boot_id = \"", "boot_id = \"x")).unwrap();
    }

    /// Steps these members until the condition holds. Leaders send heartbeats, and no election timer runs.
    #[track_caller]
    fn run(&mut self, ids: &[u64], mut is_done: impl FnMut(&mut Self) -> bool) {
        let since = Instant::now();
        for round in 1_u64.. {
            if is_done(self) {
                break;
            }
            assert!(since.elapsed().as_secs() < 60, "no progress with {:?}", self.acks);
            ids.iter().for_each(|id| self.member(*id).step());
            if round % 20 == 0 {
                ids.iter().for_each(|id| self.member(*id).node.ping());
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Runs a fixed number of steps, enough to complete anything that needs no retransmission. With a planted
    /// bug, runs long enough for retransmissions too.
    fn run_briefly(&mut self, ids: &[u64]) {
        let mut rounds = 0..if super::planted_bug::ENABLED_BUG.get().is_some() { 2000 } else { 100 };
        self.run(ids, |_| rounds.next().is_none());
    }

    /// Runs until these members have applied the leader's log and receive its broadcasts.
    #[track_caller]
    fn converge(&mut self, leader: u64, ids: &[u64]) {
        self.run(ids, |group| {
            let Member { node, .. } = &group.members[&leader];
            let matched = node.raft.raft_log.last_index();
            let has_joined = |id: u64| {
                node.transport.peer_state(node.members.position(id).unwrap()) == PeerState::Joined { matched }
                    && group.members[&id].node.transport.following().is_some()
            };
            ids.iter()
                .all(|id| group.members[id].log().applied == matched && (*id == leader || has_joined(*id)))
        });
    }

    #[track_caller]
    fn elect(&mut self, id: u64, ids: &[u64]) {
        self.member(id).node.campaign().unwrap();
        self.converge(id, ids);
    }

    /// Commits an entry while stepping only member 1, so that the followers' kernels acknowledge it without
    /// raft-rs seeing it. Returns its index.
    fn commit_with_kernel_acks(&mut self, data: impl Into<Vec<u8>>) -> u64 {
        let index = self.member(1).propose(data);
        self.run(&[1], |group| {
            let running: Vec<u64> = group.members.keys().copied().collect();
            running.iter().all(|id| group.member(1).node.raft.prs().get(*id).unwrap().matched == index)
        });
        index
    }

    fn add_addresses(&mut self) {
        self.members.values_mut().for_each(|member| member.node.set_members(self.addresses.clone()).unwrap());
    }

    /// Proposes a membership change at member 1. More than one step enters a joint configuration, and an empty list leaves it.
    fn propose_change(&mut self, steps: &[(ConfChangeType, u64)]) {
        let changes = steps.iter().map(|(kind, id)| raft_proto::new_conf_change_single(*id, *kind)).collect();
        let transition =
            if steps.len() > 1 { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto };
        let mut change = ConfChangeV2 { changes, ..ConfChangeV2::default() };
        change.set_transition(transition);
        self.member(1).node.propose_conf_change(Vec::new(), change).unwrap();
    }
}

fn new_storage() -> MemStorage {
    MemStorage::new_with_conf_state((ALL.to_vec(), []))
}
