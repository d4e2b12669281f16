use std::os::unix::fs::FileExt;

use super::*;
use crate::core::service::Service;
use crate::machine::{At, StateMachine};
use crate::test_store::{Command, Store};
use crate::wire::batch::BatchEntry;
use std::io::Read;

const SESSIONS: usize = 4;

fn service(ops: u64) -> Service<Store> {
    let mut service = Service::new(SESSIONS);
    for op in 1..=ops {
        let mut command = Vec::new();
        Command::Set { key: &op.to_le_bytes(), value: &vec![7; op as usize] }.encode(&mut command).unwrap();
        service.apply(OpNumber(op), 10 * op, BatchEntry::whole(op % 3 + 1, op, &command));
    }
    service
}

fn refused(bytes: &[u8]) -> SnapshotError {
    Service::<Store>::restore(bytes, SESSIONS).expect_err("refused")
}

/// Puts the right checksum into bytes that were changed.
fn seal(bytes: &mut [u8]) {
    let sum = checksum(&bytes[CHECKED_FROM..]);
    bytes[CHECKED_FROM - 8..CHECKED_FROM].copy_from_slice(&sum.to_le_bytes());
}

#[test]
fn a_restored_service_goes_on_as_the_one_that_was_copied() {
    for ops in 0..9 {
        let mut original = service(ops);
        let snapshot = original.snapshot(OpNumber(ops));
        let bytes = snapshot.encode();
        let (mut restored, op) = Service::<Store>::restore(&bytes, SESSIONS).unwrap();
        assert_eq!((op, restored.clock_ms()), (OpNumber(ops), 10 * ops));
        assert_eq!(restored.snapshot(op).encode(), bytes);
        let mut command = Vec::new();
        Command::Append { key: &1u64.to_le_bytes(), value: b"more" }.encode(&mut command).unwrap();
        for service in [&mut original, &mut restored] {
            service.apply(OpNumber(ops + 1), 0, BatchEntry::whole(9, 1, &command));
        }
        assert_eq!(
            restored.snapshot(OpNumber(ops + 1)).encode(),
            original.snapshot(OpNumber(ops + 1)).encode()
        );
    }
}

#[test]
fn every_cut_and_every_bent_byte_is_noticed() {
    let bytes = service(3).snapshot(OpNumber(3)).encode();
    for cut in 0..bytes.len() {
        refused(&bytes[..cut]);
        if cut >= CHECKED_FROM {
            let mut sealed = bytes[..cut].to_vec();
            seal(&mut sealed);
            assert!(matches!(refused(&sealed), SnapshotError::Truncated(_)), "cut to {cut}");
        }
    }
    for at in 0..bytes.len() {
        let mut bent = bytes.to_vec();
        bent[at] ^= 0x10;
        refused(&bent);
    }
}

/// Two members with different releases of an application.
#[test]
fn a_state_of_another_version_is_refused_by_name() {
    let mut bytes = service(3).snapshot(OpNumber(3)).encode().to_vec();
    bytes[12] = 8;
    seal(&mut bytes);
    assert_eq!(refused(&bytes), SnapshotError::State(RestoreError::Version(8)));
    assert!(refused(&bytes).to_string().contains("upgrade this member"));
}

/// A machine that reads less than was written would go on with a part of the state.
#[test]
fn what_a_machine_leaves_unread_is_noticed() {
    #[derive(Default)]
    struct Hasty;
    impl StateMachine for Hasty {
        fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), crate::Halt> {
            Ok(())
        }
        fn read(&self, _: &[u8], _: &mut Vec<u8>) {}
        fn image(&self) -> Image {
            Image::new(7, |_| Ok(()))
        }
        fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
            Ok(image.read_exact(&mut [0; 4])?)
        }
    }
    let bytes = service(3).snapshot(OpNumber(3)).encode();
    let error = Service::<Hasty>::restore(&bytes, SESSIONS).err();
    assert!(matches!(error, Some(SnapshotError::Inconsistent(_))), "{error:?}");
}

#[test]
fn a_file_is_checked_without_being_read_as_a_whole() {
    let file = tempfile::tempfile().unwrap();
    for ops in [0, 5, 2000] {
        let mut bytes = service(ops).snapshot(OpNumber(ops)).encode().to_vec();
        let check = |bytes: &[u8]| {
            file.write_all_at(bytes, 0).unwrap();
            verify(&file, bytes.len() as u64).unwrap()
        };
        assert_eq!(check(&bytes), Ok(()), "{} bytes", bytes.len());
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(check(&bytes), Err(SnapshotError::Checksum));
        assert_eq!(check(&bytes[..71]), Err(SnapshotError::Truncated("header")));
        bytes[0] ^= 1;
        assert_eq!(check(&bytes), Err(SnapshotError::Magic));
    }
}

/// All of a stream, in portions of `bytes`.
fn read(stream: &mut SnapshotStream, bytes: usize) -> Vec<u8> {
    let mut whole = Vec::new();
    while (whole.len() as u64) < stream.total_bytes() {
        match stream.portion(whole.len() as u64, bytes) {
            Some(portion) => whole.extend_from_slice(&portion),
            None => std::thread::yield_now(),
        }
    }
    whole
}

/// Whatever length the machine promised, and although not all of it is ever there.
#[test]
fn in_parts_it_is_the_same() {
    let content: Vec<u8> = (0..6_000_000u32).flat_map(u32::to_le_bytes).take(6_000_001).collect();
    for hint in [0, 6_000_001, 7_000_000] {
        let mut snapshot = service(3).snapshot(OpNumber(3));
        let image = content.clone();
        snapshot.image =
            Image::new(1, move |out| image.chunks(999).try_for_each(|chunk| out.write_all(chunk)))
                .with_bytes(hint);
        let expected = snapshot.encode();
        for bytes in [1300, 100_000] {
            let (sender, stream) = std::sync::mpsc::channel();
            let snapshot = snapshot.clone();
            let writer = std::thread::spawn(move || snapshot.write(|stream| sender.send(stream).unwrap()));
            let mut stream = stream.recv().unwrap();
            assert!(read(&mut stream, bytes) == expected, "{hint}, {bytes}");
            writer.join().unwrap().unwrap();
            assert!(stream.begin() > 1_000_000, "most of it is gone");
            assert_eq!(stream.portion(0, 10), None);
            assert!(stream.is_written());
            assert_eq!(stream.portion(stream.begin(), 10).unwrap().len(), 10, "a little stays");
            assert_eq!(stream.portion(expected.len() as u64, 10), None);
        }
        assert!(read(&mut SnapshotStream::whole(&expected), 1300) == expected);
    }
}

#[test]
fn whoever_stops_writing_breaks_the_stream() {
    let (parts, mut stream) = SnapshotStream::new(100_000);
    parts.send(vec![7; stream::PART_BYTES].into()).unwrap();
    assert_eq!(stream.portion(0, 10).unwrap(), [7; 10][..]);
    assert_eq!(stream.portion(60_000, 10_000), None, "not yet");
    assert!(!stream.is_broken());
    drop(parts);
    assert_eq!(stream.portion(60_000, 10_000), None);
    assert!(stream.is_broken());

    let mut snapshot = service(3).snapshot(OpNumber(3));
    let length = std::sync::atomic::AtomicUsize::new(1);
    snapshot.image = Image::new(1, move |out| {
        out.write_all(&vec![0; length.fetch_add(1, std::sync::atomic::Ordering::Relaxed)])
    });
    let error = snapshot.write(|_| panic!("its length is not known")).unwrap_err();
    assert!(error.to_string().contains("length changed"), "{error}");
}

/// Who was away for so long that his snapshot was dropped goes on in the next one of the same op.
#[test]
fn a_stream_can_be_read_from_anywhere_on() {
    let mut snapshot = service(3).snapshot(OpNumber(3));
    snapshot.image =
        Image::new(1, |out| (0..20_000_000u32).step_by(4).try_for_each(|n| out.write_all(&n.to_le_bytes())));
    let expected = snapshot.encode();
    let (sender, stream) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || snapshot.write(|stream| sender.send(stream).unwrap()));
    let mut stream = stream.recv().unwrap();
    let portion = loop {
        match stream.portion(12_345_678, 1000) {
            Some(portion) => break portion,
            None => std::thread::yield_now(),
        }
    };
    assert_eq!(portion, expected[12_345_678..12_346_678]);
    drop(stream);
    writer.join().unwrap().expect("nobody reads on, which is no failure");
}
