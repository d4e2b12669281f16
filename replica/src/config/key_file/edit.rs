//! `paxos-demo key`: makes a key file and takes it through a change of keys, one whole file after the other.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use electrode::auth::SECRET_BYTES;
use tempfile::NamedTempFile;
use zeroize::Zeroizing;

use super::{KeyFile, KeyFileError, KeyIds, Secret, new_key, open, parse};

/// One step of a key's life.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A new file with one new key.
    New,
    /// One new key more: accepted, not sent with.
    Add,
    /// The other key is sent with from now on.
    Send(u32),
    /// A key that is not sent with goes.
    Drop(u32),
}

/// Carries out a step: the file is there with all of it, or as it was. Returns what it holds then.
pub fn take(path: &Path, step: Step) -> Result<KeyIds, KeyFileError> {
    apply(path, step, None).map(|file| file.ids())
}

/// Like [`take`], but `encrypt` says whether a new key encrypts. By default, it does if the file's other key does.
pub fn apply(path: &Path, step: Step, encrypt: Option<bool>) -> Result<KeyFile, KeyFileError> {
    if step == Step::New {
        let file = KeyFile { send: 1, keys: vec![new_key(1, &random()?, encrypt == Some(true))] };
        return match save(path, &file, None) {
            Ok(()) => Ok(file),
            Err(KeyFileError::Write { source, path }) if source.kind() == ErrorKind::AlreadyExists => {
                let reason = "already exists and was not changed";
                Err(KeyFileError::Step { path, reason: reason.to_owned() })
            }
            Err(error) => Err(error),
        };
    }
    // What a link points to is replaced, not the link.
    let path = path.canonicalize().map_err(|source| KeyFileError::Read { path: path.to_owned(), source })?;
    let owner = open(&path)?.1;
    let mut file = KeyFile::load(&path)?;
    let fresh = random()?;
    change(&mut file, step, &fresh, encrypt)
        .map_err(|reason| KeyFileError::Step { path: path.clone(), reason })?;
    save(&path, &file, Some(owner))?;
    Ok(file)
}

/// Writes what clients of the group need into a file of its own, over the one of before.
pub fn give_clients(path: &Path, clients: &Path) -> Result<KeyIds, KeyFileError> {
    let file = KeyFile::load(path)?.for_clients();
    let is_same =
        path.canonicalize().is_ok_and(|path| clients.canonicalize().is_ok_and(|clients| clients == path));
    if is_same {
        let reason = "is the members' key file: choose another path for the clients".to_owned();
        return Err(KeyFileError::Step { path: path.to_owned(), reason });
    }
    let owner = match open(clients) {
        // Nothing but a key file is written over.
        Ok((_, owner)) => KeyFile::load(clients).map(|_| Some(owner))?,
        Err(KeyFileError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    save(clients, &file, owner)?;
    Ok(file.ids())
}

/// The step in memory; `fresh` is a secret that was never used.
fn change(file: &mut KeyFile, step: Step, fresh: &Secret, encrypt: Option<bool>) -> Result<(), String> {
    let ids = file.ids();
    let has = |id: u32| ids.accepts.contains(&id);
    match step {
        Step::New => {}
        Step::Add if file.keys.len() == 2 => {
            return Err(format!("there are two keys already ({ids}): drop one first"));
        }
        Step::Add => {
            // The next number has the other parity, the last one too.
            file.keys.push(new_key(
                file.keys[0].id().wrapping_add(1),
                fresh,
                encrypt.unwrap_or(file.keys[0].encrypts()),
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

/// A secret from the kernel's random source.
fn random() -> Result<Secret, KeyFileError> {
    let mut secret = Zeroizing::new([0; SECRET_BYTES]);
    // Never all zeros, which stands for "never written"; it will not happen.
    while *secret == [0; SECRET_BYTES] {
        getrandom::fill(&mut *secret)?;
    }
    Ok(secret)
}

/// Replaces the file by a complete one, on disk when this returns, never readable by more users than the
/// old one. Without an `owner` there must be no file yet.
fn save(path: &Path, file: &KeyFile, owner: Option<std::fs::Metadata>) -> Result<(), KeyFileError> {
    let failed = |source| KeyFileError::Write { path: path.to_owned(), source };
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory.to_owned(),
        _ => PathBuf::from("."),
    };
    let write = || {
        // Made with mode 0600.
        let mut temporary = NamedTempFile::new_in(&directory)?;
        temporary.write_all(parse::write(file).as_bytes())?;
        if let Some(old) = &owner {
            // Root changes the keys of a replica that runs as somebody else, or that reads them through its group.
            if temporary.as_file().metadata()?.uid() != old.uid() || old.mode() & 0o040 != 0 {
                fchown(temporary.as_file(), Some(old.uid()), Some(old.gid()))?;
                temporary.as_file().set_permissions(old.permissions())?;
            }
        }
        temporary.as_file().sync_all()?;
        match owner {
            Some(_) => temporary.persist(path),
            None => temporary.persist_noclobber(path),
        }
        .map_err(|error| error.error)?;
        std::fs::File::open(&directory)?.sync_all()
    };
    write().map_err(failed)
}
