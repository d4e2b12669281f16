//! Adding and moving members through the log, as in `docs/operating.md`. Each host keeps its own outdated cluster.toml.
#![cfg(feature = "ebpf")]

use std::net::{SocketAddr, UdpSocket};

use electrode::fabric::{Fabric, FabricConfig};
use electrode_store::session::Group;

use crate::harness::*;

/// Number of virtual hosts. The last one runs the clients.
const HOSTS: usize = 7;

/// A cluster with spare virtual hosts.
struct Testbed {
    launcher: Launcher,
    /// The host of each member.
    hosts: [usize; 5],
    fabric: std::sync::Arc<Fabric>,
    initial_config: electrode_replica::Group,
    backend: &'static str,
}

deref_to_launcher!(Testbed);

impl Testbed {
    fn new(backend: &'static str, durability: Durability) -> Self {
        let fabric = std::sync::Arc::new(
            Fabric::new(FabricConfig { hosts: HOSTS, ..FabricConfig::default() }).unwrap(),
        );
        let network = fabric.clone();
        let addresses = (0..3).map(|host| (fabric.host(host).addr(), 7100).into()).collect();
        let initial_config = unprotected(durability, addresses);
        let mut testbed = Self {
            launcher: Launcher::new(move |host| network.host(host).netns().command(program())),
            hosts: Default::default(),
            fabric,
            initial_config,
            backend,
        };
        testbed.initial_config.save(&testbed.file("cluster.toml")).unwrap();
        (0..3).for_each(|id| testbed.start(id, id, "--bootstrap"));
        testbed.await_running_members();
        testbed
    }

    fn address(&self, host: usize) -> SocketAddr {
        (self.fabric.host(host).addr(), 7100).into()
    }

    /// Starts a member. A host gets a copy of the current cluster.toml only when it is first used, so its copy can be outdated.
    fn start(&mut self, id: usize, host: usize, flags: &str) {
        let file = format!("host-{host}.toml");
        if !self.file(&file).exists() {
            std::fs::copy(self.file("cluster.toml"), self.file(&file)).unwrap();
        }
        self.hosts[id] = host;
        self.launcher.start_on(id, host, &format!("--config {file} --backend {} {flags}", self.backend));
    }

    /// Runs `paxos-demo member` on the host of a running member.
    fn run_member_command(&self, request: &str) -> Result<String, String> {
        let host = self.hosts[self.running.iter().position(Option::is_some).unwrap()];
        let output = self.command_on(host, &format!("member --timeout-s 60 {request}")).output().unwrap();
        into_result(output)
    }

    fn await_running_members(&self) {
        let is_healthy = |(line, running): (&str, &Option<_>)| {
            running.is_none() || line.ends_with("follower") || line.ends_with("leader")
        };
        wait_for("the running members to serve", || {
            self.run_member_command("list").ok()?.lines().zip(&self.running).all(is_healthy).then_some(())
        });
    }

    fn client(&self, config: &electrode_replica::Group) -> Client {
        let socket = self.fabric.host(HOSTS - 1).netns().run(|| UdpSocket::bind("0.0.0.0:0"));
        Client::over(socket.unwrap().unwrap(), Group::new(config))
    }

    /// Runs `work` while a client with the initial addresses writes. Returns the number of writes.
    fn under_writes(&mut self, work: impl FnOnce(&mut Self)) -> u32 {
        write_keys_during(self.client(&self.initial_config), || work(self))
    }

    fn assert_written(&self, written: u32) {
        let mut client =
            self.client(&electrode_replica::Group::load_partial(self.file("cluster.toml")).unwrap());
        client.put(b"last", b"written").unwrap();
        assert_keys(&mut client, written);
    }
}

#[test]
fn whole_cluster_moves_under_load() {
    require_root!();
    let mut testbed = Testbed::new("ebpf", Durability::Memory);
    for (request, expected) in [
        (format!("move 1 {}", testbed.address(2)), "the address of replica 2"),
        (format!("move 3 {}", testbed.address(3)), "there is no replica 3"),
        (format!("add 4 {}", testbed.address(3)), "the next free ID is 3"),
        (format!("add 1 {}", testbed.address(3)), "member move"),
        ("add 3 [fd76::9]:7100".into(), "same family and scope"),
    ] {
        let refused = testbed.run_member_command(&request).unwrap_err();
        assert!(refused.contains(expected), "{request}: {refused}");
    }
    testbed.run_member_command(&format!("move 1 {} --dry-run", testbed.address(4))).unwrap();
    assert!(testbed.run_member_command("save").unwrap().contains("is up to date"), "nothing has changed");

    let written = testbed.under_writes(|testbed| {
        for id in [2, 1, 0] {
            testbed.stop(id);
            let mut waiter = KillOnDrop(testbed.command_on(5, "client status --wait safe").spawn().unwrap());
            testbed.run_member_command(&format!("move {id} {}", testbed.address(3 + id))).unwrap();
            testbed.start(id, 3 + id, "");
            assert!(waiter.0.wait().unwrap().success(), "a waiting client learns of the move");
            testbed.await_running_members();
            let waited =
                testbed.command_on(5, "client --config host-5.toml status --wait safe").output().unwrap();
            assert!(waited.status.success(), "with an outdated file: {}", stderr(&waited));
        }
    });
    // Replica 2 restarts without a log and with outdated peer addresses, so it must use those in its data directory.
    testbed.running[2] = None;
    testbed.start(2, 5, "");
    testbed.await_running_members();
    testbed.running[1] = None;
    testbed.assert_written(written);
}

#[test]
#[ignore = "release tier"]
fn returning_member_finds_unknown_leader() {
    require_root!();
    let mut testbed = Testbed::new("udp", Durability::Disk);
    testbed.stop(2);
    let written = testbed.under_writes(|testbed| {
        for (old, new) in [(0, 3), (1, 4)] {
            testbed.run_member_command(&format!("add {new} {} --learner", testbed.address(new))).unwrap();
            testbed.start(new, new, "--bootstrap");
            wait_for("the promotion", || testbed.run_member_command(&format!("replace {old} {new}")).ok());
        }
    });
    testbed.start(2, 2, "");
    testbed.await_running_members();
    [0, 1].into_iter().for_each(|id| testbed.running[id] = None);
    let is_healthy = |testbed: &Testbed| {
        testbed.command_on(2, "client --config host-2.toml status").output().unwrap().status.success()
    };
    wait_until("a status that tolerates stopped learners", || is_healthy(&testbed));
    testbed.running[3] = None;
    assert!(!is_healthy(&testbed));
    testbed.assert_written(written);
}

#[test]
#[ignore = "release tier"]
fn stale_config_does_not_confuse_replicas() {
    require_root!();
    let mut testbed = Testbed::new("udp", Durability::Disk);
    std::fs::remove_file(testbed.file("host-2.toml")).unwrap();
    for (id, host) in [(2, 3), (1, 2)] {
        testbed.stop(id);
        testbed.run_member_command(&format!("move {id} {}", testbed.address(host))).unwrap();
        testbed.start(id, host, "");
        testbed.await_running_members();
    }
    let statuses =
        testbed.client(&testbed.initial_config).statuses(std::time::Duration::from_millis(300)).unwrap();
    assert!(statuses[2].is_none(), "replica 1 now has the old address of replica 2");
    wait_for("the file", || testbed.run_member_command("save --config host-0.toml").ok());
    let saved = electrode_replica::Group::load_partial(testbed.file("host-0.toml")).unwrap();
    assert_eq!(saved.replicas, [0, 2, 3].map(|host| testbed.address(host)));
    assert_eq!(saved.config_hash(), testbed.initial_config.config_hash());
}
