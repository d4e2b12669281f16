//! Key file creation and key rotation, for `paxos-demo key`. Each step replaces the file atomically.

use std::io::ErrorKind;
use std::path::Path;

use electrode::auth::SECRET_BYTES;
use zeroize::Zeroizing;

use super::parse::{self, CLIENTS_HEADING, MEMBERS_HEADING};
use super::{KeyFile, KeyFileError, KeyIds, Secret, new_key, open, read};
use crate::config::{durable_file, text};

/// An edit of a key file.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Creates a file with one new key.
    New,
    /// Adds a key that is accepted but not yet used for sending.
    Add,
    /// Makes this key the sending key.
    Send(u32),
    /// Removes this key, which must not be the sending key.
    Drop(u32),
}

/// Applies a step atomically, and returns the resulting key IDs.
pub fn apply_step(path: &Path, step: Step) -> Result<KeyIds, KeyFileError> {
    apply(path, step, None).map(|file| file.ids())
}

/// Like [`apply_step`], but `encrypt` says whether a new key encrypts. By default, the key of a new file does,
/// and an added key gets the `encrypt` line of the file's other key.
pub fn apply(path: &Path, step: Step, encrypt: Option<bool>) -> Result<KeyFile, KeyFileError> {
    if step == Step::New {
        let file = KeyFile { send: 1, keys: vec![new_key(1, &random_secret()?, encrypt.or(Some(true)))] };
        return match save(path, &file, MEMBERS_HEADING, None) {
            Ok(()) => Ok(file),
            Err(KeyFileError::Write { source, path }) if source.kind() == ErrorKind::AlreadyExists => {
                let reason = "already exists and was not changed";
                Err(KeyFileError::Step { path, reason: reason.to_owned() })
            }
            Err(error) => Err(error),
        };
    }
    // Replaces a symlink's target, not the symlink.
    let path = path.canonicalize().map_err(|source| KeyFileError::Read { path: path.to_owned(), source })?;
    let old_metadata = open(&path)?.1;
    let mut file = load_members(&path)?;
    let new_secret = random_secret()?;
    change(&mut file, step, &new_secret, encrypt)
        .map_err(|reason| KeyFileError::Step { path: path.clone(), reason })?;
    // A file from release 0.1.6 may be of either kind.
    let heading = if has_heading(&path, MEMBERS_HEADING) { MEMBERS_HEADING } else { "# Keys of one group." };
    save(&path, &file, heading, Some(old_metadata))?;
    Ok(file)
}

/// Derives the clients' key file and writes it to `clients`, replacing an earlier one.
pub fn write_client_keys(path: &Path, clients: &Path) -> Result<KeyIds, KeyFileError> {
    let members = load_members(path)?;
    let not_a_key_file = || KeyFileError::Step {
        path: clients.to_owned(),
        reason: "exists, and is not a valid clients' key file: name another path, or delete the file".into(),
    };
    let old_metadata = match open(clients) {
        Ok((_, old_metadata)) => {
            // Only a key file may be overwritten. One from release 0.1.6 has no heading, so its keys must tell what it is.
            let old = KeyFile::load(clients).map_err(|_| not_a_key_file())?;
            let shares_a_key = |other: &KeyFile| other.keys.iter().any(|key| members.keys.contains(key));
            if has_heading(clients, MEMBERS_HEADING) || shares_a_key(&old) || shares_a_key(&old.for_clients())
            {
                let reason = "is the members' key file: name it first, and then another path for the clients";
                return Err(KeyFileError::Step { path: clients.to_owned(), reason: reason.into() });
            }
            Some(old_metadata)
        }
        Err(KeyFileError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => None,
        Err(KeyFileError::Exposed { .. })
            if !has_heading(clients, CLIENTS_HEADING) && !has_heading(clients, MEMBERS_HEADING) =>
        {
            return Err(not_a_key_file());
        }
        Err(error) => return Err(error),
    };
    save(clients, &members.for_clients(), CLIENTS_HEADING, old_metadata)?;
    Ok(members.ids())
}

fn has_heading(path: &Path, heading: &str) -> bool {
    let bytes = open(path).ok().and_then(|(file, _)| read(file).ok());
    bytes.is_some_and(|bytes| text::decode(&bytes).is_ok_and(|text| text.starts_with(heading)))
}

fn load_members(path: &Path) -> Result<KeyFile, KeyFileError> {
    if has_heading(path, CLIENTS_HEADING) {
        let reason =
            "is the clients' key file: name the members' key file, from which `key client` derives it";
        return Err(KeyFileError::Step { path: path.to_owned(), reason: reason.into() });
    }
    KeyFile::load(path)
}

/// Applies a step in memory. Only `Step::Add` uses the secret.
fn change(file: &mut KeyFile, step: Step, new_secret: &Secret, encrypt: Option<bool>) -> Result<(), String> {
    let ids = file.ids();
    let has = |id: u32| ids.accepts.contains(&id);
    match step {
        Step::New => {}
        Step::Add if file.keys.len() == 2 => {
            return Err(format!("there are two keys already ({ids}): drop one first"));
        }
        Step::Add => {
            // Two keys need IDs of different parity. Adding 1 ensures this, even when the ID wraps.
            file.keys.push(new_key(
                file.keys[0].id().wrapping_add(1),
                new_secret,
                encrypt.or(file.keys[0].encryption_choice()),
            ));
        }
        Step::Send(id) | Step::Drop(id) if !has(id) => {
            return Err(format!("there is no key {id} (the file {ids})"));
        }
        Step::Send(id) => file.send = id,
        Step::Drop(id) if id == file.send => {
            return Err(format!("key {id} is the sending key: switch to another key first"));
        }
        Step::Drop(id) => file.keys.retain(|key| key.id() != id),
    }
    Ok(())
}

pub(in crate::config) fn random_secret() -> Result<Secret, KeyFileError> {
    let mut secret = Zeroizing::new([0; SECRET_BYTES]);
    // All zeros is reserved for an unset key.
    while *secret == [0; SECRET_BYTES] {
        getrandom::fill(&mut *secret)?;
    }
    Ok(secret)
}

/// Replaces the file atomically and durably, without making it readable by more users. `old_metadata`
/// describes the existing file. If it is `None`, the file must not exist.
fn save(
    path: &Path,
    file: &KeyFile,
    heading: &str,
    old_metadata: Option<std::fs::Metadata>,
) -> Result<(), KeyFileError> {
    durable_file::write(path, parse::write(file, heading).as_bytes(), old_metadata.as_ref(), 0o600)
        .map_err(|source| KeyFileError::Write { path: path.to_owned(), source })
}
