//! Payload encryption with AEGIS-128L (RFC 10032). A nonce is a random salt followed by a counter (E1).

use std::fmt;
use std::mem::offset_of;
use std::ops::Range;

use aegis::aegis128l::Aegis128L;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, transmute_ref};
use zeroize::Zeroizing;

use super::tag::COVERED_BYTES;
use super::{Key, SECRET_BYTES, derive};
use crate::abi::{EPOCH_ENCRYPTED, Header};
use crate::types::{OpNumber, View};

/// The bytes that encryption adds to the payload of a Prepare. Application messages do not grow.
pub const PREPARE_OVERHEAD_BYTES: usize = size_of::<Envelope>();

const TAG_BYTES: usize = 16;
/// The header bytes that hold a Message's nonce and tag. Messages do not otherwise need these fields.
const MESSAGE_ENVELOPE: Range<usize> = offset_of!(Header, view)..offset_of!(Header, round_tag);

#[derive(Copy, Clone, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Nonce {
    salt: [u8; 12],
    counter: U32,
}

impl Nonce {
    /// Starts a new sequence of nonces.
    fn first() -> Self {
        let mut nonce = Self::default();
        #[cfg(test)]
        if super::planted_bug::PlantedBug::FixedSalt.is_active() {
            return nonce;
        }
        #[cfg(feature = "simulation")]
        if let Some(salt) = super::simulated_salts::next() {
            return Self { salt, ..nonce };
        }
        getrandom::fill(&mut nonce.salt).expect("the operating system provides random bytes");
        nonce
    }

    fn successor(self) -> Option<Self> {
        Some(Self { counter: self.counter.get().checked_add(1)?.into(), ..self })
    }
}

/// The nonce and authentication tag of a ciphertext.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Envelope {
    nonce: Nonce,
    tag: [u8; TAG_BYTES],
}

/// Encrypts and decrypts with one [`Key`]. An [`Endpoint`](crate::Endpoint) has its own; clients use this type directly.
///
/// A cipher holds a nonce counter. To prevent nonce reuse, it cannot be cloned, and only one side of a `fork` may use it.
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
    secret: Zeroizing<[u8; SECRET_BYTES]>,
    slot: usize,
    next_nonce: Option<Nonce>,
}

impl Cipher {
    /// Creates a cipher for `key`.
    pub fn new(key: &Key) -> Self {
        Self { secret: derive(&key.tag_secret, "cipher"), slot: key.slot(), next_nonce: None }
    }

    /// Encrypts and authenticates an application message in place. This overwrites the header's view.
    ///
    /// # Panics
    ///
    /// If the operating system provides no random bytes.
    pub fn encrypt_message(&mut self, header: &mut Header, payload: &mut [u8]) {
        header.set_key_slot(self.slot);
        header.leader_epoch |= EPOCH_ENCRYPTED;
        header.as_mut_bytes()[MESSAGE_ENVELOPE].fill(0);
        let envelope = self.encrypt(&header.as_bytes()[..COVERED_BYTES], payload);
        header.as_mut_bytes()[MESSAGE_ENVELOPE].copy_from_slice(envelope.as_bytes());
    }

    /// Decrypts an application message in place. Returns `false`, and leaves both arguments unusable, if it was modified or not
    /// encrypted with this key.
    #[must_use]
    pub fn decrypt_message(&self, header: &mut Header, payload: &mut [u8]) -> bool {
        let fields = &mut header.as_mut_bytes()[MESSAGE_ENVELOPE];
        let envelope = Envelope::read_from_bytes(fields).expect("the fields have the size of an envelope");
        fields.fill(0);
        let is_authentic = self.decrypt(&envelope, &header.as_bytes()[..COVERED_BYTES], payload);
        header.leader_epoch = 0.into();
        is_authentic
    }

    /// Appends the encrypted payload of a Prepare to `out`, and updates the header.
    pub(crate) fn encrypt_prepare(&mut self, header: &mut Header, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(payload);
        let envelope = self.encrypt(Position::of(header).as_bytes(), &mut out[start..]);
        out.extend_from_slice(envelope.as_bytes());
        header.leader_epoch |= EPOCH_ENCRYPTED;
        header.payload_bytes = ((out.len() - start) as u16).into();
    }

    /// Writes the plaintext of a Prepare to `out`. Returns whether it is authentic.
    pub(crate) fn decrypt_prepare(&self, position: Position, payload: &[u8], out: &mut Vec<u8>) -> bool {
        let Ok((ciphertext, envelope)) = Envelope::read_from_suffix(payload) else { return false };
        ciphertext.clone_into(out);
        self.decrypt(&envelope, position.as_bytes(), out)
    }

    fn encrypt(&mut self, associated: &[u8], data: &mut [u8]) -> Envelope {
        let nonce = self.next_nonce.unwrap_or_else(Nonce::first);
        self.next_nonce = nonce.successor();
        Envelope { nonce, tag: self.aead(&nonce).encrypt_in_place(data, associated) }
    }

    fn decrypt(&self, envelope: &Envelope, associated: &[u8], data: &mut [u8]) -> bool {
        self.aead(&envelope.nonce).decrypt_in_place(data, &envelope.tag, associated).is_ok()
    }

    fn aead(&self, nonce: &Nonce) -> Aegis128L<TAG_BYTES> {
        Aegis128L::new(&self.secret, transmute_ref!(nonce))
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
    pub(crate) fn new(view: View, first: OpNumber, last: OpNumber) -> Self {
        Self([view.0, first.0, last.0].map(u64::to_le_bytes))
    }

    pub(crate) fn of(header: &Header) -> Self {
        Self::new(header.view(), header.first(), header.last())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::planted_bug::PlantedBug;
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

    /// The expected bytes come from a separate implementation of AEGIS and `paper-notes/wire-format.md`.
    #[test]
    fn a_prepare_matches_the_documented_format() {
        let (mut header, mut out) = (message(), Vec::new());
        (header.view, header.first, header.last) = (4.into(), 10.into(), 12.into());
        PlantedBug::FixedSalt.with_active(|| {
            let mut sender = cipher();
            (0..2).for_each(|_| sender.encrypt_prepare(&mut header, b"hello", &mut out));
            out.drain(..out.len() / 2);
        });
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "2d6fd2b70a000000000000000000000000010000009ad001e222dad0692ee3128e82eee4cf");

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
        let (mut header, mut payload, receiver) = (message(), *b"hello", cipher());
        cipher().encrypt_message(&mut header, &mut payload);
        for bit in 0..8 * (COVERED_BYTES + payload.len()) {
            let (mut header, mut payload) = (header, payload);
            let mut bytes = header.as_mut_bytes()[..COVERED_BYTES].iter_mut().chain(&mut payload);
            *bytes.nth(bit / 8).unwrap() ^= 1 << (bit % 8);
            assert!(!receiver.decrypt_message(&mut header, &mut payload), "bit {bit}");
        }
        assert!(receiver.decrypt_message(&mut header, &mut payload));
        assert_eq!(&payload, b"hello");
    }

    /// Each new cipher simulates a process that restarts from the same files.
    #[test]
    fn e1_nonces_are_unique_across_restarts_and_exhausted_counters() {
        PlantedBug::FixedSalt.assert_violates(|| {
            let (mut seen, receiver) = (HashSet::new(), cipher());
            (0..1000).all(|_| {
                let mut sender = cipher();
                (0..5).all(|step| {
                    if step == 2 {
                        sender.next_nonce.as_mut().unwrap().counter = U32::MAX_VALUE;
                    }
                    let envelope = sender.encrypt(b"", &mut []);
                    assert!(receiver.decrypt(&envelope, b"", &mut []));
                    seen.insert(envelope.nonce.as_bytes().to_vec())
                })
            })
        });
    }
}
