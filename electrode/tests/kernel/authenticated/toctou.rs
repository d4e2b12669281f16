//! A sender on the same machine modifies a packet while the program processes it. The log must get exactly
//! the bytes that were authenticated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::target::{N, RX_PATHS, RxPath, Target, keyed_peer};
use crate::common::StopOnDrop;
use crate::common::hosts::{fabric, pin_to_cpu};
use crate::common::mock_peer::Prepare;
use crate::common::zerocopy::{self, Buffer};

use electrode::Verdict;
use electrode::fabric::Family;
use electrode::internal::abi::HEADER_BYTES;
use electrode::types::{OpNumber, ReplicaId, View};

/// The test ends once this many ops were logged while their packets were being modified.
const RACED_OPS_TARGET: u64 = 50;
/// Bounds the test on machines where the two threads rarely run in parallel.
const PACKETS_MAX: u64 = 3000;
/// The payload size, which is large enough to leave time for a modification while the program computes the authentication tag.
const PAYLOAD_BYTES: usize = 1200;
/// The value of every payload byte. The attack inverts it.
const FILL: u8 = 0x5a;
/// The index of the modified word, in the middle of the payload.
const MODIFIED_WORD: usize = (HEADER_BYTES + PAYLOAD_BYTES / 2) / 8;

fn modify_in_flight(family: Family, path: RxPath) {
    let fabric = fabric(N, family);
    let _stubs = path.attach_xdp_stubs(&fabric);
    // Models an attacker that has intercepted the leader's Prepares and sends them from the leader's address.
    let sender = keyed_peer(&fabric, 0);
    zerocopy::enable(&sender.socket);
    let mut target = Target::new(&fabric, path, 1);
    target.endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();

    let to = target.endpoint.local_addr();
    let genuine = |op| Prepare { payload: vec![FILL; PAYLOAD_BYTES], ..Prepare::op(op) };
    let buffer = Buffer::new();
    let (stop, changes) = (AtomicBool::new(false), AtomicU64::new(0));
    let (mut op, mut raced_ops) = (0, 0);

    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        // Use two different CPUs, if there are two.
        pin_to_cpu(0);
        scope.spawn(|| {
            pin_to_cpu(1);
            let word = buffer.word(MODIFIED_WORD);
            word.store(u64::from_ne_bytes([FILL; 8]), Ordering::Relaxed);
            while !stop.load(Ordering::Relaxed) {
                // An atomic read-modify-write makes the original and the inverted value visible for equally
                // long. A plain store could stay in the store buffer until the next store.
                word.fetch_xor(u64::MAX, Ordering::SeqCst);
                changes.fetch_add(1, Ordering::Relaxed);
            }
        });
        let verdicts =
            |t: &Target<'_>| [Verdict::TxAck, Verdict::DropTag].map(|v| t.count(v)).iter().sum::<u64>();
        for _ in 0..PACKETS_MAX {
            let datagram = sender.datagram(&genuine(op + 1));
            buffer.put(&datagram, MODIFIED_WORD);
            let (before, changed_before) = (verdicts(&target), changes.load(Ordering::Relaxed));
            buffer.send(&sender.socket, to, datagram.len());
            // The program runs within the send call. Several changes during that call must come from another CPU.
            let raced = changes.load(Ordering::Relaxed) - changed_before > 4;
            target.poll_until("a verdict", |t| verdicts(t) > before);
            if target.count(Verdict::TxAck) > op {
                (op, raced_ops) = (op + 1, raced_ops + u64::from(raced));
            }
            if raced_ops == RACED_OPS_TARGET {
                break;
            }
        }
    });

    target.poll_until("the log", |t| t.seen.log.len() as u64 == op);
    let wrong = target.seen.log.iter().filter(|entry| entry.payload != genuine(entry.last).payload).count();
    println!("{path:?}, {family:?}: {op} ops logged, {raced_ops} of packets that were being changed");
    assert_eq!(wrong, 0, "{path:?}, {family:?}: unauthenticated bytes were logged");
}

#[test]
fn only_authenticated_bytes_are_logged() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        for path in RX_PATHS.into_iter().filter(|path| *path != RxPath::UserSpace) {
            modify_in_flight(family, path);
        }
    }
}
