//! The authentication tag: SipHash-2-4 over the header, except its last field, and the payload.
//!
//! The cheaper SipHash-1-3 is meant for hash tables, not for message authentication. 64 bits are enough: at a
//! billion guesses per second, an even chance of a forgery takes 300 years, and every failure is counted.
//! `bpf/src/auth.h` computes the same tag.

use std::hash::Hasher;
use std::mem::offset_of;

use siphasher::sip::SipHasher24;
use zerocopy::{FromBytes, IntoBytes};

use super::{Key, Keys, PREPARE_OVERHEAD_BYTES};
use crate::abi::{Header, Kind, Verdict};
use crate::types::{ReplicaId, ReplicaSet};

/// Length of the header without the tag.
pub const COVERED_BYTES: usize = offset_of!(Header, auth_tag);

impl Key {
    /// Computes the tag of a datagram, ignoring `header.auth_tag`.
    pub fn tag(&self, header: &Header, payload: &[u8]) -> u64 {
        let mut hasher = SipHasher24::new_with_key(&self.tag_secret);
        hasher.write(&header.as_bytes()[..COVERED_BYTES]);
        hasher.write(payload);
        hasher.finish()
    }

    /// Writes the key slot and the tag to `header`.
    pub fn seal(&self, header: &mut Header, payload: &[u8]) {
        header.set_key_slot(self.slot());
        header.auth_tag = self.tag(header, payload).into();
    }
}

impl Keys {
    /// Tags an outgoing datagram, unless it is a message to a non-member, who could not verify the tag.
    pub fn seal(&self, datagram: &mut [u8]) {
        let Ok((header, payload)) = Header::mut_from_prefix(datagram) else { return };
        if header.kind() != Some(Kind::Message) || header.targets.get() != 0 {
            // The tag does not cover a Prepare's padding.
            let bytes = payload.len().min(header.payload_bytes.get().into());
            self.sends_with().seal(header, covered(header, &payload[..bytes]));
        }
    }

    /// Verifies a member's datagram (F4): it must target `me`, use an accepted key and carry a valid tag.
    pub fn admit(&self, me: ReplicaId, header: &Header, payload: &[u8]) -> Result<(), Verdict> {
        admit(me, header, payload, |slot| self.in_slot(slot)).map(|_| ())
    }

    /// Verifies a client's datagram, which has no targets. Call this on the result of [`Keys::for_clients`].
    pub fn admit_client(&self, header: &Header, payload: &[u8]) -> Result<(), Verdict> {
        check(self.in_slot(header.key_slot()), header, payload).map(|_| ())
    }
}

/// Returns the part of a member's payload that its tag covers. With a header tag, that is a Prepare's envelope, and the
/// receiver must decrypt the payload before it acts on the datagram (E4). A Message has its envelope in the header.
pub(crate) fn covered<'a>(header: &Header, payload: &'a [u8]) -> &'a [u8] {
    match (header.has_header_tag(), header.kind()) {
        (true, Some(Kind::Prepare)) => &payload[payload.len().saturating_sub(PREPARE_OVERHEAD_BYTES)..],
        (true, _) => &[],
        (false, _) => payload,
    }
}

/// Like [`Keys::admit`], but looks the key up through a closure, and returns it.
pub fn admit<'k>(
    me: ReplicaId,
    header: &Header,
    payload: &[u8],
    key: impl FnOnce(usize) -> Option<&'k Key>,
) -> Result<&'k Key, Verdict> {
    if !ReplicaSet::from_mask(header.targets.get()).contains(me) {
        return Err(Verdict::DropTarget);
    }
    check(key(header.key_slot()), header, payload)
}

fn check<'k>(key: Option<&'k Key>, header: &Header, payload: &[u8]) -> Result<&'k Key, Verdict> {
    let key = key.ok_or(Verdict::DropKey)?;
    // Comparing two words takes constant time.
    if key.tag(header, payload) == header.auth_tag.get() { Ok(key) } else { Err(Verdict::DropTag) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::SECRET_BYTES;
    use crate::types::{Epoch, OpNumber, View};
    use crate::wire::{Batch, Origin, prepare_ok};
    use proptest::prelude::*;

    const ME: ReplicaId = ReplicaId(1);

    fn key(id: u32) -> Key {
        Key::new(id, std::array::from_fn(|i| i as u8 + id as u8)).unwrap()
    }

    fn prepare(targets: u32, payload: &[u8]) -> Vec<u8> {
        let leader = Origin { group: 7, config_hash: 9, sender: Some(ReplicaId(0)), incarnation: 3 };
        let batch = Batch {
            view: View(4),
            first: OpNumber(10),
            last: OpNumber(12),
            round_tag: 99,
            leader_epoch: Epoch(5),
        };
        let targets = ReplicaSet::from_mask(targets);
        let header = leader.prepare(&batch, OpNumber(9), targets, payload.len() as u16);
        [header.as_bytes(), payload].concat()
    }

    fn admit(keys: &Keys, datagram: &[u8]) -> Result<(), Verdict> {
        let (header, payload) = Header::ref_from_prefix(datagram).unwrap();
        keys.admit(ME, header, payload)
    }

    /// Uses test vectors of the reference implementation: key 00 to 0f, and message 00, 01, ... of the given length.
    #[test]
    fn the_function_is_siphash_2_4() {
        let secret: [u8; SECRET_BYTES] = std::array::from_fn(|i| i as u8);
        let message: Vec<u8> = (0..64).collect();
        for (bytes, expected) in VECTORS {
            let hasher = SipHasher24::new_with_key(&secret);
            assert_eq!(hasher.hash(&message[..bytes]).to_le_bytes(), expected, "{bytes} bytes");
        }
    }

    const VECTORS: [(usize, [u8; 8]); 5] = [
        (0, [0x31, 0x0e, 0x0e, 0xdd, 0x47, 0xdb, 0x6f, 0x72]),
        (1, [0xfd, 0x67, 0xdc, 0x93, 0xc5, 0x39, 0xf8, 0x74]),
        (8, [0x62, 0x24, 0x93, 0x9a, 0x79, 0xf5, 0xf5, 0x93]),
        (15, [0xe5, 0x45, 0xbe, 0x49, 0x61, 0xca, 0x29, 0xa1]),
        (63, [0x72, 0x45, 0x06, 0xeb, 0x4c, 0x32, 0x8a, 0x95]),
    ];

    #[test]
    fn the_tag_is_over_header_and_payload() {
        let key = key(0);
        let datagram = prepare(2, b"some payload");
        let (header, payload) = Header::ref_from_prefix(&datagram).unwrap();
        let whole = [&datagram[..COVERED_BYTES], payload].concat();
        assert_eq!(key.tag(header, payload), SipHasher24::new_with_key(&key.secret).hash(&whole));
    }

    #[test]
    fn only_configured_keys_are_accepted() {
        let both = Keys::new(key(4)).with(key(5)).unwrap();
        for sender in [Keys::new(key(4)), Keys::new(key(5))] {
            let mut datagram = prepare(2, b"x");
            sender.seal(&mut datagram);
            assert_eq!(admit(&both, &datagram), Ok(()));
        }
        let mut datagram = prepare(2, b"x");
        Keys::new(key(6)).seal(&mut datagram);
        assert_eq!(admit(&both, &datagram), Err(Verdict::DropTag), "another key of the same parity");
        assert_eq!(admit(&Keys::new(key(5)), &datagram), Err(Verdict::DropKey));
    }

    #[test]
    fn members_that_disagree_about_encryption_reject_each_other() {
        let [plain, encrypting] = [key(4), key(4).with_encryption()].map(Keys::new);
        for (sender, receiver) in [(&plain, &encrypting), (&encrypting, &plain)] {
            let mut datagram = prepare(2, b"x");
            sender.seal(&mut datagram);
            assert_eq!(admit(receiver, &datagram), Err(Verdict::DropTag));
        }
    }

    #[test]
    fn datagram_for_other_targets_is_rejected() {
        let keys = Keys::new(key(4));
        let mut datagram = prepare(0b101, b"x");
        keys.seal(&mut datagram);
        assert_eq!(admit(&keys, &datagram), Err(Verdict::DropTarget));
        let (header, _) = Header::ref_from_prefix(&datagram).unwrap();
        let mut ack = prepare_ok(header, ReplicaId(2), 1, header.last());
        keys.sends_with().seal(&mut ack, &[]);
        assert_eq!(keys.admit(ReplicaId(0), &ack, &[]), Ok(()), "an ack is for the leader");
        assert_eq!(keys.admit(ME, &ack, &[]), Err(Verdict::DropTarget));
    }

    #[test]
    fn message_to_non_member_has_no_tag() {
        let keys = Keys::new(key(5));
        let origin = Origin { group: 7, config_hash: 9, sender: Some(ReplicaId(0)), incarnation: 3 };
        let before = origin.message(View(0), ReplicaSet::EMPTY, 0);
        let mut after = before;
        keys.seal(after.as_mut_bytes());
        assert_eq!(before, after);
    }

    proptest! {
        #[test]
        fn any_modified_byte_is_detected(at in 0usize..110, flip in 1u8.., odd: bool) {
            let keys = Keys::new(key(4 + u32::from(odd)));
            let mut datagram = prepare(2, &[0x5a; 30]);
            keys.seal(&mut datagram);
            prop_assert_eq!(admit(&keys, &datagram), Ok(()));
            datagram[at] ^= flip;
            prop_assert!(admit(&keys, &datagram).is_err());
        }
    }
}
