//! Authentication and encryption with a group's pre-shared key (F4).
//!
//! Without keys, a member is identified only by its address and port, so the network must be trusted. With
//! keys, every datagram between members carries a [`tag`] over its header and payload. The kernel programs
//! and user space both verify the tag before they act on a datagram. Clients' datagrams carry a tag only if
//! [`EndpointConfig::client_keys`](crate::config::EndpointConfig::client_keys) is set.
//!
//! - All members share one key, so a tag proves only that *some member* sent the datagram.
//!   Members are trusted not to impersonate each other.
//! - The tag covers `targets`, and a receiver requires its own bit there.
//!   A datagram thus cannot be replayed to a different member.
//! - Tags do not expire. A replayed datagram is recognised by its view, op, leader epoch and incarnation.
//!   It changes no state and does not count as a heartbeat (U9).
//!
//! Members must agree on whether the group has keys ([`config_hash`]).
//!
//! # Key rotation
//!
//! An endpoint holds up to two keys, one with an even and one with an odd ID. A bit in the header selects the
//! key. Complete each step on every member before starting the next:
//!
//! | step | [`crate::Endpoint::set_keys`] | sent with | accepted |
//! |---|---|---|---|
//! | before | `Keys::new(old)` | old | old |
//! | 1 | `Keys::new(old).with(new)?` | old | both |
//! | 2 | `Keys::new(new).with(old)?` | new | both |
//! | 3 | `Keys::new(new)` | new | new |
//!
//! # Encryption
//!
//! A key made with [`Key::with_encryption`] also encrypts the payloads of Prepares and application messages, in user space. The
//! kernel programs copy, log and acknowledge the ciphertext. Rotate to such a key to enable encryption in a running group.
//! A key made with [`Key::without_encryption`] only authenticates. A [protected](crate::config::EndpointConfig::protected)
//! endpoint refuses a key that has had neither call, so that an omission cannot send payloads in clear text.
//!
//! The cipher authenticates a payload several times faster than the tag does. Where no kernel program has to verify it, the tag
//! therefore covers only the header and the cipher's own tag. Members learn from each other's messages that they may do so.
//!
//! - A Prepare grows by [`PREPARE_OVERHEAD_BYTES`]. Leave that much room, or it exceeds the MTU and takes the slow path.
//! - Messages to and from clients are encrypted only with `client_keys`. Clients use a [`Cipher`].
//! - The kernel read cache is off while any accepted key encrypts, as it is whenever clients need a key.

pub(crate) mod cipher;
#[cfg(test)]
pub(crate) mod planted_bug;
#[cfg(feature = "simulation")]
pub(crate) mod simulated_salts;
pub mod tag;

use std::fmt;
use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher24;
use zeroize::Zeroizing;

pub use self::cipher::{Cipher, PREPARE_OVERHEAD_BYTES};
use crate::error::{Error, Result};

/// Length of a secret.
pub const SECRET_BYTES: usize = 16;

/// A secret with its ID. `Debug` prints only the ID, and the secret is zeroed on drop.
#[derive(Clone, Eq)]
pub struct Key {
    id: u32,
    secret: Zeroizing<[u8; SECRET_BYTES]>,
    /// The secret for tags. For an encrypting key it differs from `secret`, so a member that expects
    /// plaintext rejects ciphertext.
    tag_secret: Zeroizing<[u8; SECRET_BYTES]>,
    /// `None` if the key's owner has not chosen. Such a key only authenticates.
    encrypts: Option<bool>,
}

/// Derives a secret with SipHash as the PRF. The inputs are shorter than any datagram, so no tag reveals the result.
fn derive(secret: &[u8; SECRET_BYTES], label: &str) -> Zeroizing<[u8; SECRET_BYTES]> {
    let mut derived = Zeroizing::new([0; SECRET_BYTES]);
    for (half, suffix) in derived.as_chunks_mut::<8>().0.iter_mut().zip([b" 0", b" 1"]) {
        let mut hasher = SipHasher24::new_with_key(secret);
        hasher.write(label.as_bytes());
        hasher.write(suffix);
        *half = hasher.finish().to_le_bytes();
    }
    derived
}

impl Key {
    /// Creates a key from a random secret. Then call [`Self::with_encryption`] or [`Self::without_encryption`].
    ///
    /// # Errors
    ///
    /// If the secret is all zeros, which suggests a buffer that was never filled.
    pub fn new(id: u32, secret: [u8; SECRET_BYTES]) -> Result<Self> {
        let secret = Zeroizing::new(secret);
        if *secret == [0; SECRET_BYTES] {
            return Err(Error::Config(format!(
                "the secret of key {id} is all zeros; generate one from /dev/urandom"
            )));
        }
        Ok(Self { id, tag_secret: secret.clone(), secret, encrypts: None })
    }

    /// Makes this key [encrypt](self#encryption) as well as authenticate. All holders of the key must use the
    /// same setting, or they reject each other's tags.
    #[must_use]
    pub fn with_encryption(self) -> Self {
        Self { tag_secret: derive(&self.secret, "encrypt"), encrypts: Some(true), ..self }
    }

    /// Makes this key only authenticate, so that anyone on the path can read the payloads. On the wire, it is the same key as
    /// one that has made no choice.
    #[must_use]
    pub fn without_encryption(self) -> Self {
        Self { tag_secret: self.secret.clone(), encrypts: Some(false), ..self }
    }

    /// Returns whether this key encrypts.
    pub fn encrypts(&self) -> bool {
        self.encrypts == Some(true)
    }

    /// Returns whether this key encrypts, or `None` if that has not been chosen.
    #[doc(hidden)]
    pub fn encryption_choice(&self) -> Option<bool> {
        self.encrypts
    }

    /// Derives the clients' key, which has the same ID. The derivation is one-way, so a client cannot impersonate a member.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        let secret = derive(&self.secret, "client");
        let key = Self { id: self.id, tag_secret: secret.clone(), secret, encrypts: self.encrypts };
        if self.encrypts() { key.with_encryption() } else { key }
    }

    /// Returns the secret, for writing to a key file.
    pub fn secret(&self) -> &Zeroizing<[u8; SECRET_BYTES]> {
        &self.secret
    }

    /// Returns a short hash by which operators can compare keys. Like the clients' key, it is derived one-way.
    pub fn fingerprint(&self) -> u32 {
        let [a, b, c, d, ..] = *derive(&self.tag_secret, "fingerprint");
        u32::from_le_bytes([a, b, c, d])
    }

    /// Returns the key's ID.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the key's slot, 0 or 1, which identifies it in the header.
    pub fn slot(&self) -> usize {
        (self.id & 1) as usize
    }

    /// Returns the secret in the format of the BPF map.
    #[cfg(ebpf)]
    pub(crate) fn words(&self) -> [u64; 2] {
        let (words, _) = self.tag_secret.as_chunks::<8>();
        [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
    }
}

/// Keys are equal if they are the same on the wire.
impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        (self.id, &self.secret, self.encrypts()) == (other.id, &other.secret, other.encrypts())
    }
}

/// Covers only what the kernel programs hold, so that a simulation can compare their memory with the model's.
impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.id, *self.tag_secret).hash(hasher);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

/// A member's keys: one for sending, and optionally a second one that is also accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    sending: Key,
    secondary: Option<Key>,
}

impl Keys {
    /// Creates a set that sends with `key` and accepts only `key`.
    pub fn new(key: Key) -> Self {
        Self { sending: key, secondary: None }
    }

    /// Accepts `key` as well.
    ///
    /// # Errors
    ///
    /// If both IDs are even or both are odd. The header has only one bit to select the key.
    pub fn with(self, key: Key) -> Result<Self> {
        if key.slot() == self.sending.slot() {
            return Err(Error::Config(format!(
                "keys {} and {} conflict: one active key must have an even ID and the other an odd ID; \
                 number keys consecutively",
                self.sending.id, key.id
            )));
        }
        Ok(Self { secondary: Some(key), ..self })
    }

    /// Applies [`Key::for_clients`] to both keys.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self { sending: self.sending.for_clients(), secondary: self.secondary.as_ref().map(Key::for_clients) }
    }

    /// Returns the sending key.
    pub fn sends_with(&self) -> &Key {
        &self.sending
    }

    /// Returns whether either key encrypts.
    pub fn any_encrypts(&self) -> bool {
        self.sending.encrypts() || self.secondary.as_ref().is_some_and(Key::encrypts)
    }

    /// Fails if a key does not say whether it encrypts.
    pub(crate) fn check_encryption_choice(&self) -> Result<()> {
        match std::iter::once(&self.sending).chain(&self.secondary).find(|key| key.encrypts.is_none()) {
            None => Ok(()),
            Some(Key { id, .. }) => Err(Error::Config(format!(
                "key {id} does not say whether it encrypts. For a new group, call `with_encryption()` on the Key. If a group \
                 already runs with this key, call `without_encryption()`, which keeps its payloads in clear text until you \
                 rotate to a key that encrypts"
            ))),
        }
    }

    /// Returns both keys, indexed by slot.
    pub fn slots(&self) -> [Option<Key>; 2] {
        [0, 1].map(|slot| self.in_slot(slot).cloned())
    }

    /// Returns the key in slot 0 or 1.
    pub fn in_slot(&self, slot: usize) -> Option<&Key> {
        [Some(&self.sending), self.secondary.as_ref()].into_iter().flatten().find(|key| key.slot() == slot)
    }
}

/// XORed into the configuration hash of a group with keys.
const AUTHENTICATED: u64 = u64::from_le_bytes(*b"siphash!");

/// Returns the configuration hash as sent on the wire.
///
/// It depends on `with_keys`, so a group in which only some members have keys reports
/// [`crate::Event::Misconfigured`]. The endpoint calls this itself. Clients must call it even if they hold no
/// key.
pub fn config_hash(config_hash: u64, with_keys: bool) -> u64 {
    if with_keys { config_hash ^ AUTHENTICATED } else { config_hash }
}

/// Returns whether two wire hashes differ only because one side has keys.
pub fn differ_by_keys(a: u64, b: u64) -> bool {
    a ^ b == AUTHENTICATED
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: u32) -> Key {
        Key::new(id, [0xab; SECRET_BYTES]).unwrap()
    }

    #[test]
    fn secrets_are_not_shown() {
        let keys = Keys::new(key(7)).with(key(8)).unwrap();
        let shown = format!("{keys:?} {keys:#?}");
        assert!(shown.contains("Key(7)") && shown.contains("Key(8)"), "{shown}");
        assert!(!shown.contains("171") && !shown.to_lowercase().contains("ab"), "{shown}");
    }

    #[test]
    fn client_key_differs_from_member_key() {
        let clients = key(7).for_clients();
        assert_eq!((clients.id(), &clients), (7, &key(7).for_clients()));
        assert!(clients != key(7) && clients != clients.for_clients());
        assert_ne!(clients.secret()[..8], clients.secret()[8..]);
        let other = Key::new(7, [0xac; SECRET_BYTES]).unwrap();
        assert_ne!(clients, other.for_clients());
    }

    #[test]
    fn choosing_no_encryption_changes_no_key() {
        for chosen in [key(7).without_encryption(), key(7).with_encryption().without_encryption()] {
            assert_eq!((&chosen, chosen.fingerprint()), (&key(7), key(7).fingerprint()));
            assert_eq!(chosen.for_clients().fingerprint(), key(7).for_clients().fingerprint());
            assert_eq!(chosen.for_clients().encryption_choice(), Some(false));
        }
        assert_ne!(key(7).with_encryption(), key(7));
    }

    #[test]
    fn two_keys_differ_in_parity() {
        let refused = Keys::new(key(3)).with(key(5)).unwrap_err().to_string();
        assert!(refused.contains("keys 3 and 5"), "{refused}");
        let keys = Keys::new(key(3)).with(key(4)).unwrap();
        assert_eq!((keys.in_slot(0).unwrap().id(), keys.in_slot(1).unwrap().id()), (4, 3));
        assert!(Keys::new(key(3)).in_slot(0).is_none());
    }

    #[test]
    fn zero_secret_is_rejected() {
        assert!(Key::new(1, [0; SECRET_BYTES]).unwrap_err().to_string().contains("key 1"));
    }

    #[test]
    fn keys_are_part_of_the_configuration() {
        assert_eq!(config_hash(5, false), 5);
        assert!(differ_by_keys(config_hash(5, true), 5));
        assert!(!differ_by_keys(config_hash(5, true), 6));
        assert!(!differ_by_keys(5, 5));
    }
}
