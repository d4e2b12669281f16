//! Fuzzes the snapshot decoder, [`Service::restore`].
//!
//! The first byte selects what to recompute so that mutations pass validation: bit 0 the checksum, bit 1 the
//! digest of the key-value pairs.

use electrode::types::OpNumber;
use electrode_replica::internal::core::Service;
use electrode_replica::internal::digest::HashChain;
use electrode_replica::internal::wire::batch::BatchEntry;
use electrode_store::KvStore;

use super::Target;
use super::client_message::commands;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "snapshot",
    run,
    seeds,
    dictionary: &[b"elecsnap", b"\x02\x00\x00\x00", b"\xff\xff\xff\xff", b"\x00\x00\x00\x00\x01\x00\x00\x00"],
    bytes_max: 1024,
    kilo_executions: 1000,
};

const SESSIONS: usize = 4;
const CHECKSUM: u8 = 1;
const DIGEST: u8 = 2;
const LENGTH_PREFIXED: u8 = 3;
/// The flag in the version of an image whose pairs may have any order.
const UNSORTED: u8 = 4;
// Header offsets.
const FORMAT_AT: usize = 8;
const VERSION_AT: usize = 12;
const CHECKSUM_AT: usize = 16;
const CHECKSUMMED_FROM: usize = 24;
const CLOCK_AT: usize = 32;
const DIGEST_AT: usize = 48;
const PAIRS_AT: usize = 56;
const HEADER_BYTES: usize = 72;

fn seeds() -> Vec<Vec<u8>> {
    let mut service = Service::<KvStore>::new(SESSIONS);
    let mut snapshots = vec![service.snapshot(OpNumber(0)).encode()];
    let commands = commands();
    for (op, command) in (1u64..).zip(&commands) {
        service.apply(OpNumber(op), 5, BatchEntry::whole(1 + op % 6, op, command));
        if op % 4 == 1 {
            snapshots.push(service.snapshot(OpNumber(op)).encode());
        }
    }
    // The first fragment of a command that spans three log entries.
    let part = BatchEntry { part: 0, parts: 3, ..BatchEntry::whole(9, 1, b"begin") };
    service.apply(OpNumber(99), 6, part);
    snapshots.push(service.snapshot(OpNumber(99)).encode());
    let all = CHECKSUM | DIGEST;
    [0, CHECKSUM, all]
        .iter()
        .flat_map(|flags| snapshots.iter().map(|bytes| [&[*flags], &bytes[..]].concat()))
        .collect()
}

/// Recomputes the checksum and digest of arbitrary bytes.
pub(super) fn reseal(flags: u8, bytes: &mut [u8]) {
    if bytes.len() < HEADER_BYTES {
        return;
    }
    if flags & DIGEST != 0 {
        let pairs_digest = pairs_digest(bytes).to_le_bytes();
        bytes[DIGEST_AT..][..8].copy_from_slice(&pairs_digest);
    }
    if flags & CHECKSUM != 0 {
        let sum =
            HashChain::seeded(0x736e_6170_7368_6f74).bytes(&bytes[CHECKSUMMED_FROM..]).value().to_le_bytes();
        bytes[CHECKSUM_AT..CHECKSUMMED_FROM].copy_from_slice(&sum);
    }
}

/// Returns the digest of the pairs that can be parsed.
fn pairs_digest(bytes: &[u8]) -> u64 {
    let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    let mut store = KvStore::at(u64_at(CLOCK_AT));
    // In the length-prefixed format, which is used once keys have been watched, the number of pairs follows the header.
    let is_length_prefixed = bytes[FORMAT_AT] == LENGTH_PREFIXED && bytes.len() >= HEADER_BYTES + 8;
    let (pairs_at, from) =
        if is_length_prefixed { (HEADER_BYTES, HEADER_BYTES + 8) } else { (PAIRS_AT, HEADER_BYTES) };
    let mut rest = &bytes[from..];
    for _ in 0..u64_at(pairs_at) {
        let Some((lengths, tail)) = rest.split_first_chunk::<16>() else { break };
        let u32_at =
            |at: usize| u32::from_le_bytes(lengths[at..at + 4].try_into().expect("four bytes")) as usize;
        let deadline = u64::from_le_bytes(lengths[8..].try_into().expect("eight bytes"));
        let Some((key, tail)) = tail.split_at_checked(u32_at(0)) else { break };
        let Some((value, tail)) = tail.split_at_checked(u32_at(4)) else { break };
        store.set(key, value, (deadline != 0).then_some(deadline));
        rest = tail;
    }
    store.content_hash()
}

fn run(input: &[u8]) {
    let Some((&flags, bytes)) = input.split_first() else { return };
    let mut bytes = bytes.to_vec();
    reseal(flags, &mut bytes);
    // The allocation limit is large because a key-value pair of a few bytes needs one map node and two nodes in the expiry index.
    let restored = bounded(256 * bytes.len() + 65536, || Service::<KvStore>::restore(&bytes, SESSIONS));
    let Ok((mut service, op)) = restored else { return };
    let mut encoded = service.snapshot(op).encode().to_vec();
    // The store never writes version 0 of its encoding in the length-prefixed format, so such input does not round-trip.
    let is_foreign = bytes[FORMAT_AT] & 7 == LENGTH_PREFIXED && bytes[VERSION_AT] == 0;
    if is_foreign || bytes[VERSION_AT] & UNSORTED != 0 {
        let (copy, _) = Service::<KvStore>::restore(&encoded, SESSIONS).expect("its own encoding");
        assert_eq!(copy.digest(), service.digest(), "the state survives its encoding");
    } else {
        // A snapshot may lack a digest, because a state machine can gain one in an upgrade.
        if bytes[DIGEST_AT..][..8] == [0; 8] {
            encoded[DIGEST_AT..][..8].fill(0);
            reseal(CHECKSUM, &mut encoded);
        }
        assert_eq!(encoded, bytes, "the encoding is canonical");
    }
    assert!(service.client_sessions() <= SESSIONS);

    let (mut second_service, _) =
        Service::<KvStore>::restore(&bytes, SESSIONS).expect("restored once already");
    assert_eq!(service.digest(), second_service.digest());
    let clock_ms = service.clock_ms();
    for (step, command) in (1u64..).zip(&commands()) {
        let (op, entry) = (OpNumber(op.0.wrapping_add(step)), BatchEntry::whole(3, step, command));
        let result = service.apply(op, clock_ms, entry).map(<[u8]>::to_vec);
        assert_eq!(
            second_service.apply(op, clock_ms, entry).map(<[u8]>::to_vec),
            result,
            "restore is deterministic"
        );
    }
    assert_eq!(service.digest(), second_service.digest());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a layout change stops mutations from passing the checksums.
    #[test]
    fn reseal_reproduces_valid_checksums() {
        for seed in seeds() {
            let mut bytes = seed[1..].to_vec();
            reseal(CHECKSUM | DIGEST, &mut bytes);
            assert_eq!(bytes, seed[1..]);
            bytes[CHECKSUM_AT] ^= 1;
            bytes[DIGEST_AT] ^= 1;
            reseal(CHECKSUM | DIGEST, &mut bytes);
            assert_eq!(bytes, seed[1..]);
        }
    }
}
