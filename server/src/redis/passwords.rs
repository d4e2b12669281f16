//! Password authentication from a file with one password per line.
//!
//! The file is read on every authentication, so changes apply at once. To rotate a password, list both the
//! old and the new one until all clients have switched.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use zeroize::Zeroizing;

/// Longer files are not read.
const FILE_BYTES_MAX: u64 = 16 * 1024;
/// The permission bits that the file must not have. Group read access is allowed, because Kubernetes and
/// systemd provide secrets that way.
const FORBIDDEN_MODE_BITS: u32 = 0o037;

/// A server's password file. By default there is none, and no password is required.
#[derive(Clone, Debug, Default)]
pub struct Passwords {
    path: Option<PathBuf>,
    /// The warning from the previous read of the file, kept so that it is not logged again on every AUTH.
    warning: Arc<Mutex<Option<String>>>,
}

/// An error loading a password file.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    /// The file cannot be read.
    #[error("cannot read the passwords in {}: {source}; the file must be readable by the user that the replica runs as", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Other users can access the file.
    #[error("{} is accessible to other users (mode {mode:04o}): chmod 600 it, and change the passwords if it may have been read", path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The file is not a valid list of passwords.
    #[error("{}: {reason}", path.display())]
    NoPassword {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

impl Passwords {
    /// Uses the file at `path`, which must contain at least one password.
    pub fn in_file(path: &Path) -> Result<Self, PasswordError> {
        let passwords = Self { path: Some(path.to_owned()), ..Self::default() };
        passwords.read_and_warn(path)?;
        Ok(passwords)
    }

    /// Validates the file, and returns an error or warning for the operator, if there is one.
    pub(crate) fn check_file(path: &Path) -> Option<String> {
        read(path).map_or_else(|error| Some(error.to_string()), |text| comment_warning(path, &text))
    }

    fn read_and_warn(&self, path: &Path) -> Result<Zeroizing<String>, PasswordError> {
        let text = read(path)?;
        let warning = comment_warning(path, &text);
        let mut last = self.warning.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(new) = warning.as_ref().filter(|_| warning != *last) {
            tracing::warn!("{new}");
        }
        *last = warning;
        Ok(text)
    }

    /// Returns whether clients need no password.
    pub fn is_open(&self) -> bool {
        self.path.is_none()
    }

    /// Checks a password. The time that this takes reveals only the passwords' lengths.
    pub fn verify(&self, candidate: &[u8]) -> Result<bool, PasswordError> {
        let Some(path) = &self.path else { return Ok(true) };
        let lines = self.read_and_warn(path)?;
        let matches = |line: &[u8]| {
            line.len() == candidate.len()
                && line.iter().zip(candidate).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
        };
        Ok(passwords(&lines).fold(false, |found, line| found | matches(line.as_bytes())))
    }
}

fn passwords(text: &str) -> impl Iterator<Item = &str> {
    text.strip_prefix('\u{feff}').unwrap_or(text).lines().filter(|line| !line.is_empty())
}

/// Returns a warning if any lines look like comments. Such lines are still accepted as passwords, because a
/// real password can start with a comment character.
fn comment_warning(path: &Path, text: &str) -> Option<String> {
    let lines = (1_usize..).zip(text.trim_start_matches('\u{feff}').lines());
    let comments = lines.filter(|(_, line)| line.starts_with(['#', ';']) || line.starts_with("//"));
    let numbers: Vec<_> = comments.map(|(number, _)| number.to_string()).collect();
    let lines = match &numbers[..] {
        [] => return None,
        [number] => format!("line {number} looks like a comment"),
        _ => format!("lines {} look like comments", numbers.join(", ")),
    };
    Some(format!("{}: {lines}, but every line is accepted as a password; remove comments", path.display()))
}

fn read(path: &Path) -> Result<Zeroizing<String>, PasswordError> {
    let failed = |source| PasswordError::Read { path: path.to_owned(), source };
    let metadata = std::fs::metadata(path).map_err(failed)?;
    let invalid =
        |reason: &str| PasswordError::NoPassword { path: path.to_owned(), reason: reason.to_owned() };
    // Reading a pipe could block all connections.
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(invalid("not a regular file, or too large: expected one password per line"));
    }
    if metadata.mode() & FORBIDDEN_MODE_BITS != 0 {
        return Err(PasswordError::Exposed { path: path.to_owned(), mode: metadata.mode() & 0o7777 });
    }
    // Allocate once, because growing the buffer would leave unzeroed copies.
    let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX as usize));
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) || text.contains('\0') {
        return Err(invalid("invalid encoding: save the file as UTF-8"));
    }
    read.map_err(failed)?;
    if let Some(line) = text.lines().position(|line| line.trim() != line) {
        return Err(invalid(&format!("line {} has leading or trailing whitespace", line + 1)));
    }
    if passwords(&text).next().is_none() {
        return Err(invalid("the file contains no password: write one per line"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn password_file_is_parsed_and_validated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("passwords");
        let save = |bytes: &[u8]| {
            write(&path, bytes).unwrap();
            set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        };
        for text in ["one\ntwo", "one\r\n\r\ntwo\r\n", "\u{feff}two\none\n"] {
            save(text.as_bytes());
            let passwords = Passwords::in_file(&path).unwrap();
            let accepted = [&b"one"[..], b"two", b"", b"on", b"one\n", b"One"]
                .map(|password| passwords.verify(password).unwrap());
            assert_eq!(accepted, [true, true, false, false, false, false], "{text:?}");
        }
        let passwords = Passwords::in_file(&path).unwrap();
        save(b"three");
        assert!(
            passwords.verify(b"three").unwrap() && !passwords.verify(b"one").unwrap(),
            "changes apply at once"
        );

        for (bytes, expected) in [
            (&b"\n\n"[..], "contains no password"),
            (b"one\n two", "line 2 has leading or trailing whitespace"),
            (b"\xff\xfeo\0n\0e\0", "UTF-8"),
            (b"o\0n\0e\0", "UTF-8"),
            (&[b'x'; 20_000], "too large"),
        ] {
            save(bytes);
            let error = Passwords::in_file(&path).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(passwords.verify(b"one").is_err());
        }
        save(b"one");
        set_permissions(&path, Permissions::from_mode(0o440)).unwrap();
        assert!(Passwords::in_file(&path).is_ok());
        set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(Passwords::in_file(&path).unwrap_err().to_string().contains("mode 0644"));
        assert!(Passwords::default().verify(b"any").unwrap());
    }
}
