//! The file of a backup: which state machine it belongs to, and how it replaces an older one.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use electrode_replica::StateMachine;
use electrode_replica::core::snapshot::{Origin, Verifier};
use rustix::fs::{FlockOperation, flock};

use crate::store::KvStore;

/// What a backup holds.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    Store,
    /// The state of another machine, which this program cannot decode.
    Application,
}

impl Contents {
    /// Decodes a backup of the store without building the store. Fails if it is not a snapshot, or is the store's and unreadable.
    pub fn of(mut backup: impl Read + Seek) -> io::Result<Self> {
        let origin = Origin::read(&mut backup);
        backup.rewind()?;
        let verifier = Verifier::of(&KvStore::default().image()).expect("the store has a verifier");
        match origin {
            None | Some(Origin::Store) => verifier.decode(backup).map(|()| Self::Store),
            Some(origin) if origin != Origin::NotStore && verifier.decode(backup).is_ok() => Ok(Self::Store),
            Some(_) => Ok(Self::Application),
        }
    }
}

/// A backup that is being written beside its target. Dropping it removes it.
pub(super) struct PendingBackup<'a> {
    target: &'a Path,
    path: PathBuf,
    /// Locked, because a second backup would truncate the file that this one is about to rename.
    file: File,
}

impl<'a> PendingBackup<'a> {
    pub fn create(target: &'a Path) -> io::Result<Self> {
        let mut path = target.to_owned();
        path.as_mut_os_string().push(".part");
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
        // Other errors mean that the file system has no locks.
        let is_locked =
            flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK);
        if is_locked || !is_named(&file, &path) {
            return Err(io::Error::other("another backup is writing this file"));
        }
        Ok(Self { target, path, file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the target once the new file is durable and readable. The replacement is durable when this returns.
    pub fn commit(self) -> io::Result<Contents> {
        self.file.sync_all()?;
        let contents = Contents::of(&self.file)?;
        if self.target.is_file()
            && File::open(self.target).and_then(Contents::of).is_ok_and(|old| old != contents)
        {
            return Err(io::Error::other(
                "it holds a backup of a state machine other than this group's: name another file",
            ));
        }
        fs::rename(&self.path, self.target)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        match File::open(parent.unwrap_or(Path::new("."))) {
            Ok(directory) => directory.sync_all()?,
            // A drop directory can be writable without being readable.
            Err(_) => rustix::fs::syncfs(&self.file)?,
        }
        Ok(contents)
    }
}

impl Drop for PendingBackup<'_> {
    fn drop(&mut self) {
        if is_named(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn is_named(file: &File, path: &Path) -> bool {
    file.metadata().is_ok_and(|open| path.metadata().is_ok_and(|named| named.ino() == open.ino()))
}

#[cfg(test)]
mod tests {
    use electrode::types::OpNumber;
    use electrode_replica::core::service::Service;
    use electrode_replica::wire::batch::BatchEntry;

    use super::*;
    use crate::store::{Command, Strings};

    fn backup_after(command: Command<'_>) -> Vec<u8> {
        let mut service = Service::<KvStore>::new(8);
        service.apply(OpNumber(1), 0, BatchEntry::whole(1, 1, &command.encoded().unwrap()));
        service.snapshot(OpNumber(1)).encode().to_vec()
    }

    #[test]
    fn an_unreadable_backup_does_not_replace_a_good_one() {
        for command in
            [Command::Set { key: b"k", value: b"v" }, Command::Watch { keys: Strings::new(&[b"k"]) }]
        {
            let dir = tempfile::tempdir().unwrap();
            let target = dir.path().join("backup");
            let commit = |bytes: &[u8]| {
                let pending = PendingBackup::create(&target).unwrap();
                fs::write(pending.path(), bytes).unwrap();
                pending.commit()
            };
            let good = backup_after(command);
            assert_eq!(commit(&good).unwrap(), Contents::Store);
            assert!(commit(&good[..80]).is_err());
            assert_eq!(fs::read(&target).unwrap(), good);
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }

    #[test]
    fn an_untagged_backup_of_an_application_is_not_the_stores() {
        let header = &backup_after(Command::Del { key: b"k" })[..72];
        // The first image would decode as an empty store.
        for (version, image) in [(0, &[0; 8]), (1, b"\x81\xa5total\x07"), (7, b"\x81\xa5total\x07")] {
            let mut bytes = [header, image].concat();
            // Format, image version and image length.
            (bytes[8], bytes[12], bytes[56]) = (3, version, 8);
            assert_eq!(Contents::of(io::Cursor::new(bytes)).unwrap(), Contents::Application);
        }
    }
}
