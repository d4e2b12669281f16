//! The client key, which authenticates or encrypts a client's datagrams.

use std::sync::{Arc, Mutex, OnceLock};

use electrode::auth::{Cipher, Key};
use electrode::internal::abi::Header;
use zerocopy::FromBytes;

use crate::util::lock;

#[derive(Debug)]
enum Protection {
    Tag(Key),
    Encryption(Cipher),
}

/// An optional client key, shared by all clones. No lock is taken if there is no key.
#[derive(Clone, Debug, Default)]
pub(super) struct Credential(Arc<OnceLock<Mutex<Protection>>>);

impl Credential {
    pub(crate) fn set(&self, key: &Key) {
        let protection = || match key.encrypts() {
            true => Protection::Encryption(Cipher::new(key)),
            false => Protection::Tag(key.clone()),
        };
        *lock(self.0.get_or_init(|| Mutex::new(protection()))) = protection();
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.get().is_some()
    }

    pub(crate) fn encrypts(&self) -> bool {
        matches!(self.0.get().map(lock).as_deref(), Some(Protection::Encryption(_)))
    }

    /// Authenticates or encrypts a plaintext datagram in place. One that stays in this process is not encrypted.
    pub(crate) fn seal(&self, datagram: &mut [u8], is_local: bool) {
        let Some((protection, (header, payload))) = self.0.get().zip(Header::mut_from_prefix(datagram).ok())
        else {
            return;
        };
        match &mut *lock(protection) {
            Protection::Tag(key) => key.seal(header, payload),
            Protection::Encryption(_) if is_local => {}
            Protection::Encryption(cipher) => cipher.encrypt_message(header, payload),
        }
    }

    /// Decrypts a reply in place if the key encrypts. Returns whether the reply is usable. Unless
    /// `from_clients` is set, the sender must be a member, so that a reflected request is dropped.
    pub(crate) fn open(&self, datagram: &mut [u8], from_clients: bool) -> bool {
        match self.0.get().map(lock).as_deref() {
            Some(Protection::Encryption(cipher)) => {
                Header::mut_from_prefix(datagram).is_ok_and(|(header, payload)| {
                    (from_clients || header.sender().is_some()) && cipher.decrypt_message(header, payload)
                })
            }
            _ => true,
        }
    }
}
