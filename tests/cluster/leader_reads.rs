//! Reads at a leader without a lease, which a query to its followers confirms (L9).
//!
//! `tx_tail` counts the queries that a follower's kernel answered.

use crate::harness::*;

fn start_cluster(backend: BackendChoice) -> Cluster {
    let spec = Spec { durability: Durability::Disk, read_leases: false, ..virtual_hosts(3, backend) };
    start(without_retries(spec))
}

fn assert_reads(client: &mut Client, reads: u64, value: &[u8]) {
    (0..reads).for_each(|_| assert_eq!(client.get(b"k").unwrap().as_deref(), Some(value)));
}

fn reads_log_nothing(backend: BackendChoice) {
    let cluster = start_cluster(backend);
    let (mut client, leader) = (cluster.client().unwrap(), leader(&cluster));
    client.put(b"k", b"v").unwrap();
    let before = statuses(&cluster);
    assert_reads(&mut client, 200, b"v");
    let after = statuses(&cluster);
    let (old, new) = (&before[leader].replica, &after[leader].replica);
    assert_eq!(new.last_op, old.last_op);
    assert_eq!(
        (new.counters.tail_questions - old.counters.tail_questions, new.counters.reads_by_lease),
        (200, 0)
    );
    assert_eq!(total(&after, "tx_tail") > 0, backend == BackendChoice::Ebpf);
}

#[test]
fn reads_log_nothing_over_udp() {
    require_root!();
    reads_log_nothing(BackendChoice::Udp);
}

#[cfg(feature = "ebpf")]
#[test]
fn reads_log_nothing_over_ebpf() {
    require_root!();
    reads_log_nothing(BackendChoice::Ebpf);
}

/// Paused followers sync nothing, so the write stays in flight. Their kernels still confirm the reads.
#[cfg(feature = "ebpf")]
#[test]
fn reads_wait_for_no_write_and_no_sync() {
    require_root!();
    let cluster = start_cluster(BackendChoice::Ebpf);
    let ([mut reader, mut writer], leader) = ([(); 2].map(|()| cluster.client().unwrap()), leader(&cluster));
    writer.put(b"k", b"old").unwrap();
    let last_op = await_applied(&cluster)[leader].replica.last_op;
    let followers = [1, 2].map(|offset| cluster.pid((leader + offset) % 3).unwrap());
    followers.into_iter().for_each(pause);
    let write = std::thread::spawn(move || writer.put(b"k", b"new").map(drop));
    wait_until("the write to be in flight", || {
        poll_statuses(&cluster).remove(leader).is_some_and(|status| status.replica.last_op > last_op)
    });
    assert_reads(&mut reader, 20, b"old");
    followers.into_iter().for_each(|pid| signal(pid, libc::SIGCONT));
    write.join().unwrap().unwrap();
    assert_reads(&mut reader, 1, b"new");
}

/// The leader has just served reads, and its timeouts are far off. It cannot tell this from a pause of its clocks.
#[test]
fn isolated_leader_serves_no_read() {
    require_root!();
    let cluster = start_cluster(BackendChoice::Udp);
    let (mut client, leader) = (cluster.client().unwrap(), leader(&cluster));
    client.put(b"k", b"v").unwrap();
    assert_reads(&mut client, 20, b"v");
    let set_links = |is_up| {
        for follower in [1, 2].map(|offset| (leader + offset) % 3) {
            cluster.fabric().unwrap().set_host_link(follower, is_up).unwrap();
        }
    };
    let reads = || Some(poll_statuses(&cluster).remove(leader)?.replica.counters.reads);
    let before = wait_for("the leader's status", reads);
    set_links(false);
    let read = std::thread::spawn(move || client.get(b"k"));
    wait_until("the read to arrive", || reads() > Some(before));
    assert!(!read.is_finished());
    set_links(true);
    assert_eq!(read.join().unwrap().unwrap(), Some(b"v".into()));
}
