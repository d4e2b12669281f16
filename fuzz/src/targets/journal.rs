//! Fuzzes the directory of a transport: `transport.toml` and the journal (X4, X5).
//!
//! The input has a byte of flags, the state file, and segments, each after a separator.

use std::fs;
use std::path::Path;

use electrode::transport::Record;
use siphasher::sip::SipHasher13;

use super::Target;
use super::transport::{open, scratch_dir};

pub(super) const TARGET: Target = Target {
    name: "journal",
    run,
    seeds,
    dictionary: &[
        &[SEPARATOR],
        &[0xff; 8],
        b"incomplete",
        b"persisted",
        b"4294967295",
        b"18446744073709551615",
    ],
    bytes_max: 512,
    kilo_executions: 100,
};

const SEPARATOR: u8 = 0x1e;
/// The flag that repairs the checksums, so that mutations get past them.
const RESEAL: u8 = 1;
/// The flag that gives the segments the highest numbers.
const LAST_NUMBERS: u8 = 2;
/// A frame's checksum, payload length, view and op.
const FRAME_HEADER_BYTES: usize = 32;

fn reseal(mut segment: &mut [u8]) {
    while let Some(length) = segment.get(8..16).map(|word| u64::from_le_bytes(word.try_into().unwrap()))
        && let Some(frame) = segment.split_off_mut(..(length as usize).saturating_add(FRAME_HEADER_BYTES))
    {
        let checksum = SipHasher13::new().hash(&frame[8..]);
        frame[..8].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Returns the recovered records, or `None` if the member has to recover from a leader.
fn recover(dir: &Path) -> electrode::Result<Option<Vec<Record>>> {
    let mut transport = open(dir, Default::default(), Default::default())?;
    let records: Vec<_> = std::iter::from_fn(|| transport.next_record()).collect();
    assert!(records.is_empty() || !transport.is_recovering(), "a damaged journal yields no records");
    Ok((!transport.is_recovering()).then_some(records))
}

fn run(input: &[u8]) {
    let Some((flags, rest)) = input.split_first() else { return };
    let (dir, mut files) = (scratch_dir(), rest.splitn(4, |byte| *byte == SEPARATOR));
    let state = files.next().unwrap_or_default();
    // Opening would remove the pinned log at any path that the input names. A backslash could escape that key.
    if state.contains(&b'\\') || state.windows(6).any(|word| word == b"pinned") {
        return;
    }
    fs::write(dir.path().join("transport.toml"), state).unwrap();
    let first = if flags & LAST_NUMBERS != 0 { u64::MAX - 2 } else { 0 };
    for (number, segment) in (first..=u64::MAX).zip(files) {
        let mut segment = segment.to_vec();
        if flags & RESEAL != 0 {
            reseal(&mut segment);
        }
        fs::write(dir.path().join(format!("journal-{number}")), segment).unwrap();
    }
    match recover(dir.path()) {
        Ok(records) => {
            assert!(records.iter().flatten().map(|record| record.bytes.len()).sum::<usize>() < input.len());
            assert_eq!(recover(dir.path()).unwrap(), records, "a second start recovers the same");
        }
        Err(error) => assert!(matches!(error, electrode::Error::Directory { .. }), "{error}"),
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let frame = |op: u64, payload: &[u8]| {
        [[0, payload.len() as u64, 1, op].map(u64::to_le_bytes).as_flattened(), payload].concat()
    };
    let fragment = |flags: u8, index: u64| [&[flags, b'x'], &index.to_le_bytes()[..]].concat();
    let first = [frame(0, b""), frame(1, &fragment(1, 0)), frame(2, &fragment(2, 5))].concat();
    let second = [frame(2, b""), frame(3, &fragment(3, 6))].concat();
    let states =
        ["state='journaled',op=3", "state='journaled',op=9", "state='persisted'", "state='incomplete'"];
    let input = |flags: u8, state: &str| {
        let state = format!("schema=1\nincarnation=7\nacknowledged={{{state}}}");
        [&[flags], state.as_bytes(), &[SEPARATOR], &first, &[SEPARATOR], &second].concat()
    };
    states
        .iter()
        .flat_map(|state| [0, RESEAL, RESEAL | LAST_NUMBERS].map(|flags| input(flags, state)))
        .collect()
}
