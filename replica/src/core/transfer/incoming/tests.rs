//! Tests of restoring a snapshot while it arrives.

use std::io::Read;
use std::sync::atomic::AtomicUsize;

use super::*;
use crate::core::snapshot::Snapshot;
use crate::machine::{At, Halt, Image, RestoreError};

const OP: OpNumber = OpNumber(3);
const POISON: u8 = 0xff;

/// A state machine that counts the bytes it restores, and panics at a read that starts with [`POISON`]. The
/// second field enables concurrent restores.
#[derive(Debug, Default)]
struct Counter(Arc<AtomicUsize>, bool);

impl StateMachine for Counter {
    fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        Image::new(0, |_| Ok(()))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        let mut buffer = [0; 100];
        while let bytes @ 1.. = image.read(&mut buffer)? {
            assert_ne!(buffer[0], POISON);
            self.0.fetch_add(bytes, Ordering::SeqCst);
        }
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        self.1
    }
}

fn snapshot(total_bytes: usize) -> Vec<u8> {
    let empty = Service::<Counter>::new(8).snapshot(OP);
    let (length, pattern) = (total_bytes - empty.encode().len(), Vec::from_iter(0..POISON));
    let image =
        Image::new(0, move |out| out.write_all(&pattern.repeat(length / pattern.len() + 1)[..length]));
    Snapshot { image, ..empty }.encode().into()
}

fn start(op: OpNumber, total_bytes: usize) -> (IncomingSnapshot, Arc<AtomicUsize>) {
    start_as(true, op, total_bytes)
}

fn start_as(is_concurrent: bool, op: OpNumber, total_bytes: usize) -> (IncomingSnapshot, Arc<AtomicUsize>) {
    let restored = Arc::default();
    let counter = Arc::clone(&restored);
    let factory = Factory::new(move || Counter(Arc::clone(&counter), is_concurrent));
    let restorer = Restorer::new(factory.clone(), &factory.make());
    (restorer.start(op, total_bytes as u64, 8), restored)
}

/// Polls until the worker has taken the bytes before `received`.
fn feed(incoming: &mut IncomingSnapshot, received: u64) {
    while !incoming.feed(received) {
        thread::yield_now();
    }
}

#[test]
fn receiver_waits_for_state_machine() {
    let bytes = snapshot(2 * QUEUED_BYTES);
    let ((mut incoming, restored), mut received) = (start(OP, bytes.len()), 0);
    for chunk in bytes.chunks(30_000) {
        incoming.write(received as u64, chunk);
        feed(&mut incoming, (received + chunk.len()) as u64);
        received += chunk.len();
        assert!(received - restored.load(Ordering::SeqCst) <= QUEUED_BYTES + 3 * CHUNK_BYTES);
    }
    assert!(incoming.finish::<Counter>().unwrap().1 == bytes);
}

#[test]
fn chunks_may_overlap_and_come_in_any_order() {
    for length in [200, CHUNK_BYTES, 2 * CHUNK_BYTES - 1, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
        let (bytes, (mut incoming, _)) = (snapshot(length), start(OP, length));
        for offset in (0..length).step_by(999).rev().chain([0]) {
            let received = if offset == 0 { length as u64 } else { 0 };
            incoming.write(offset as u64, &bytes[offset..length.min(offset + 1300)]);
            feed(&mut incoming, received);
        }
        assert!(incoming.finish::<Counter>().unwrap().1 == bytes);
    }
}

#[test]
fn corrupt_or_mislabelled_snapshot_is_refused() {
    let good = snapshot(3 * CHUNK_BYTES);
    let refusal = |op, bytes: &[u8]| {
        let (mut incoming, _) = start(op, bytes.len());
        incoming.write(0, bytes);
        feed(&mut incoming, bytes.len() as u64);
        incoming.finish::<Counter>().map(drop).unwrap_err()
    };
    for (at, reason) in [
        (0, "not a snapshot"),
        (60, "checksum"),
        (72, "panicked"),
        (73, "checksum"),
        (2 * CHUNK_BYTES, "checksum"),
    ] {
        let mut bytes = good.clone();
        bytes[at] = POISON;
        assert!(refusal(OP, &bytes).contains(reason), "byte {at}");
    }
    assert!(refusal(OP, &good[..2 * CHUNK_BYTES]).contains("checksum"));
    assert!(refusal(OP.next(), &good).contains("declared op"));
}

#[test]
fn abandoned_snapshot_frees_state_machine() {
    let bytes = snapshot(3 * CHUNK_BYTES);
    for received in [0, 2 * CHUNK_BYTES, bytes.len()] {
        let (mut incoming, restored) = start(OP, bytes.len());
        incoming.write(0, &bytes[..received]);
        feed(&mut incoming, received as u64);
        drop(incoming);
        assert_eq!(Arc::strong_count(&restored), 1);
    }
}

#[test]
fn non_concurrent_restore_waits_for_verified_install() {
    let good = snapshot(2 * QUEUED_BYTES);
    let mut corrupt = good.clone();
    corrupt[QUEUED_BYTES] ^= 1;
    for (bytes, is_finished, is_restored) in
        [(&good, true, true), (&good, false, false), (&corrupt, true, false)]
    {
        let (mut incoming, restored) = start_as(false, OP, bytes.len());
        incoming.write(0, bytes);
        feed(&mut incoming, bytes.len() as u64);
        assert_eq!(restored.load(Ordering::SeqCst), 0);
        let installed =
            is_finished.then_some(incoming).and_then(|mut incoming| incoming.finish::<Counter>().ok());
        assert_eq!(installed.is_some_and(|(_, stored)| stored == good), is_restored);
        assert_eq!(restored.load(Ordering::SeqCst) > 0, is_restored);
    }
}
