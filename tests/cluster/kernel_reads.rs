//! Tests of the kernel read cache at the leader, and of the redirects that followers' kernels send to clients.
//!
//! The counter `tx_answer` counts both kinds of kernel reply.
#![cfg(feature = "ebpf")]

use electrode_replica::RawClient;
use electrode_replica::internal::wire::message::{ClientRequest, READ, ReplyStatus};
use electrode_store::{Command, Expiry, Outcome, SetOptions};
use std::sync::{Arc, Barrier};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use crate::harness::*;

fn start_ebpf_cluster(kernel_reads: bool) -> Cluster {
    start(without_retries(Spec { read_leases: true, kernel_reads, ..virtual_hosts(3, BackendChoice::Ebpf) }))
}

fn leader_cache_hits(cluster: &Cluster) -> u64 {
    count(&statuses(cluster)[leader(cluster)], "tx_answer")
}

/// Returns whether the kernel supports the read cache, which needs Linux 6.6.
fn has_read_cache() -> bool {
    electrode::probe::kernel_version().is_some_and(|version| version >= (6, 6))
}

fn skips_without_read_cache() -> bool {
    if !has_read_cache() {
        electrode_testkit::skip(&electrode_testkit::test_name(), "no read cache before Linux 6.6");
    }
    !has_read_cache()
}

#[test]
fn read_cache_serves_reads_unless_disabled() {
    require_root!();
    for kernel_reads in [true, false] {
        let cluster = start_ebpf_cluster(kernel_reads);
        let mut client = cluster.client().unwrap();
        for round in 0..50_u8 {
            client.put(b"k", &[round]).unwrap();
            for _ in 0..20 {
                assert_eq!(client.get(b"k").unwrap(), Some(vec![round]));
            }
        }
        assert_eq!(leader_cache_hits(&cluster) > 0, kernel_reads && has_read_cache());
        // The new value exceeds a datagram, so it cannot be cached.
        let value = vec![7; 100_000];
        client.put(b"k", &value).unwrap();
        assert_eq!(client.get(b"k").unwrap(), Some(value));
    }
}

/// The kernel cannot tell a client with the key from another that has since got its port.
#[test]
fn kernel_serves_no_read_if_clients_need_a_key() {
    require_root!();
    let dir = tempfile::tempdir().unwrap();
    succeed(cli("key new keys.toml").current_dir(&dir));
    succeed(cli("key client keys.toml clients.toml").current_dir(&dir));
    let cluster = start(without_retries(Spec {
        read_leases: true,
        kernel_reads: true,
        authenticated: true,
        data_dir: Some(dir.path().into()),
        ..virtual_hosts(3, BackendChoice::Ebpf)
    }));
    assert!(cluster.config().client_key_file.is_some());
    let mut client = cluster.client().unwrap();
    client.put(b"k", b"v").unwrap();
    wait_until("reads under the lease", || {
        (0..20).for_each(|_| assert_eq!(client.get(b"k").unwrap(), Some(b"v".into())));
        let statuses = statuses(&cluster);
        assert_eq!(total(&statuses, "tx_answer"), 0);
        statuses.iter().any(|status| status.replica.counters.reads_by_lease >= 20)
    });
}

#[test]
fn cache_fills_pause_and_resume() {
    require_root!();
    if skips_without_read_cache() {
        return;
    }
    let cluster = start_ebpf_cluster(true);
    let mut client = cluster.client().unwrap();
    let cache_hits = |client: &mut Client, reads: u32| {
        let before = leader_cache_hits(&cluster);
        (0..reads).for_each(|_| assert_eq!(client.get(b"k").unwrap().unwrap(), b"same"));
        leader_cache_hits(&cluster) - before
    };
    let write_and_read = |client: &mut Client, value: u8| {
        client.put(b"k", &[value]).unwrap();
        assert_eq!(client.get(b"k").unwrap().unwrap(), [value]);
    };
    // The leader stops filling the cache for 1 s after 256 invalidations and 50 ms without a hit. The first
    // loop causes at most 255. The second adds more than one, because a preempted leader can skip a fill.
    let fill_pause = Duration::from_secs(1);
    (0..=u8::MAX).for_each(|value| write_and_read(&mut client, value));
    std::thread::sleep(Duration::from_millis(60));
    let before_pause = Instant::now();
    (0..64).for_each(|value| write_and_read(&mut client, value));
    client.put(b"k", b"same").unwrap();
    let hits = cache_hits(&mut client, 20);
    assert!(hits == 0 || before_pause.elapsed() >= fill_pause, "{hits} hits while fills are paused");
    std::thread::sleep(fill_pause);
    assert!(cache_hits(&mut client, 1000) > 500);
    client.put(b"k", b"last").unwrap();
    assert_eq!(client.get(b"k").unwrap().unwrap(), b"last");
}

/// A cache entry must expire with its key, even if the leader's lease is still valid and no write advances the replicated clock.
#[test]
fn expired_key_is_not_served_from_cache() {
    require_root!();
    let mut spec = virtual_hosts(3, BackendChoice::Ebpf);
    spec.timeouts.leader_timeout_ms = 120_000;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    let options = SetOptions { expiry: Expiry::In(500), ..SetOptions::default() };
    let set = Command::SetWith { key: b"k", value: b"v", options }.encoded().unwrap();
    client.request(&set).unwrap();
    let since = Instant::now();
    while client.get(b"k").unwrap().is_some() {
        assert!(since.elapsed() < Duration::from_secs(10), "the cache serves an expired key");
    }
}

/// The kernel serves reads only until the lease ends. After a failover, no client gets the old value.
#[test]
fn reads_continue_while_leader_is_paused() {
    require_root!();
    if skips_without_read_cache() {
        return;
    }
    let mut spec = with_long_timeouts(virtual_hosts(3, BackendChoice::Ebpf));
    (spec.read_leases, spec.timeouts.leader_timeout_ms) = (true, 1000);
    let cluster = start(spec);
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    let mut reader = Client::over(socket.try_clone().unwrap(), group.clone());
    reader.put(b"k", b"old").unwrap();
    let (mut get, mut datagram, mut buffer) = (Vec::new(), Vec::new(), [0; 2048]);
    Command::Get { key: b"k" }.encode(&mut get).unwrap();

    // The first read starts the first lease, which lasts longer than 250 ms.
    let leased_until = Instant::now() + Duration::from_millis(250);
    (0..3).for_each(|_| assert_eq!(reader.get(b"k").unwrap().unwrap(), b"old"));
    let id = leader(&cluster);
    pause(cluster.pid(id).unwrap());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    for client in 1..=20 {
        group.encode_request(
            &ClientRequest { client, request: READ | 1, attempt: 1, command: &get },
            &mut datagram,
        );
        socket.send_to(&datagram, group.members()[id]).unwrap();
        // On veth, the leader's eBPF program runs inside `send_to`. If the lease is still valid now, the
        // kernel must have served this read.
        if Instant::now() >= leased_until {
            break;
        }
        loop {
            let length = socket.recv(&mut buffer).expect("the kernel did not serve the read");
            if let Some(reply) = group.parse_reply(&buffer[..length]).filter(|reply| reply.client == client) {
                assert_eq!(Outcome::parse(reply.result), Ok(Outcome::Value(b"old")));
                break;
            }
        }
    }

    cluster.client().unwrap().put(b"k", b"new").unwrap();
    assert_eq!(reader.get(b"k").unwrap().unwrap(), b"new");
    signal(cluster.pid(id).unwrap(), libc::SIGCONT);
}

/// A waker that blocks its caller: it meets the test at the barrier once to signal that it is blocked, and again to be released.
struct BlockingWaker(Barrier);

impl Wake for BlockingWaker {
    fn wake(self: Arc<Self>) {
        self.0.wait();
        self.0.wait();
    }
}

/// Blocks the client's I/O thread during `submit`, so that it finds all those requests queued at once.
fn submit_together<T>(client: &RawClient, leader_pid: u32, submit: impl FnOnce() -> T) -> T {
    let blocker = Arc::new(BlockingWaker(Barrier::new(2)));
    let set = Command::Set { key: b"unrelated", value: b"" }.encoded().unwrap();
    let mut write = Box::pin(client.write(set));
    // The write must not complete before its waker is registered.
    pause(leader_pid);
    assert!(write.as_mut().poll(&mut Context::from_waker(&Arc::clone(&blocker).into())).is_pending());
    signal(leader_pid, libc::SIGCONT);
    blocker.0.wait();
    let submitted = submit();
    blocker.0.wait();
    pollster::block_on(write).unwrap();
    submitted
}

/// Each caller gets the latest value of its key, whether the whole read batch is cached or not.
#[test]
fn concurrent_reads_share_packets() {
    require_root!();
    if skips_without_read_cache() {
        return;
    }
    let cluster = start_ebpf_cluster(true);
    let client_netns = host_netns(&cluster, 3);
    let reader = client_netns.run(|| RawClient::connect(&cluster.config().clone())).unwrap().unwrap();
    let (mut writer, mut values) = (cluster.client().unwrap(), Vec::new());
    for key in 0..40 {
        values.push(vec![key; key.into()]);
        writer.put(&[key], &values[usize::from(key)]).unwrap();
    }
    let leader_pid = cluster.pid(leader(&cluster)).unwrap();
    let read = |key: u8| {
        let get = Command::Get { key: &[key] }.encoded().unwrap();
        Box::pin(reader.read(get))
    };
    for round in 1..=100_u32 {
        let changed = (round % 40) as u8;
        values[usize::from(changed)] = round.to_le_bytes().repeat(round as usize % 30);
        writer.put(&[changed], &values[usize::from(changed)]).unwrap();
        let mut calls: Vec<_> = (0..40).map(read).collect();
        let mut context = Context::from_waker(Waker::noop());
        let submit = || calls.iter_mut().all(|call| call.as_mut().poll(&mut context).is_pending());
        assert!(submit_together(&reader, leader_pid, submit));
        for (call, value) in calls.into_iter().zip(&values) {
            assert_eq!(Outcome::parse(&pollster::block_on(call).unwrap()), Ok(Outcome::Value(value)));
        }
    }
    let statuses = statuses(&cluster);
    let by_process: u64 = statuses.iter().map(|status| status.replica.counters.reads).sum();
    let packets: u64 = total(&statuses, "tx_answer");
    assert!(
        by_process + packets < 3000,
        "of 4000 reads, {by_process} by the process and the rest in {packets} packets"
    );
}

#[test]
fn follower_kernel_redirects_writers() {
    require_root!();
    if skips_without_read_cache() {
        return;
    }
    let cluster = start_ebpf_cluster(true);
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (mut set, mut datagram, mut buffer) = (Vec::new(), Vec::new(), [0; 2048]);
    Command::Set { key: b"k", value: b"v" }.encode(&mut set).unwrap();
    let leader = leader(&cluster);
    let follower = (leader + 1) % 3;
    for client in 1..=1000 {
        group.encode_request(&ClientRequest { client, request: 1, attempt: 1, command: &set }, &mut datagram);
        socket.send_to(&datagram, group.members()[follower]).unwrap();
        let length = socket.recv(&mut buffer).unwrap();
        let reply = group.parse_reply(&buffer[..length]).unwrap();
        let actual = (reply.status, reply.leader.index(), reply.client, reply.request, reply.attempt);
        assert_eq!(actual, (ReplyStatus::NotLeader, leader, client, 1, 1));
    }
    // The follower's process sends one redirect per 100 ms, and its kernel sends all the others.
    assert!(count(&statuses(&cluster)[follower], "tx_answer") > 400);
    assert_eq!(cluster.client().unwrap().get(b"k").unwrap(), None);
}
