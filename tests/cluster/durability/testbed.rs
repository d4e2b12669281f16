//! A test cluster on hosts that can lose power. It tracks the acknowledged writes and checks that they survive.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::RawClient;
use electrode_store::session::Group;
use paxos_demo::lab::cluster::process::ReplicaProcess;
use tempfile::TempDir;

use super::host::{Host, enter_namespaces};
use crate::harness::*;

pub const ALL: &[usize] = &[0, 1, 2];
/// The default of `loss_window_ms`: how long an acknowledged write may stay unsynced in `process` mode.
pub const LOSS_WINDOW: Duration = Duration::from_secs(1);

/// A cluster whose replicas each have an ext4 image.
pub struct Testbed {
    // Fields are dropped in order: the replicas must exit before their disks are unmounted and deleted.
    replicas: BTreeMap<usize, ReplicaProcess>,
    pub hosts: Vec<Host>,
    pub dir: TempDir,
    config: electrode_replica::Group,
    /// Without virtual hosts, the replicas share the loopback address.
    fabric: Option<Fabric>,
    pub backend: BackendChoice,
    /// The keys `0..keys` must survive.
    keys: u32,
}

fn address(id: usize) -> SocketAddr {
    ([127, 0, 0, 1], 7100 + id as u16).into()
}

impl Testbed {
    /// Starts three replicas and writes some keys.
    pub fn new(durability: Durability) -> Self {
        Self::with_voters(durability, ALL.len(), false)
    }

    pub fn with_voters(durability: Durability, voters: usize, encrypts: bool) -> Self {
        enter_namespaces();
        let dir = tempfile::tempdir().unwrap();
        let mut config = unprotected(durability, (0..voters).map(address).collect());
        if encrypts {
            let [keys, clients] = ["keys.toml", "clients.toml"].map(|name| dir.path().join(name));
            succeed(Command::new(program()).args(["key", "new", "--encrypt"]).arg(&keys));
            succeed(Command::new(program()).args(["key", "client"]).args([&keys, &clients]));
            (config.key_file, config.client_key_file) = (Some(keys), Some(clients));
        }
        config.save(&dir.path().join("cluster.toml")).unwrap();
        Self::bootstrap(dir, config, None, BackendChoice::Udp)
    }

    /// Starts three replicas on virtual hosts, which eBPF needs, and moves this thread to a fourth.
    pub fn on_virtual_hosts(
        durability: Durability,
        backend: BackendChoice,
        configure: impl FnOnce(&mut electrode_replica::Group),
    ) -> Self {
        enter_namespaces();
        let fabric = Fabric::new(FabricConfig { hosts: ALL.len() + 1, ..FabricConfig::default() }).unwrap();
        fabric.host(ALL.len()).netns().enter_current_thread().unwrap();
        let addresses = ALL.iter().map(|id| (fabric.host(*id).addr(), 7100).into()).collect();
        let config = unprotected(durability, addresses);
        let (dir, mut group) = (tempfile::tempdir().unwrap(), config.clone());
        configure(&mut group);
        group.save(&dir.path().join("cluster.toml")).unwrap();
        Self::bootstrap(dir, config, Some(fabric), backend)
    }

    fn bootstrap(
        dir: TempDir,
        config: electrode_replica::Group,
        fabric: Option<Fabric>,
        backend: BackendChoice,
    ) -> Self {
        let voters = config.replicas.len();
        let hosts = (0..voters).map(|id| Host::new(dir.path().join(format!("host-{id}")))).collect();
        let mut testbed = Self { replicas: BTreeMap::new(), hosts, dir, config, fabric, backend, keys: 0 };
        testbed.start(&Vec::from_iter(0..voters), &["--bootstrap"]);
        testbed.write(20);
        testbed.assert_no_data_loss();
        testbed
    }

    pub fn add_voter(&mut self) {
        let id = self.hosts.len();
        self.hosts.push(Host::new(self.dir.path().join(format!("host-{id}"))));
        electrode_replica::Membership::connect(&self.config).unwrap().add_learner(id, address(id)).unwrap();
        self.succeed(0, &["member", "save"]);
        self.config = electrode_replica::Group::load_partial(self.dir.path().join("cluster.toml")).unwrap();
        self.start(&[id], &["--bootstrap"]);
        // The leader refuses while another voter lags, as the previous new one can on a busy machine.
        wait_until("the promotion", || {
            let output = self.run(0, &["member", "add", &id.to_string()]);
            let error = stderr(&output);
            assert!(output.status.success() || error.contains("can be reached"), "{error}");
            output.status.success()
        });
    }

    pub fn config(&self) -> &electrode_replica::Group {
        &self.config
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.config.replicas
    }

    pub fn pid(&self, id: usize) -> u32 {
        self.replicas[&id].pid()
    }

    pub fn leader(&self) -> usize {
        wait_for("a leader", || self.poll_leader())
    }

    pub fn poll_leader(&self) -> Option<usize> {
        let statuses = self.client(TIMEOUT).statuses(Duration::from_millis(200)).unwrap();
        statuses
            .iter()
            .position(|status| status.as_ref().is_some_and(|status| status.replica.role == RoleName::Leader))
    }

    /// Drops the packets between these pairs of replicas, and no others.
    pub fn set_partitions(&self, pairs: &[(usize, usize)]) {
        let rule =
            |(from, to)| format!("udp sport {} udp dport {} drop;", address(from).port(), address(to).port());
        let rules: String = pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).map(rule).collect();
        let chain = format!("chain cut {{ type filter hook input priority 0; {rules} }};");
        succeed(
            Command::new("nft")
                .arg(format!("add table ip site; delete table ip site; table ip site {{ {chain} }}")),
        );
    }

    /// Waits until a replica has persisted a commit number that covers all keys written so far.
    pub fn await_stored_commit(&self, id: usize) {
        let history = || fs::read(self.data(id).join("history")).unwrap();
        for _ in 0..2 {
            let before = history();
            self.client(TIMEOUT).put(&0_u32.to_le_bytes(), b"kept").unwrap();
            wait_until("the stored commit number", || history() != before);
        }
    }

    /// Takes a snapshot of a data directory, whether or not its replica is running.
    pub fn copy_data_dir(&self, id: usize) {
        self.copy_data_dirs(&[id]);
    }

    /// Takes snapshots of the same moment.
    pub fn copy_data_dirs(&self, ids: &[usize]) {
        let pids = || ids.iter().filter_map(|id| self.replicas.get(id)).map(ReplicaProcess::pid);
        pids().for_each(pause);
        for data in ids.iter().map(|id| self.data(*id)) {
            succeed(Command::new("cp").arg("-a").args([&data, &data.with_extension("copy")]));
        }
        pids().for_each(|pid| signal(pid, libc::SIGCONT));
    }

    pub fn restore_data_dirs(&self, ids: &[usize]) {
        for data in ids.iter().map(|id| self.data(*id)) {
            fs::remove_dir_all(&data).and_then(|()| fs::rename(data.with_extension("copy"), &data)).unwrap();
        }
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.hosts[id].disk().join("data")
    }

    pub fn files(&self, id: usize) -> BTreeMap<PathBuf, Vec<u8>> {
        let paths = fs::read_dir(self.data(id)).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    pub fn log(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("{id}.log"))
    }

    fn command(&self, host: usize) -> Command {
        let mut command = self.hosts[host].command(&program());
        command.current_dir(&self.dir);
        if let Some(fabric) = &self.fabric {
            fabric.host(host).netns().confine(&mut command);
        }
        command
    }

    pub fn start(&mut self, ids: &[usize], flags: &[&str]) {
        for &id in ids {
            let mut command = self.command(id);
            command
                .args(["replica", "--backend", &self.backend.to_string(), "--id", &id.to_string()])
                .args(flags);
            command.arg("--data-dir").arg(self.data(id));
            command.arg("--kernel-logs").arg(self.hosts[id].pin_dir());
            fs::write(self.log(id), "").unwrap();
            self.replicas.insert(id, ReplicaProcess::spawn(command, &self.log(id)).unwrap());
        }
    }

    pub fn kill(&mut self, ids: &[usize]) {
        ids.iter().for_each(|id| self.replicas.remove(id).unwrap().kill().unwrap());
    }

    pub fn stop_gracefully(&mut self, id: usize) {
        self.replicas.remove(&id).unwrap().stop_gracefully(TIMEOUT);
    }

    /// Cuts the power of these hosts and boots them, without starting their replicas.
    pub fn power_cycle(&mut self, ids: &[usize]) {
        self.cut_power(ids);
        self.reboot(ids);
    }

    /// The first half of [`Self::power_cycle`]. It does not wait for the replicas to exit, so a volume may be frozen.
    pub fn cut_power(&self, ids: &[usize]) {
        ids.iter().for_each(|id| signal(self.replicas[id].pid(), libc::SIGKILL));
        ids.iter().for_each(|id| self.hosts[*id].cut_power());
    }

    /// The second half of [`Self::power_cycle`].
    pub fn reboot(&mut self, ids: &[usize]) {
        self.kill(ids);
        for host in ids.iter().map(|id| &self.hosts[*id]) {
            assert_eq!(host.has_pinned_log(), self.backend == BackendChoice::Ebpf);
            host.reboot();
            assert!(!host.has_pinned_log(), "a power cut takes the pinned log");
        }
    }

    pub fn wipe_and_replace(&mut self, ids: &[usize]) {
        self.kill(ids);
        ids.iter().for_each(|id| fs::remove_dir_all(self.data(*id)).unwrap());
        self.start(ids, &["--replace"]);
    }

    pub fn run(&self, host: usize, arguments: &[&str]) -> Output {
        self.command(host).args(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn succeed(&self, host: usize, arguments: &[&str]) -> String {
        let output = self.run(host, arguments);
        assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
        stdout(&output)
    }

    /// Waits until a replica logs that manual recovery is needed, then runs `paxos-demo recover`.
    pub fn recover(&self) -> String {
        self.await_log(1, "(use `paxos-demo recover`)");
        self.succeed(0, &["recover", "--timeout-s", "60"])
    }

    pub fn has_logged(&self, id: usize, text: &str) -> bool {
        fs::read_to_string(self.log(id)).unwrap().contains(text)
    }

    pub fn await_log(&self, id: usize, text: &str) {
        wait_until(text, || self.has_logged(id, text));
    }

    pub fn client(&self, timeout: Duration) -> Client {
        Client::open(Group::with_key_of(&self.config).unwrap().with_timeout(timeout)).unwrap()
    }

    /// Returns a client whose calls give up soon during an outage.
    pub fn raw_client(&self) -> RawClient {
        let mut config = self.config.clone();
        config.timeouts.request_timeout_ms = 500;
        RawClient::connect(&config).unwrap()
    }

    pub fn await_acks(&self, ids: &[usize], mode: AckMode) {
        await_acks(self.client(TIMEOUT), ids, mode);
    }

    pub fn write(&mut self, keys: u32) {
        let mut client = self.client(TIMEOUT);
        (self.keys..self.keys + keys).for_each(|key| client.put(&key.to_le_bytes(), b"kept").unwrap());
        self.keys += keys;
    }

    /// Ensures that all keys written so far are durable: waits for the loss window to pass, then writes once
    /// more. The leader commits that write only after it has synced the older keys (D12).
    pub fn wait_out_loss_window(&self) {
        std::thread::sleep(LOSS_WINDOW);
        self.client(TIMEOUT).put(b"later", b"may be lost").unwrap();
    }

    /// Makes later checks expect only the first `keys` keys.
    pub fn expect_only(&mut self, keys: u32) {
        self.keys = keys;
    }

    /// Checks that every key is there, and that the running replicas reach the same state.
    pub fn assert_no_data_loss(&self) {
        let mut client = self.client(TIMEOUT);
        let missing = (0..self.keys).filter(|key| client.get(&key.to_le_bytes()).unwrap().is_none()).count();
        assert_eq!(missing, 0, "missing keys of {}", self.keys);
        wait_for("equal states", || {
            let statuses = client.statuses(Duration::from_millis(200)).unwrap();
            let state = |id: &usize| {
                let status = &statuses[*id].as_ref()?.replica;
                matches!(status.role, RoleName::Leader | RoleName::Follower)
                    .then_some((status.applied, status.digest))
            };
            let states: Vec<_> = self.replicas.keys().map(state).collect::<Option<_>>()?;
            states.iter().all(|state| *state == states[0]).then_some(())
        });
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.replicas.iter().for_each(|(id, replica)| eprintln!("replica {id}:\n{}", replica.log_tail()));
        }
    }
}
