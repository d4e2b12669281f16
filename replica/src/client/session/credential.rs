//! The client key, which authenticates or encrypts a client's datagrams.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use electrode::auth::{Cipher, Key};
use electrode::internal::abi::Header;
use zerocopy::FromBytes;

use crate::config::key_file::{KeyFile, KeyFileError};
use crate::util::lock;

/// A client that sends reads its key file again after this time.
const RELOAD_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Protection {
    key: Key,
    /// `None` if the key only authenticates.
    cipher: Option<Cipher>,
    /// `None` in a member's process, where the node sets the key.
    file: Option<Source>,
}

#[derive(Debug)]
struct Source {
    path: PathBuf,
    is_protected: bool,
    read_at: Instant,
    has_warned: bool,
    /// The key of the last read.
    last_key: Option<Key>,
}

impl Protection {
    fn new(key: &Key, file: Option<Source>) -> Self {
        Self { key: key.clone(), cipher: key.encrypts().then(|| Cipher::new(key)), file }
    }

    /// Replaces the key with the one that the file sends with. No earlier key is kept, so none can come back. A file that
    /// is unusable changes nothing, because it may be in the middle of being copied.
    fn follow_file(&mut self) {
        let Some(file) = self.file.as_mut().filter(|file| file.read_at.elapsed() >= RELOAD_INTERVAL) else {
            return;
        };
        let loaded = KeyFile::load_for_use(&file.path, file.is_protected)
            .map(|loaded| loaded.keys().sends_with().clone());
        let has_warned = std::mem::replace(&mut file.has_warned, loaded.is_err());
        let last_key = std::mem::replace(&mut file.last_key, loaded.as_ref().ok().cloned());
        file.read_at = Instant::now();
        match loaded {
            // Without `protected`, a file that lacks its last line, `encrypt = true`, is valid. So only a second read ends the encryption.
            Ok(key) if self.key.encrypts() && !key.encrypts() && last_key.as_ref() != Some(&key) => {}
            Ok(key) if key != self.key => *self = Self::new(&key, self.file.take()),
            Err(error) if !has_warned => tracing::warn!("{error}. The client keeps key {}", self.key.id()),
            _ => {}
        }
    }
}

/// An optional client key, shared by all clones. No lock is taken if there is no key.
#[derive(Clone, Debug, Default)]
pub(super) struct Credential(Arc<OnceLock<Mutex<Protection>>>);

impl Credential {
    /// Loads the key from a file, and follows that file from then on.
    pub(crate) fn load(path: &Path, is_protected: bool) -> Result<Self, KeyFileError> {
        let keys = KeyFile::load_for_use(path, is_protected)?.keys();
        // The process may change its working directory.
        let path =
            std::path::absolute(path).map_err(|source| KeyFileError::Read { path: path.into(), source })?;
        let file = Source { path, is_protected, read_at: Instant::now(), has_warned: false, last_key: None };
        Ok(Self(Arc::new(Mutex::new(Protection::new(keys.sends_with(), Some(file))).into())))
    }

    pub(crate) fn set(&self, key: &Key) {
        let protection = || Protection::new(key, None);
        *lock(self.0.get_or_init(|| Mutex::new(protection()))) = protection();
    }

    /// Authenticates or encrypts a plaintext datagram in place.
    pub(crate) fn seal(&self, datagram: &mut [u8]) {
        let Some((protection, (header, payload))) = self.0.get().zip(Header::mut_from_prefix(datagram).ok())
        else {
            return;
        };
        let protection = &mut *lock(protection);
        protection.follow_file();
        match &mut protection.cipher {
            None => protection.key.seal(header, payload),
            Some(cipher) => cipher.encrypt_message(header, payload),
        }
    }

    /// Decrypts a reply in place if the key encrypts. Returns whether the reply is usable. Unless
    /// `from_clients` is set, the sender must be a member, so that a reflected request is dropped.
    pub(crate) fn open(&self, datagram: &mut [u8], from_clients: bool) -> bool {
        match self.0.get().map(lock).as_deref() {
            Some(Protection { cipher: Some(cipher), .. }) => {
                Header::mut_from_prefix(datagram).is_ok_and(|(header, payload)| {
                    (from_clients || header.sender().is_some()) && cipher.decrypt_message(header, payload)
                })
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::key_file::edit::{Step, apply};

    #[test]
    fn half_written_file_does_not_end_the_encryption() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("clients.toml");
        apply(&path, Step::New, Some(true)).unwrap();
        let whole = std::fs::read_to_string(&path).unwrap();
        let [protected, unprotected] =
            [true, false].map(|is_protected| Credential::load(&path, is_protected).unwrap());
        let cut = whole.split("encrypt = true").next().unwrap();
        for (text, encrypts) in [(cut, true), (&whole, true), (cut, true), (cut, false)] {
            std::fs::write(&path, text).unwrap();
            for (credential, encrypts) in [(&protected, true), (&unprotected, encrypts)] {
                let mut protection = lock(credential.0.get().unwrap());
                protection.file.as_mut().unwrap().read_at -= RELOAD_INTERVAL;
                protection.follow_file();
                assert_eq!(protection.cipher.is_some(), encrypts);
            }
        }
    }
}
