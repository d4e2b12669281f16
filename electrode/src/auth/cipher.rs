//! Payload encryption: AES-256-GCM under traffic keys that HKDF-SHA-256 derives from a [`Key`] and a random salt (E1).

use std::collections::HashMap;
use std::fmt;
use std::mem::offset_of;
use std::ops::Range;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::tag::COVERED_BYTES;
use super::{Key, derive};
use crate::abi::{EPOCH_ENCRYPTED, Header};
use crate::types::{OpNumber, View};

/// The bytes that encryption adds to the payload of a Prepare. Application messages do not grow.
pub const PREPARE_OVERHEAD_BYTES: usize = size_of::<Envelope>();

/// With jumbo frames, this is 2^33 blocks, about half of what TLS 1.3 allows for one AES-GCM key.
const DATAGRAMS_PER_SALT: u32 = 1 << 24;
/// A full cache is cleared. A miss costs one key derivation.
const CACHED_KEYS_MAX: usize = 1024;
/// The header fields that a Message does not need, which hold its envelope.
const MESSAGE_ENVELOPE: Range<usize> = offset_of!(Header, view)..offset_of!(Header, round_tag);

type Salt = [u8; 12];

/// What accompanies a ciphertext.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Envelope {
    salt: Salt,
    counter: [u8; 4],
    tag: [u8; 16],
}

struct SendingKey {
    salt: Salt,
    key: LessSafeKey,
    used: u32,
}

/// Encrypts and decrypts with one [`Key`]. An [`Endpoint`](crate::Endpoint) has its own; clients use this type directly.
///
/// It counts nonces, so it cannot be cloned, and only one side of a `fork` may use it.
///
/// # Examples
///
/// ```
/// use electrode::auth::{Cipher, Key};
/// use electrode::types::{ReplicaSet, View};
///
/// let key = Key::new(1, *b"16 random bytes.")?.with_encryption().for_clients();
/// let origin = electrode::wire::Origin { group: 1, config_hash: 0, sender: None, incarnation: 0 };
/// let (mut header, mut payload) = (origin.message(View(0), ReplicaSet::EMPTY, 5), *b"hello");
/// Cipher::new(&key).encrypt_message(&mut header, &mut payload);
/// assert!(Cipher::new(&key).decrypt_message(&mut header, &mut payload));
/// assert_eq!(&payload, b"hello");
/// # Ok::<(), electrode::Error>(())
/// ```
pub struct Cipher {
    root: hkdf::Prk,
    slot: usize,
    sending: Option<SendingKey>,
    /// The traffic keys of salts that have authenticated a datagram.
    receiving: HashMap<Salt, LessSafeKey>,
}

impl Cipher {
    /// Creates a cipher for `key`.
    pub fn new(key: &Key) -> Self {
        let secret = derive(&key.tag_secret, "cipher");
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"electrode aes-256-gcm").extract(&*secret);
        Self { root, slot: key.slot(), sending: None, receiving: HashMap::new() }
    }

    /// Encrypts and authenticates an application message in place. This overwrites the header's view.
    ///
    /// # Panics
    ///
    /// If the operating system provides no random bytes.
    pub fn encrypt_message(&mut self, header: &mut Header, payload: &mut [u8]) {
        header.set_key_slot(self.slot);
        header.leader_epoch = EPOCH_ENCRYPTED.into();
        header.as_mut_bytes()[MESSAGE_ENVELOPE].fill(0);
        let envelope = self.encrypt(&header.as_bytes()[..COVERED_BYTES], payload);
        header.as_mut_bytes()[MESSAGE_ENVELOPE].copy_from_slice(envelope.as_bytes());
    }

    /// Decrypts an application message in place. Returns `false`, and leaves both arguments unusable, if it was modified or not
    /// encrypted with this key.
    #[must_use]
    pub fn decrypt_message(&mut self, header: &mut Header, payload: &mut [u8]) -> bool {
        let fields = &mut header.as_mut_bytes()[MESSAGE_ENVELOPE];
        let envelope = Envelope::read_from_bytes(fields).expect("the fields have the size of an envelope");
        fields.fill(0);
        let is_authentic = self.decrypt(&envelope, &header.as_bytes()[..COVERED_BYTES], payload);
        header.leader_epoch = 0.into();
        is_authentic
    }

    /// Writes the encrypted payload of a Prepare to `out`, and updates the header.
    pub(crate) fn encrypt_prepare(&mut self, header: &mut Header, payload: &[u8], out: &mut Vec<u8>) {
        payload.clone_into(out);
        let envelope = self.encrypt(Position::of(header).as_bytes(), out);
        out.extend_from_slice(envelope.as_bytes());
        header.leader_epoch |= EPOCH_ENCRYPTED;
        header.payload_bytes = (out.len() as u16).into();
    }

    /// Writes the plaintext of a Prepare to `out`. Returns whether it is authentic.
    pub(crate) fn decrypt_prepare(&mut self, position: Position, payload: &[u8], out: &mut Vec<u8>) -> bool {
        let Ok((ciphertext, envelope)) = Envelope::read_from_suffix(payload) else { return false };
        ciphertext.clone_into(out);
        self.decrypt(&envelope, position.as_bytes(), out)
    }

    fn encrypt(&mut self, associated: &[u8], data: &mut [u8]) -> Envelope {
        self.sending.take_if(|sending| sending.used == DATAGRAMS_PER_SALT);
        let sending = self.sending.get_or_insert_with(|| {
            let salt = random_salt();
            SendingKey { salt, key: traffic_key(&self.root, &salt), used: 0 }
        });
        let counter = sending.used.to_le_bytes();
        sending.used += 1;
        let tag = sending.key.seal_in_place_separate_tag(nonce(counter), Aad::from(associated), data);
        let tag = tag.expect("a datagram is within GCM's length limit");
        Envelope { salt: sending.salt, counter, tag: tag.as_ref().try_into().expect("a tag has 16 bytes") }
    }

    fn decrypt(&mut self, envelope: &Envelope, associated: &[u8], data: &mut [u8]) -> bool {
        let mut open = |key: &LessSafeKey| {
            let (nonce, tag) = (nonce(envelope.counter), envelope.tag.into());
            key.open_in_place_separate_tag(nonce, Aad::from(associated), tag, data, 0..).is_ok()
        };
        if let Some(key) = self.receiving.get(&envelope.salt) {
            return open(key);
        }
        let key = traffic_key(&self.root, &envelope.salt);
        if !open(&key) {
            return false;
        }
        if self.receiving.len() == CACHED_KEYS_MAX {
            self.receiving.clear();
        }
        self.receiving.insert(envelope.salt, key);
        true
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cipher").finish_non_exhaustive()
    }
}

/// The associated data of a Prepare: the header fields that the kernel log keeps and a resend repeats.
#[derive(Copy, Clone, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Position([[u8; 8]; 3]);

impl Position {
    pub fn new(view: View, first: OpNumber, last: OpNumber) -> Self {
        Self([view.0, first.0, last.0].map(u64::to_le_bytes))
    }

    pub fn of(header: &Header) -> Self {
        Self::new(header.view(), header.first(), header.last())
    }
}

fn random_salt() -> Salt {
    let mut salt = Salt::default();
    #[cfg(test)]
    if super::plant::Plant::FixedSalt.is_active() {
        return salt;
    }
    SystemRandom::new().fill(&mut salt).expect("the operating system provides random bytes");
    salt
}

fn traffic_key(root: &hkdf::Prk, salt: &Salt) -> LessSafeKey {
    LessSafeKey::new(root.expand(&[salt], &AES_256_GCM).expect("a key is within HKDF's length limit").into())
}

fn nonce(counter: [u8; 4]) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..4].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::plant::Plant;
    use super::*;
    use crate::types::ReplicaSet;
    use crate::wire::Origin;

    fn cipher() -> Cipher {
        Cipher::new(&Key::new(1, std::array::from_fn(|i| i as u8)).unwrap().with_encryption())
    }

    fn message() -> Header {
        Origin { group: 7, config_hash: 9, sender: None, incarnation: 0 }.message(
            View(0),
            ReplicaSet::EMPTY,
            5,
        )
    }

    /// The expected bytes come from another implementation of `paper-notes/wire-format.md`, on OpenSSL.
    #[test]
    fn a_prepare_matches_the_documented_format() {
        let (mut header, mut out) = (message(), Vec::new());
        (header.view, header.first, header.last) = (4.into(), 10.into(), 12.into());
        Plant::FixedSalt.during(|| {
            let mut sender = cipher();
            (0..2).for_each(|_| sender.encrypt_prepare(&mut header, b"hello", &mut out));
        });
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "998a6b345d0000000000000000000000000100000037c3c3a4ad2b89dfdce81234d4a7fc4e");

        let mut plaintext = Vec::new();
        assert!(cipher().decrypt_prepare(Position::of(&header), &out, &mut plaintext));
        assert_eq!(plaintext, b"hello");
        for [view, first, last] in [[5, 10, 12], [4, 11, 12], [4, 10, 13]] {
            let position = Position::new(View(view), OpNumber(first), OpNumber(last));
            assert!(!cipher().decrypt_prepare(position, &out, &mut plaintext));
        }
        for length in 0..out.len() {
            assert!(!cipher().decrypt_prepare(Position::of(&header), &out[..length], &mut plaintext));
        }
    }

    #[test]
    fn every_modified_bit_of_a_message_is_detected() {
        let (mut header, mut payload, mut receiver) = (message(), *b"hello", cipher());
        cipher().encrypt_message(&mut header, &mut payload);
        for bit in 0..8 * (COVERED_BYTES + payload.len()) {
            let (mut header, mut payload) = (header, payload);
            let mut bytes = header.as_mut_bytes()[..COVERED_BYTES].iter_mut().chain(&mut payload);
            *bytes.nth(bit / 8).unwrap() ^= 1 << (bit % 8);
            assert!(!receiver.decrypt_message(&mut header, &mut payload), "bit {bit}");
        }
        assert!(receiver.receiving.is_empty(), "forgeries must not fill the cache");
        assert!(receiver.decrypt_message(&mut header, &mut payload));
        assert_eq!(&payload, b"hello");
    }

    /// Each new cipher is a process that restarts from the same files.
    #[test]
    fn e1_nonces_are_unique_across_restarts_and_exhausted_counters() {
        Plant::FixedSalt.breaks(|| {
            let (mut seen, mut receiver) = (HashSet::new(), cipher());
            (0..CACHED_KEYS_MAX).all(|_| {
                let mut sender = cipher();
                (0..5).all(|step| {
                    if step == 2 {
                        sender.sending.as_mut().unwrap().used = DATAGRAMS_PER_SALT - 1;
                    }
                    let envelope = sender.encrypt(b"", &mut []);
                    assert!(u32::from_le_bytes(envelope.counter) < DATAGRAMS_PER_SALT);
                    assert!(receiver.decrypt(&envelope, b"", &mut []));
                    assert!(receiver.receiving.len() <= CACHED_KEYS_MAX);
                    seen.insert((envelope.salt, envelope.counter))
                })
            })
        });
    }
}
