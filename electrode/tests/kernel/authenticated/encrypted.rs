//! Tests that encrypted Prepares stay on the fast path, and can always be decrypted once the kernel has acknowledged them (E2).

use electrode::auth::{Key, Keys, PREPARE_OVERHEAD_BYTES};
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::fabric::{BpfFs, Fabric, Family};
use electrode::internal::abi::PAYLOAD_BYTES_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Error, Verdict, pinned_log};

use crate::common::capture::{Capture, Tap};
use crate::common::group::{Recorder, commit_in_one_flush, group, open, open_follower, round};
use crate::common::hosts::fabric;
use crate::common::mock_peer::{MockPeer, Prepare};

/// Returns a test key. Key 1 only authenticates, and all other keys also encrypt.
fn key(id: u32) -> Key {
    let key = Key::new(id, [id as u8; 16]).unwrap();
    if id == 1 { key } else { key.with_encryption() }
}

fn configure(backend: Backend, id: u32) -> impl Fn(&mut EndpointConfig) {
    move |config| (config.backend, config.keys) = (backend, Some(Keys::new(key(id))))
}

#[test]
fn no_plaintext_on_the_wire() {
    require!(root);
    for (backend, id) in
        [(Backend::Ebpf, 2), (Backend::Udp(UdpSend::Mmsg), 2), (Backend::Udp(UdpSend::Mmsg), 1)]
    {
        let fabric = fabric(3, Family::V4);
        let capture = Capture::new(fabric.host(1).netns(), "eth0", Tap::Wire);
        let mut endpoints = group(&fabric, 3, configure(backend, id));
        endpoints[0].set_gso(true);
        let full = PAYLOAD_BYTES_MAX - PREPARE_OVERHEAD_BYTES;
        commit_in_one_flush(&mut endpoints, &[full, full - 100, full, 0]);
        if backend == Backend::Ebpf {
            assert_eq!(endpoints[1].stats().unwrap().logged_by_kernel, 4);
            let leader = endpoints[0].stats().unwrap();
            // Both verdicts count acks that completed a quorum, with and without waking the leader.
            assert!(leader.kernel(Verdict::PassQuorum) + leader.kernel(Verdict::DropQuorumQuiet) > 0);
        }
        // With the encryption overhead, this payload exceeds the MTU.
        commit_in_one_flush(&mut endpoints, &[PAYLOAD_BYTES_MAX]);
        let message = [9; PAYLOAD_BYTES_MAX];
        for behind_black_hole in [ReplicaSet::EMPTY, ReplicaSet::EMPTY.with(ReplicaId(1))] {
            endpoints[0].set_mtu_black_holes(behind_black_hole, 600);
            commit_in_one_flush(&mut endpoints, &[full]);
            endpoints[0].send_to_member(ReplicaId(1), &message).unwrap();
            endpoints[0].broadcast_message(ReplicaSet::all(3), &message).unwrap();
            endpoints[0].flush().unwrap();
            Recorder::default()
                .poll_until(&mut endpoints[1], "both messages", |seen| seen.messages == [message; 2]);
        }
        // Every payload consists of one repeated byte, so a run of equal bytes is plaintext.
        let is_plaintext = |bytes: &[u8]| bytes[0] != 0 && bytes.iter().all(|byte| *byte == bytes[0]);
        assert_eq!(capture.frames().iter().any(|frame| frame.bytes.windows(16).any(is_plaintext)), id == 1);
    }
}

/// Returns a follower whose kernel has acknowledged two ops, one sent with key 1 and one with key 2.
fn follower_with_undrained_ops(fabric: &Fabric, logs: Option<&BpfFs>) -> Endpoint {
    let mut leader = open(fabric, 2, 0, &configure(Backend::Udp(UdpSend::Mmsg), 1));
    let mut follower = open(fabric, 2, 1, &configure(Backend::Ebpf, 1));
    logs.inspect(|logs| follower.pin_log(&logs.path().join("log")).unwrap());
    follower.set_keys(&Keys::new(key(1)).with(key(2)).unwrap()).unwrap();
    leader.gate().lead(View(0), OpNumber(0)).unwrap();
    follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    for id in [1, 2] {
        leader.set_keys(&Keys::new(key(id))).unwrap();
        leader.elec_broadcast(&round(2, id.into(), 0, 1), b"acknowledged").unwrap();
        Recorder::default().poll_until(&mut leader, "a quorum", |seen| !seen.quorums.is_empty());
    }
    follower
}

fn payloads(seen: &Recorder) -> Vec<&[u8]> {
    seen.log.iter().map(|entry| &entry.payload[..]).collect()
}

#[test]
fn acknowledged_ops_are_delivered_after_their_key_is_dropped() {
    require!(root);
    let (fabric, mut seen) = (fabric(2, Family::V4), Recorder::default());
    let mut follower = follower_with_undrained_ops(&fabric, None);
    follower.set_keys(&Keys::new(key(1))).unwrap();
    follower.gate().freeze(&mut |event| seen.record(&event)).unwrap();
    assert_eq!(payloads(&seen), [b"acknowledged"; 2]);
}

#[test]
fn pinned_log_is_decrypted_or_reported_incomplete() {
    require!(root);
    for (last_key, readable) in [(2, 2), (4, 1)] {
        let (fabric, logs, mut seen) = (fabric(2, Family::V4), BpfFs::new().unwrap(), Recorder::default());
        follower_with_undrained_ops(&fabric, Some(&logs)).set_keys(&Keys::new(key(last_key))).unwrap();
        let is_complete = pinned_log::take(&logs.path().join("log"), OpNumber(0), View(0), &mut |event| {
            seen.record(&event)
        });
        assert_eq!(is_complete.unwrap(), readable == 2);
        assert_eq!(payloads(&seen), vec![b"acknowledged"; readable]);
    }
}

#[test]
fn undecryptable_op_prevents_voting() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let leader = MockPeer::new(&fabric, 0).with_keys(&Keys::new(key(2)));
    let mut follower = open_follower(&fabric, 2, &configure(Backend::Ebpf, 2));
    // The top bit of `leader_epoch` marks the payload as encrypted, although it is plaintext.
    leader.prepare(follower.local_addr(), &Prepare { leader_epoch: 0x8001, ..Prepare::op(1) });
    assert_eq!(leader.acks_up_to(1), [1]);
    for _ in 0..2 {
        let frozen = follower.gate().freeze(&mut |event| panic!("{event:?}"));
        assert!(matches!(frozen, Err(Error::Undecryptable { op: 1 })), "{frozen:?}");
    }
}

/// E4: the kernel logs small batches, and leaves large ones to user space, which keeps the log frozen while they last.
#[test]
fn large_batches_bypass_the_kernel_log_and_small_ones_return_to_it() {
    require!(root);
    const LARGE: [usize; 20] = [1300; 20];
    let fabric = fabric(3, Family::V4);
    let mut endpoints = group(&fabric, 3, configure(Backend::Ebpf, 2));
    endpoints[0].set_gso(true);
    let logged = |endpoints: &mut [Endpoint], lengths: &[usize]| {
        let before = endpoints[1].stats().unwrap();
        commit_in_one_flush(endpoints, lengths);
        let after = endpoints[1].stats().unwrap();
        (after.logged_by_kernel - before.logged_by_kernel, after.taken_over - before.taken_over)
    };
    assert_eq!(logged(&mut endpoints, &LARGE), (20, 0), "the followers have announced nothing");
    for follower in 1..3 {
        endpoints[follower].send_to_member(ReplicaId(0), b"hello").unwrap();
        endpoints[follower].flush().unwrap();
        Recorder::default().poll_until(&mut endpoints[0], "the message", |seen| !seen.messages.is_empty());
    }
    for _ in 0..2 {
        assert_eq!(logged(&mut endpoints, &[100, 100]), (2, 0));
        assert_eq!(logged(&mut endpoints, &LARGE), (0, 1));
        assert_eq!(logged(&mut endpoints, &LARGE), (0, 0));
        assert_eq!(logged(&mut endpoints, &[100]), (0, 0), "this one hands the log back");
    }
    assert_eq!(logged(&mut endpoints, &LARGE), (0, 1));
    let last_op = endpoints[1].last_op();
    assert_eq!(endpoints[1].gate().freeze(&mut |event| panic!("{event:?}")).unwrap(), last_op);
    endpoints[1].gate().follow(View(0), ReplicaId(0), last_op).unwrap();
    assert_eq!(logged(&mut endpoints, &[100]), (1, 0), "a new opening gives the kernel its log");
    assert_eq!(logged(&mut endpoints, &LARGE), (0, 1));
}
