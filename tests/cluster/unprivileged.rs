//! Replicas that drop root and all capabilities still use the fast path, and detach their programs on exit.
#![cfg(feature = "ebpf")]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use electrode::fabric::{Fabric, FabricConfig, NetNs};
use electrode::inspect;
use electrode_server::server::choices::TcChoice;
use electrode_testkit::isolated;

use crate::harness::*;

const USER: &str = "nobody";
const NO_CAPABILITIES: &str = "0000000000000000";

fn nobody() -> u32 {
    nix::unistd::User::from_name(USER).unwrap().expect("the user exists").uid.as_raw()
}

/// Returns a `/proc` status field for each thread of a process.
fn thread_status_fields(pid: u32, field: &str) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let value = |task: std::fs::DirEntry| {
        // A short-lived thread may have ended meanwhile.
        let status = std::fs::read_to_string(task.path().join("status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        Some(line.expect("the field exists").trim().to_owned())
    };
    tasks.filter_map(|task| value(task.unwrap())).collect()
}

/// Asserts that every thread runs as `nobody` without capabilities.
fn assert_unprivileged(pid: u32) {
    let uid = nobody().to_string();
    for ids in thread_status_fields(pid, "Uid") {
        assert!(ids.split_whitespace().all(|id| id == uid), "{ids}");
    }
    for set in ["CapInh", "CapPrm", "CapEff", "CapAmb"] {
        let sets = thread_status_fields(pid, set);
        assert!(sets.len() > 1 && sets.iter().all(|set| set == NO_CAPABILITIES), "{set}: {sets:?}");
    }
    assert!(thread_status_fields(pid, "NoNewPrivs").iter().all(|value| value == "1"));
}

/// Returns the TC attach mechanisms that this kernel supports.
fn mechanisms() -> Vec<TcChoice> {
    let tcx = electrode::probe::kernel_version().is_some_and(|version| version >= electrode::probe::TCX);
    if tcx { vec![TcChoice::Tcx, TcChoice::Clsact] } else { vec![TcChoice::Clsact] }
}

fn spec(tc: TcChoice) -> Spec {
    Spec { tc, user: Some(USER.to_owned()), ..virtual_hosts(3, BackendChoice::Ebpf) }
}

/// Waits for the statuses of `alive` replicas.
fn statuses(cluster: &Cluster, alive: usize) -> Vec<NodeStatus> {
    wait_for("the live replicas to respond", || {
        let statuses: Vec<_> = poll_statuses(cluster).into_iter().flatten().collect();
        (statuses.len() == alive).then_some(statuses)
    })
}

fn kernel_counters(statuses: &[NodeStatus], name: &str) -> Vec<u64> {
    statuses.iter().map(|status| status.node.verdicts.get(name).copied().unwrap_or(0)).collect()
}

/// Returns the number of quorums that the kernel counted, with or without waking the leader.
fn quorums(statuses: &[NodeStatus]) -> u64 {
    ["pass_quorum", "drop_quorum_quiet"].iter().flat_map(|name| kernel_counters(statuses, name)).sum()
}

/// Writes until every live follower's kernel has sent an ack and the leader's has counted a quorum.
fn commit_through_the_kernel(cluster: &Cluster, key: &str, alive: usize) {
    let before = statuses(cluster, alive);
    let mut client = cluster.client().unwrap();
    let mut number = 0u64;
    wait_for("acks and quorums by the kernel", || {
        number += 1;
        let value = number.to_string();
        // A new leader may not have been found yet.
        client.put(key.as_bytes(), value.as_bytes()).ok()?;
        assert_eq!(client.get(key.as_bytes()).ok()?.as_deref(), Some(value.as_bytes()));
        let now = statuses(cluster, alive);
        let acks = kernel_counters(&now, "tx_ack").into_iter().zip(kernel_counters(&before, "tx_ack"));
        let followers = acks.filter(|(now, before)| now > before).count();
        (followers >= alive - 1 && quorums(&now) > quorums(&before)).then_some(())
    });
}

fn attachments_in(netns: &NetNs) -> Vec<String> {
    let attachments = netns.run(|| inspect::attachments().unwrap()).unwrap();
    let qdiscs = netns.command("tc").args(["qdisc", "show"]).output().unwrap();
    let qdiscs = String::from_utf8(qdiscs.stdout).unwrap();
    let clsact = qdiscs.lines().filter(|line| line.contains("clsact")).map(str::to_owned);
    attachments.iter().map(ToString::to_string).chain(clsact).collect()
}

#[test]
fn unprivileged_replicas_use_fast_path_and_clean_up() {
    require_root!();
    if !isolated() {
        return;
    }
    for tc in mechanisms() {
        let mut cluster = start(spec(tc));
        let pids: Vec<u32> = (0..3).map(|id| cluster.pid(id).unwrap()).collect();
        pids.iter().for_each(|pid| assert_unprivileged(*pid));
        for pid in &pids {
            // A process that starts as root also clears its bounding set.
            assert!(thread_status_fields(*pid, "CapBnd").iter().all(|set| set == NO_CAPABILITIES));
        }
        let host = |id| host_netns(&cluster, id).path();
        let hosts: Vec<_> = (0..3).map(|id| NetNs::open(&host(id)).unwrap()).collect();
        for netns in &hosts {
            let (mechanism, shown) = (tc.as_str(), attachments_in(netns));
            assert!(shown.iter().any(|line| line.contains(mechanism)), "no {mechanism} in {shown:?}");
        }
        commit_through_the_kernel(&cluster, "first", 3);

        // For the view change, both survivors must stop their kernel fast path, drain the kernel log and
        // enable the fast path again, all without privileges.
        let dead = leader(&cluster);
        cluster.kill(dead).unwrap();
        wait_until("the killed replica's programs to be detached", || {
            attachments_in(&hosts[dead]).is_empty()
        });
        wait_for("another leader", || poll_leader(&cluster).filter(|leader| *leader != dead));
        commit_through_the_kernel(&cluster, "second", 2);

        for (id, pid) in pids.iter().enumerate().filter(|(id, _)| *id != dead) {
            assert_unprivileged(*pid);
            // Use SIGINT. After SIGTERM, the replica would delay its shutdown until the killed replica is
            // back, to avoid losing the in-memory state.
            signal(*pid, libc::SIGINT);
            wait_until("the replica to exit", || cluster.has_ended(id));
            assert_eq!(attachments_in(&hosts[id]), [""; 0], "{tc:?}: after a clean shutdown");
        }
    }
}

/// Virtual hosts and a copy of the binary that any user can execute.
struct Testbed {
    fabric: Fabric,
    dir: tempfile::TempDir,
}

impl Testbed {
    fn new() -> Self {
        use std::os::unix::fs::PermissionsExt;

        let fabric = Fabric::new(FabricConfig { hosts: 3, ..FabricConfig::default() }).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::copy(program(), dir.path().join("paxos-demo")).unwrap();
        let addresses = fabric.hosts().iter().map(|host| SocketAddr::new(host.addr(), 7100)).collect();
        unprotected(Durability::Memory, addresses).save(&dir.path().join("cluster.toml")).unwrap();
        Self { fabric, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a data directory owned by `uid`.
    fn data_dir(&self, name: &str, uid: u32) -> PathBuf {
        let path = self.path(name);
        std::fs::create_dir(&path).unwrap();
        std::os::unix::fs::chown(&path, Some(uid), Some(uid)).unwrap();
        path
    }

    /// Builds a command that runs `paxos-demo replica` under `setpriv` on host 0.
    fn replica(&self, setpriv: &[&str], data_dir: &Path, flags: &[&str]) -> Command {
        let mut command = self.fabric.host(0).netns().command("setpriv");
        command.args(setpriv).arg("--").arg(self.path("paxos-demo"));
        command.args(["replica", "--id", "0", "--bootstrap"]);
        command.args(["--backend", "ebpf"]).arg("--config").arg(self.path("cluster.toml"));
        command.arg("--data-dir").arg(data_dir).args(flags).stdin(Stdio::null());
        command
    }

    fn start_error(&self, setpriv: &[&str], data_dir: &Path, flags: &[&str]) -> String {
        let Output { status, stderr, .. } = self.replica(setpriv, data_dir, flags).output().unwrap();
        assert_eq!(status.code(), Some(1));
        String::from_utf8(stderr).unwrap()
    }
}

/// Starts a replica, and waits until it has opened its endpoint and dropped its capabilities.
fn start_replica(mut command: Command) -> KillOnDrop {
    let mut replica = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(replica.0.stdout.take().unwrap()));
    let line = lines.next().unwrap().unwrap();
    assert!(line.contains("backend ebpf"), "{line}");
    wait_until("no capabilities", || {
        thread_status_fields(replica.0.id(), "CapPrm").iter().all(|set| set == NO_CAPABILITIES)
    });
    replica
}

/// A service manager starts the replica as an unprivileged user with ambient capabilities.
#[test]
fn ambient_capabilities_are_used_and_dropped() {
    require_root!();
    if !isolated() {
        return;
    }
    let testbed = Testbed::new();
    let uid = nobody();
    let uid_text = uid.to_string();
    let as_nobody = ["--reuid", &uid_text, "--regid", &uid_text, "--clear-groups"];
    let with_capabilities = |capabilities: &'static str| {
        [&as_nobody[..], &["--inh-caps", capabilities, "--ambient-caps", capabilities]].concat()
    };
    for tc in mechanisms().into_iter().map(TcChoice::as_str) {
        let data = testbed.data_dir(tc, uid);
        let all = with_capabilities("+bpf,+net_admin,+perfmon");
        let replica = start_replica(testbed.replica(&all, &data, &["--tc", tc]));
        assert_unprivileged(replica.0.id());
        replica.terminate();
        assert_eq!(attachments_in(testbed.fabric.host(0).netns()), [""; 0], "{tc}");
    }

    // The error names the missing capabilities.
    let data = testbed.data_dir("data", uid);
    let error = testbed.start_error(&with_capabilities("+bpf,+net_admin"), &data, &[]);
    assert!(error.contains("CAP_PERFMON") && !error.contains("CAP_NET_ADMIN,"), "{error}");
    let error = testbed.start_error(&as_nobody, &data, &[]);
    assert!(error.contains("CAP_BPF, CAP_NET_ADMIN, CAP_PERFMON"), "{error}");
    // Only root can switch users.
    let error = testbed.start_error(&as_nobody, &data, &["--user", "daemon"]);
    assert!(error.contains("only root") && error.contains(USER), "{error}");
}

#[test]
fn directory_of_another_user_is_rejected() {
    require_root!();
    if !isolated() {
        return;
    }
    let testbed = Testbed::new();
    let root_owned = testbed.data_dir("root-owned", 0);
    let error = testbed.start_error(&[], &root_owned, &["--user", USER]);
    for part in [USER, "chown", &root_owned.display().to_string()] {
        assert!(error.contains(part), "no {part} in {error}");
    }
    let error = testbed.start_error(&[], &root_owned, &["--user", "no-such-user"]);
    assert!(error.contains("no-such-user"), "{error}");
    assert_eq!(attachments_in(testbed.fabric.host(0).netns()), [""; 0]);
}

/// `--user` sets the real user and the groups even if the effective user already matches.
#[test]
fn user_flag_sets_real_user_and_groups() {
    require_root!();
    if !isolated() {
        return;
    }
    let testbed = Testbed::new();
    let uid = nobody();
    let data = testbed.data_dir("data", uid);
    // As for a setuid binary, the real user is root and root's groups are inherited.
    let euid = uid.to_string();
    let setpriv = ["--ruid", "0", "--euid", &euid, "--groups", "4,27"];
    let replica = start_replica(testbed.replica(&setpriv, &data, &["--user", USER]));
    assert_unprivileged(replica.0.id());
    for groups in thread_status_fields(replica.0.id(), "Groups") {
        assert!(groups.split_whitespace().all(|group| group != "4" && group != "27"), "{groups}");
    }
    replica.terminate();
}

/// Root must not change the owner of a link or file that another user has substituted.
#[test]
fn chown_rejects_links_and_foreign_files() {
    use std::os::unix::fs::{MetadataExt, symlink};

    require_root!();
    let dir = tempfile::tempdir().unwrap();
    let [created, target, link, hard_link] =
        ["created", "target", "link", "hard-link"].map(|name| dir.path().join(name));
    let owner = |path: &Path| std::fs::symlink_metadata(path).unwrap().uid();
    std::fs::create_dir(&created).unwrap();
    std::fs::create_dir(&target).unwrap();
    symlink(&target, &link).unwrap();
    electrode_server::server::privileges::chown_to_user(USER, &created).unwrap();
    assert_eq!(owner(&created), nobody());
    // The directory no longer belongs to root.
    electrode_server::server::privileges::chown_to_user("root", &created)
        .expect_err("another user's directory");
    electrode_server::server::privileges::chown_to_user(USER, &link).expect_err("a link");
    std::fs::write(dir.path().join("secret"), "x").unwrap();
    std::fs::hard_link(dir.path().join("secret"), &hard_link).unwrap();
    electrode_server::server::privileges::chown_to_user(USER, &hard_link).expect_err("a hard link");
    assert_eq!((owner(&target), owner(&link), owner(&hard_link)), (0, 0, 0));

    // A cluster does not follow a symlink in its data directory either.
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    symlink(&target, data.join("replica-0")).unwrap();
    let spec = Spec { data_dir: Some(data.clone()), backend: BackendChoice::Udp, ..spec(TcChoice::Auto) };
    let error = Cluster::start(spec, &Stop::default()).expect_err("replica 0 cannot use its directory");
    assert!(error.to_string().contains("chown"), "{error}");
    assert_eq!(owner(&target), 0);
    assert_eq!(owner(&data.join("replica-1")), nobody());
}
