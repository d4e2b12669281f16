//! Reads that the leader's kernel answers, and writes that a follower's sends on.
#![cfg(feature = "ebpf")]

mod common;

use common::{PATIENCE, privileged, program, signal, start, wait_for};
use electrode_replica::RawClient;
use electrode_replica::node::process::NodeStatus;
use electrode_replica::wire::message::{ClientRequest, ReplyStatus};
use paxos_demo::cli::BackendChoice;
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::state_machine::{Command, Expiry, Outcome, SetOptions};
use paxos_demo::status::RoleName;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// Three replicas over eBPF.
fn over_ebpf(kernel_reads: bool) -> Cluster {
    let mut spec = Spec::new(3).unwrap();
    (spec.program, spec.backend, spec.kernel_reads) = (program(), BackendChoice::Ebpf, kernel_reads);
    start(spec)
}

/// Who leads, and how many questions its kernel has answered.
fn leader(cluster: &Cluster) -> (usize, u64) {
    wait_for("a leader", || {
        let statuses = cluster.statuses(PATIENCE).unwrap();
        let leads = |status: &Option<NodeStatus>| {
            status.as_ref().is_some_and(|status| status.replica.role == RoleName::Leader)
        };
        let id = statuses.iter().position(leads)?;
        Some((id, answers(&statuses[id])))
    })
}

fn answers(status: &Option<NodeStatus>) -> u64 {
    status.as_ref().and_then(|status| status.node.verdicts.get("tx_answer").copied()).unwrap_or(0)
}

/// Earlier kernels leave it to the process.
fn can_answer() -> bool {
    electrode::probe::kernel_version().is_some_and(|version| version >= (6, 6))
}

#[test]
fn a_leaders_kernel_answers_again_unless_that_is_switched_off() {
    if !privileged("a_leaders_kernel_answers_again_unless_that_is_switched_off") {
        return;
    }
    for kernel_reads in [true, false] {
        let cluster = over_ebpf(kernel_reads);
        let mut client = cluster.client().unwrap();
        for round in 0..50_u8 {
            client.put(b"k", &[round]).unwrap();
            for _ in 0..20 {
                assert_eq!(client.get(b"k").unwrap(), Some(vec![round]));
            }
        }
        assert_eq!(leader(&cluster).1 > 0, kernel_reads && can_answer());
        // No datagram holds it any more.
        let value = vec![7; 100_000];
        client.put(b"k", &value).unwrap();
        assert_eq!(client.get(b"k").unwrap(), Some(value));
    }
}

#[test]
fn a_kernel_that_had_no_use_for_answers_gets_them_again() {
    if !privileged("a_kernel_that_had_no_use_for_answers_gets_them_again") || !can_answer() {
        return;
    }
    let cluster = over_ebpf(true);
    let mut client = cluster.client().unwrap();
    let is_repeated = |client: &mut Client| {
        let before = leader(&cluster).1;
        (0..20).for_each(|_| assert_eq!(client.get(b"k").unwrap().unwrap(), [u8::MAX]));
        leader(&cluster).1 > before
    };
    wait_for("a kernel without answers", || {
        // An answer that was asked for outlives one change, not two.
        (0..2).for_each(|_| client.put(b"k", b"forget").unwrap());
        for value in (0..64).chain(0..=u8::MAX) {
            client.put(b"k", &[value]).unwrap();
            assert_eq!(client.get(b"k").unwrap().unwrap(), [value]);
        }
        // All has to be in vain for some time, too.
        std::thread::sleep(Duration::from_millis(60));
        client.put(b"k", &[u8::MAX]).unwrap();
        (!is_repeated(&mut client)).then_some(())
    });
    wait_for("an answer of the kernel", || is_repeated(&mut client).then_some(()));
    client.put(b"k", b"last").unwrap();
    assert_eq!(client.get(b"k").unwrap().unwrap(), b"last");
}

/// However long nobody else can lead, and although no op brings the time.
#[test]
fn what_has_expired_is_not_told_again() {
    if !privileged("what_has_expired_is_not_told_again") {
        return;
    }
    let mut spec = Spec::new(3).unwrap();
    (spec.program, spec.backend) = (program(), BackendChoice::Ebpf);
    spec.timeouts.leader_timeout_ms = 120_000;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    let options = SetOptions { expiry: Expiry::In(500), ..SetOptions::default() };
    let mut set = Vec::new();
    Command::SetWith { key: b"k", value: b"v", options }.encode(&mut set).unwrap();
    client.request(&set).unwrap();
    let since = Instant::now();
    while client.get(b"k").unwrap().is_some() {
        assert!(since.elapsed() < Duration::from_secs(10), "it is told for as long as the lease lasts");
    }
}

/// For as long as nobody else can lead; then not even those who know no other leader get an old value.
#[test]
fn reads_go_on_while_the_leaders_process_hangs() {
    if !privileged("reads_go_on_while_the_leaders_process_hangs") || !can_answer() {
        return;
    }
    let cluster = over_ebpf(true);
    let [mut client, mut other] = [(); 2].map(|()| cluster.client().unwrap());
    client.put(b"k", b"old").unwrap();
    let read = |client: &mut Client| {
        for _ in 0..20 {
            assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"old"[..]));
        }
    };
    let hung = wait_for("an answer of a process that hangs", || {
        let (id, _) = leader(&cluster);
        read(&mut client);
        let before = leader(&cluster);
        signal(cluster.pid(id).unwrap(), libc::SIGSTOP);
        read(&mut client);
        signal(cluster.pid(id).unwrap(), libc::SIGCONT);
        let statuses = cluster.statuses(PATIENCE).unwrap();
        (before.0 == id && answers(&statuses[id]) > before.1).then_some(id)
    });
    println!("replica {hung} answered while it hung");

    let (id, _) = leader(&cluster);
    read(&mut other);
    signal(cluster.pid(id).unwrap(), libc::SIGSTOP);
    client.put(b"k", b"new").unwrap();
    assert_eq!(other.get(b"k").unwrap().as_deref(), Some(&b"new"[..]));
    signal(cluster.pid(id).unwrap(), libc::SIGCONT);
}

/// Each caller gets the newest value of its own key, whether the kernel has all of a row or not.
#[test]
fn reads_that_are_ready_together_share_a_packet() {
    if !privileged("reads_that_are_ready_together_share_a_packet") || !can_answer() {
        return;
    }
    let cluster = over_ebpf(true);
    let outside = cluster.fabric().unwrap().host(3).netns();
    let reader = outside.run(|| RawClient::connect(&cluster.config().clone().into())).unwrap().unwrap();
    let (mut writer, mut values) = (cluster.client().unwrap(), Vec::new());
    for key in 0..40 {
        values.push(vec![key; key.into()]);
        writer.put(&[key], &values[usize::from(key)]).unwrap();
    }
    let (mut asked, mut rounds) = (0, 0_u32);
    wait_for("more answers of the kernel than packets", || {
        for _ in 0..50 {
            rounds += 1;
            let changed = (rounds % 40) as u8;
            values[usize::from(changed)] = rounds.to_le_bytes().repeat(rounds as usize % 30);
            writer.put(&[changed], &values[usize::from(changed)]).unwrap();
            let read = |key: u8| {
                let mut get = Vec::new();
                Command::Get { key: &[key] }.encode(&mut get).unwrap();
                reader.read(get)
            };
            let mut calls: Vec<_> = (0..40).map(|key| Box::pin(read(key))).collect();
            let mut context = Context::from_waker(Waker::noop());
            let begun: Vec<_> = calls.iter_mut().map(|call| call.as_mut().poll(&mut context)).collect();
            for ((call, begun), value) in calls.into_iter().zip(begun).zip(&values) {
                let result = if let Poll::Ready(result) = begun { result } else { pollster::block_on(call) };
                assert_eq!(Outcome::parse(&result.unwrap()), Ok(Outcome::Value(value)));
                asked += 1;
            }
        }
        let statuses = cluster.statuses(PATIENCE).unwrap();
        let by_process: u64 = statuses.iter().flatten().map(|status| status.replica.counters.reads).sum();
        (asked > by_process + statuses.iter().map(answers).sum::<u64>() + 1000).then_some(())
    });
}

#[test]
fn a_followers_kernel_tells_writers_who_leads() {
    if !privileged("a_followers_kernel_tells_writers_who_leads") || !can_answer() {
        return;
    }
    let cluster = over_ebpf(true);
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let (mut set, mut datagram, mut buffer) = (Vec::new(), Vec::new(), [0; 2048]);
    Command::Set { key: b"k", value: b"v" }.encode(&mut set).unwrap();
    let (leader, _) = leader(&cluster);
    let follower = (leader + 1) % 3;
    wait_for("an answer of a follower's kernel", || {
        for client in 1..=20 {
            group.encode_request(
                &ClientRequest { client, request: 1, attempt: 1, command: &set },
                &mut datagram,
            );
            socket.send_to(&datagram, group.members()[follower]).unwrap();
            let length = socket.recv(&mut buffer).unwrap();
            let reply = group.parse_reply(&buffer[..length]).unwrap();
            if reply.status != ReplyStatus::TryAgain {
                let told = (reply.status, reply.leader.index(), reply.client, reply.request, reply.attempt);
                assert_eq!(told, (ReplyStatus::NotLeader, leader, client, 1, 1));
            }
        }
        (answers(&cluster.statuses(PATIENCE).unwrap()[follower]) > 0).then_some(())
    });
    assert_eq!(cluster.client().unwrap().get(b"k").unwrap(), None);
}
