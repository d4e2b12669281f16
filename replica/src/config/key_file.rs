//! The key file, which lists the keys that a member accepts and the one that it sends with.
//!
//! ```toml
//! send = 2
//!
//! [[keys]]
//! id = 1
//! secret = "00112233445566778899aabbccddeeff" # 32 hex digits
//! encrypt = false
//!
//! [[keys]]
//! id = 2
//! secret = "..."
//! encrypt = true
//! ```
//!
//! The file has one key, or two during a rotation (see [`electrode::auth`]). All members hold the same
//! secrets under the same IDs. A reader of the file can impersonate a member, so it is rejected if other
//! users can access it. No error, log line or `Debug` output contains a secret.
//!
//! A key without an `encrypt` line only authenticates, and a protected group refuses it.

pub mod edit;
mod parse;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use electrode::auth::{Key, Keys, SECRET_BYTES};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::group::Group;
use super::text;

/// Size limit of the file. Two keys take a few hundred bytes.
const FILE_BYTES_MAX: u64 = 16 * 1024;
/// Permission bits that a key file must not have. Group read access is allowed, because that is how
/// Kubernetes and systemd provide secrets.
const FORBIDDEN_MODE_BITS: u32 = 0o037;

/// A secret that is zeroed on drop.
type Secret = Zeroizing<[u8; SECRET_BYTES]>;

/// A key file's contents, validated.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyFile {
    send: u32,
    /// One or two keys, in file order.
    keys: Vec<Key>,
}

/// The IDs of the keys in use, which are safe to log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyIds {
    /// The key that this replica sends with.
    pub sends: u32,
    /// The keys that it accepts, in ascending order.
    pub accepts: Vec<u32>,
}

impl fmt::Display for KeyIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let accepts = self.accepts.iter().map(u32::to_string).collect::<Vec<_>>().join(" and ");
        write!(f, "accepts {accepts}, sends with {}", self.sends)
    }
}

/// Why a key file was refused, or could not be changed. Never holds a secret.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error(
        "cannot read the key file {}: {source}; the user that the replica runs as must be able to read it",
        path.display()
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write the key file {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The path is not a regular file, or the file is too large.
    #[error("the key file {} is {what}", path.display())]
    NotAFile {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        what: &'static str,
    },
    /// Other users can read or write the file.
    #[error(
        "the key file {} is accessible to other users (mode {mode:04o}), who could impersonate members; \
         run chmod 600 {}, and rotate the key if it may have been read",
        path.display(), path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// A line is invalid.
    #[error("{}: line {line}: {reason}", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with it.
        reason: String,
    },
    /// The requested operation conflicts with the file's contents.
    #[error("{}: {reason}", path.display())]
    Step {
        /// The file.
        path: PathBuf,
        /// Why, and what to do instead.
        reason: String,
    },
    /// A protected client beyond loopback has no key file.
    #[error(
        "replica {member} at {address} is not on loopback, and without a key this client would send its requests in clear \
         text. Copy the lines key_file and client_key_file from the members' cluster.toml, and the file that client_key_file \
         names. If the members run without keys, set `protected = false` as they do"
    )]
    NoClientKey {
        /// The first member beyond loopback.
        member: usize,
        /// Its address.
        address: String,
    },
    /// A key of a protected group has no `encrypt` line.
    #[error(
        "{}: key {id} does not say whether it encrypts. If another copy of this key has an `encrypt` line, add that line below \
         its `secret`. Otherwise add `encrypt = false`, which keeps the key as it is, and the data in clear text until you \
         rotate to a key from `paxos-demo key add --encrypt`",
        path.display()
    )]
    NoEncryptionChoice {
        /// The file.
        path: PathBuf,
        /// The key.
        id: u32,
    },
    /// The kernel's random source failed.
    #[error("cannot get random bytes from the kernel: {0}")]
    Random(#[from] getrandom::Error),
}

impl KeyFile {
    /// Reads and validates a file.
    pub fn load(path: &Path) -> Result<Self, KeyFileError> {
        let (file, _) = open(path)?;
        let bytes = read(file).map_err(|source| KeyFileError::Read { path: path.to_owned(), source })?;
        let line_error = |line, reason| KeyFileError::Line { path: path.to_owned(), line, reason };
        text::decode(&bytes).and_then(parse::parse).map_err(|(line, reason)| line_error(line, reason))
    }

    /// Like [`Self::load`], for keys that will be used. In a protected group, each must say whether it encrypts.
    pub fn load_for_use(path: &Path, is_protected: bool) -> Result<Self, KeyFileError> {
        let file = Self::load(path)?;
        match file.keys.iter().find(|key| is_protected && key.encryption_choice().is_none()) {
            None => Ok(file),
            Some(key) => Err(KeyFileError::NoEncryptionChoice { path: path.to_owned(), id: key.id() }),
        }
    }

    /// Like [`Self::load_for_use`], for a member. Encryption requires a client key, because otherwise anyone could request the plaintext.
    pub fn load_for_member(path: &Path, group: &Group) -> Result<Self, KeyFileError> {
        let file = Self::load_for_use(path, group.protected)?;
        match file.keys.iter().find(|key| key.encrypts() && group.client_key_file.is_none()) {
            None => Ok(file),
            Some(key) => Err(KeyFileError::Step {
                path: path.to_owned(),
                reason: format!(
                    "key {} encrypts, but clients could still read all data in plaintext: set client_key_file in cluster.toml and restart the replica",
                    key.id()
                ),
            }),
        }
    }

    /// Returns a file that sends with the first of `keys`.
    #[cfg(feature = "simulation")]
    pub(crate) fn with_keys(keys: Vec<Key>) -> Self {
        Self { send: keys[0].id(), keys }
    }

    /// Returns the keys for an endpoint.
    pub fn keys(&self) -> Keys {
        let (sends, others): (Vec<_>, Vec<_>) = self.keys.iter().partition(|key| key.id() == self.send);
        let keys = Keys::new(sends[0].clone());
        match others[..] {
            [other] => keys.with(other.clone()).expect("parsing rejects IDs of equal parity"),
            _ => keys,
        }
    }

    /// Derives the clients' keys. They have the same IDs, but cannot be used to impersonate a member.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self { send: self.send, keys: self.keys.iter().map(Key::for_clients).collect() }
    }

    /// Returns a warning if a key encrypts, and this CPU lacks the instructions that make that fast.
    pub fn speed_warning(&self) -> Option<&'static str> {
        (self.keys.iter().any(Key::encrypts) && !has_aes_instructions()).then_some(
            "this CPU lacks AES or AVX instructions, so encryption is about 60 times slower than usual. \
             In a virtual machine, pass the host's CPU features through",
        )
    }

    /// Returns the key IDs.
    pub fn ids(&self) -> KeyIds {
        let mut accepts: Vec<u32> = self.keys.iter().map(Key::id).collect();
        accepts.sort_unstable();
        KeyIds { sends: self.send, accepts }
    }
}

/// Shows the key IDs, and which keys encrypt.
impl fmt::Display for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.ids())?;
        match self.keys.iter().find(|key| key.encrypts()) {
            None => Ok(()),
            Some(_) if self.keys.iter().all(Key::encrypts) => f.write_str(", encrypted"),
            Some(key) => write!(f, ", encrypted only with key {}", key.id()),
        }
    }
}

fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("aes") && is_x86_feature_detected!("avx");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

fn new_key(id: u32, secret: &Secret, encrypts: Option<bool>) -> Key {
    let key = Key::new(id, **secret).expect("the secret is not all zeros");
    match encrypts {
        Some(true) => key.with_encryption(),
        Some(false) => key.without_encryption(),
        None => key,
    }
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyFile").field(&self.ids()).finish()
    }
}

/// Reads a file into a buffer that is allocated once, because a reallocation would leave a copy that is not zeroed.
fn read(mut file: File) -> io::Result<Zeroizing<Vec<u8>>> {
    let length = file.metadata()?.len().min(FILE_BYTES_MAX) as usize;
    let mut bytes = Zeroizing::new(vec![0; length]);
    file.read_exact(&mut bytes)?;
    if file.read(&mut [0])? != 0 {
        return Err(io::Error::other("the file grew while it was being read; replace it atomically"));
    }
    Ok(bytes)
}

/// Opens a file that only its owner and group may read.
fn open(path: &Path) -> Result<(File, std::fs::Metadata), KeyFileError> {
    let failed = |source| KeyFileError::Read { path: path.to_owned(), source };
    // Opening a FIFO must not block a replica that reloads its keys.
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).map_err(failed)?;
    // Checks the open file, because the path may have been replaced since.
    let metadata = file.metadata().map_err(failed)?;
    let what = match () {
        () if !metadata.is_file() => Some("not a regular file"),
        () if metadata.len() > FILE_BYTES_MAX => Some("too large"),
        () => None,
    };
    if let Some(what) = what {
        return Err(KeyFileError::NotAFile { path: path.to_owned(), what });
    }
    let mode = metadata.mode() & 0o7777;
    if mode & FORBIDDEN_MODE_BITS != 0 {
        return Err(KeyFileError::Exposed { path: path.to_owned(), mode });
    }
    Ok((file, metadata))
}
