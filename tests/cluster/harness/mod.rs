//! The helpers and imports that all cluster tests share.
#![cfg_attr(not(feature = "ebpf"), allow(dead_code, unused_imports))]

mod launcher;
mod loopback;
mod network;

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use electrode::fabric::NetNs;
pub use electrode_replica::Durability;
pub use electrode_replica::RoleName;
pub use electrode_replica::internal::client::{AckMode, NodeStatus};
pub use electrode_server::server::choices::BackendChoice;
pub use electrode_store::client::Client;
pub use electrode_testkit::{by_tier, require_root};
pub use paxos_demo::lab::cluster::{Cluster, Spec};
pub use paxos_demo::lab::stop::Stop;
use serde::de::DeserializeOwned;

pub use self::loopback::LoopbackGroup;
pub use self::network::*;
pub use crate::common::*;
pub use launcher::Launcher;
pub(crate) use launcher::deref_to_launcher;

/// Defines the tests `SCENARIO::ebpf` and `SCENARIO::udp`, which run a scenario over each backend.
///
/// If eBPF is enabled, the UDP test runs only in the release tier. Pass `ignore = "release tier"` to restrict
/// the eBPF test to that tier too.
macro_rules! over_both_backends {
    ($scenario:ident $(, $attribute:meta)?) => {
        mod $scenario {
            use $crate::harness::{BackendChoice, require_root};

            #[cfg(feature = "ebpf")]
            #[test]
            $(#[$attribute])?
            fn ebpf() {
                require_root!();
                super::$scenario(BackendChoice::Ebpf);
            }

            #[test]
            #[cfg_attr(feature = "ebpf", ignore = "release tier")]
            fn udp() {
                require_root!();
                super::$scenario(BackendChoice::Udp);
            }
        }
    };
}
pub(crate) use over_both_backends;

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// Builds a `paxos-demo` command from arguments that are separated by spaces.
pub fn cli(line: &str) -> Command {
    let mut command = Command::new(program());
    command.args(line.split_whitespace()).stdin(Stdio::null());
    command
}

/// Returns stdout on success and stderr on failure.
pub fn into_result(output: Output) -> Result<String, String> {
    if output.status.success() { Ok(stdout(&output)) } else { Err(stderr(&output)) }
}

pub fn all_output(output: &Output) -> String {
    stdout(output) + &stderr(output)
}

/// Runs a command and asserts that it succeeds.
#[track_caller]
pub fn succeed(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", all_output(&output));
    output
}

/// Asserts the exit code, and that stderr contains `text`.
#[track_caller]
pub fn assert_exit(output: &Output, code: i32, text: &str) {
    assert!(
        output.status.code() == Some(code) && stderr(output).contains(text),
        "expected {text}: {output:?}"
    );
}

/// Runs a command with `--json FILE`, and returns the parsed report and the output.
pub fn json_report<T: DeserializeOwned>(command: &mut Command) -> (T, Output) {
    let temp = tempfile::tempdir().unwrap();
    let json = temp.path().join("report.json");
    let output = succeed(command.arg("--json").arg(&json));
    (serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap(), output)
}

/// Builds a command that runs this test binary with a tmpfs on `dir`, in a private mount namespace.
pub fn test_binary_with_tmpfs(dir: &Path, size: &str) -> Command {
    let script = format!("mount -t tmpfs -o size={size} none \"$0\" && exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
    command.arg(dir).arg(std::env::current_exe().unwrap());
    command
}

pub fn http_get(mut stream: TcpStream, path: &str) -> String {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: here\r\nConnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

pub fn host_netns(cluster: &Cluster, host: usize) -> &NetNs {
    cluster.fabric().expect("virtual hosts").host(host).netns()
}

pub fn connect_redis(cluster: &Cluster, id: usize) -> Redis {
    Redis::connect(cluster.resp_address(id).expect("the spec has a Redis port"))
}

/// Returns a replica's whole log, including that of earlier incarnations.
pub fn replica_log(cluster: &Cluster, id: usize) -> String {
    std::fs::read_to_string(cluster.config_path().with_file_name(format!("replica-{id}.log"))).unwrap()
}

pub fn wait_for_log(cluster: &Cluster, id: usize, text: &str) {
    wait_until(text, || replica_log(cluster, id).contains(text));
}

pub fn await_ready(cluster: &mut Cluster) {
    cluster.await_ready(TIMEOUT, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
}

/// Kills a replica if it is running, starts it again, and waits until all replicas serve.
pub fn restart(cluster: &mut Cluster, id: usize) {
    cluster.kill(id).unwrap();
    cluster.restart(id).unwrap();
    await_ready(cluster);
}

/// Waits for the status of every replica.
pub fn statuses(cluster: &Cluster) -> Vec<NodeStatus> {
    wait_for("all replicas to respond", || cluster.statuses(TIMEOUT).unwrap().into_iter().collect())
}

/// Returns the statuses that arrive within a short timeout.
pub fn poll_statuses(cluster: &Cluster) -> Vec<Option<NodeStatus>> {
    cluster.statuses(Duration::from_millis(200)).unwrap()
}

/// Waits until all these replicas report `mode`.
pub fn await_acks(mut client: Client, ids: &[usize], mode: AckMode) {
    let client = client.status_client().unwrap();
    wait_until(&format!("replicas {ids:?} to acknowledge {mode:?}"), || {
        client.statuses(Duration::from_millis(100)).unwrap();
        ids.iter().all(|id| client.last_acks()[*id].is_some_and(|status| status.acks == mode))
    });
}

/// Writes until the kernels of all followers acknowledge. In `process` mode, they do so only under load.
pub fn write_until_kernels_ack(mut client: Client) {
    let kernel_acks = |client: &mut Client| -> Vec<_> {
        let statuses = client.statuses(TIMEOUT).unwrap();
        statuses.iter().map(|status| count(status.as_ref().unwrap(), "tx_ack")).collect()
    };
    wait_until("acks from the kernels", || {
        let before = kernel_acks(&mut client);
        client.put(b"load", b"").unwrap();
        kernel_acks(&mut client).iter().zip(&before).filter(|(now, before)| now <= before).count() == 1
    });
}

/// Returns the leader of the highest view among the replicas that respond.
pub fn poll_leader(cluster: &Cluster) -> Option<usize> {
    let replicas = poll_statuses(cluster).into_iter().flatten().map(|status| status.replica);
    let leaders = replicas.filter(|replica| replica.role == RoleName::Leader);
    Some(leaders.max_by_key(|replica| replica.view)?.id.index())
}

pub fn leader(cluster: &Cluster) -> usize {
    wait_for("a leader", || poll_leader(cluster))
}

/// Waits until all replicas have applied the same ops, and returns their statuses.
pub fn await_applied(cluster: &Cluster) -> Vec<NodeStatus> {
    wait_for("all replicas to apply the same ops", || {
        let all = statuses(cluster);
        all.iter().all(|status| status.replica.applied == all[0].replica.applied).then_some(all)
    })
}

/// Waits until all replicas serve in one view and satisfy `condition`. Panics if one of them exits.
pub fn await_serving(cluster: &mut Cluster, condition: impl Fn(&[NodeStatus]) -> bool) {
    let since = Instant::now();
    loop {
        let all: Vec<_> = poll_statuses(cluster).into_iter().flatten().collect();
        let serving = all.iter().filter(|NodeStatus { replica, .. }| {
            matches!(replica.role, RoleName::Leader | RoleName::Follower)
                && replica.view == all[0].replica.view
        });
        let ids = 0..cluster.config().replicas.len();
        if serving.count() == ids.len() && condition(&all) {
            return;
        }
        cluster.check_alive().unwrap_or_else(|error| panic!("{error}"));
        let logs = || ids.filter_map(|id| cluster.log_tail(id)).collect::<Vec<_>>().join("\n\n");
        assert!(since.elapsed() < TIMEOUT, "the cluster does not settle: {all:?}\n{}", logs());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until there is one leader, and all replicas have applied the whole log with the same result.
pub fn await_agreement(cluster: &mut Cluster) {
    await_serving(cluster, have_converged);
}

/// Returns a replica's counter by name. It looks first among the kernel programs' per-packet counters
/// (verdicts), then among the endpoint's.
pub fn count(status: &NodeStatus, name: &str) -> u64 {
    status.node.verdicts.get(name).or(status.node.endpoint.get(name)).copied().unwrap_or(0)
}

pub fn total(statuses: &[NodeStatus], name: &str) -> u64 {
    statuses.iter().map(|status| count(status, name)).sum()
}

fn write_key(client: &mut Client, key: u32) {
    client.put(&key.to_le_bytes(), &key.to_be_bytes()).unwrap();
}

pub fn write_keys(client: &mut Client, keys: u32) {
    (0..keys).for_each(|key| write_key(client, key));
}

/// Writes consecutive keys while `change` runs, and returns their number. Panics if a write fails.
pub fn write_keys_during(mut client: Client, change: impl FnOnce()) -> u32 {
    let (stop, mut written) = (AtomicBool::new(false), 0);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                write_key(&mut client, written);
                written += 1;
                throttle();
            }
        });
        change();
    });
    written
}

/// Reads back what [`write_keys`] or [`write_keys_during`] wrote.
pub fn assert_keys(client: &mut Client, keys: u32) {
    for key in 0..keys {
        assert_eq!(client.get(&key.to_le_bytes()).unwrap(), Some(key.to_be_bytes().into()), "{key}");
    }
}
