//! Notices when somebody removes the files of a running state machine (D27).
//!
//! A database creates, renames and deletes files itself, so a missing file is not in general a fault. But it never
//! removes its directory, the files that it declares as permanent, or all its files at once.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::FileSystem;
use super::file_system::FileId;

#[derive(Default)]
pub(super) struct Presence {
    /// The directory and the permanent files.
    permanent: Vec<(PathBuf, FileId)>,
    /// A file that the last check found. Once the directory was found empty, only this file's return ends the fault,
    /// because the machine may go on to create new files.
    witness: Option<(PathBuf, FileId)>,
    was_emptied: bool,
}

impl Presence {
    /// Records the files of a machine that has just been opened.
    pub(crate) fn record(file_system: &dyn FileSystem, dir: &Path, permanent: &[&str]) -> Self {
        let paths = [dir.to_owned()].into_iter().chain(permanent.iter().map(|name| dir.join(name)));
        let permanent = paths.filter_map(|path| file_system.id(&path).ok().map(|id| (path, id))).collect();
        Self { permanent, witness: file_system.any_file(dir).ok().flatten(), was_emptied: false }
    }

    /// Returns a path that should lead to a file of the machine, but does not.
    pub(crate) fn missing_file(&mut self, file_system: &dyn FileSystem) -> Option<PathBuf> {
        let is_missing = |(path, id): &&(PathBuf, FileId)| {
            file_system
                .id(path)
                .map_or_else(|error| error.kind() == ErrorKind::NotFound, |found| found != *id)
        };
        if let Some((path, _)) = self.permanent.iter().find(is_missing) {
            return Some(path.clone());
        }
        let (dir, _) = self.permanent.first()?;
        let missing = self.witness.as_ref().filter(is_missing).map(|(path, _)| path.clone());
        self.was_emptied &= missing.is_some();
        if !self.was_emptied {
            // A listing can miss a file that is being renamed, so an empty one is repeated.
            match (0..3).find_map(|_| file_system.any_file(dir).transpose()) {
                Some(Ok(file)) => self.witness = Some(file),
                Some(Err(_)) => {}
                None => self.was_emptied = missing.is_some(),
            }
        }
        missing.filter(|_| self.was_emptied)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::machine::on_disk::file_system::RealFileSystem;

    #[test]
    fn only_changes_that_no_database_makes_are_faults() {
        let root = tempfile::tempdir().unwrap();
        let path = |name| root.path().join(name);
        let rename = |from, to| fs::rename(path(from), path(to)).unwrap();
        fs::create_dir_all(path("state/tables")).unwrap();
        fs::write(path("state/first"), "").unwrap();
        let [mut undeclared, mut declared] =
            [&[][..], &["first"]].map(|names| Presence::record(&RealFileSystem, &path("state"), names));
        let mut missing = || undeclared.missing_file(&RealFileSystem);

        fs::write(path("state/tables/second"), "").unwrap();
        fs::remove_file(path("state/first")).unwrap();
        assert_eq!(missing(), None);
        assert_eq!(declared.missing_file(&RealFileSystem), Some(path("state/first")));

        rename("state/tables/second", "away");
        assert_eq!(missing(), Some(path("state/tables/second")));
        fs::write(path("state/third"), "").unwrap();
        assert_eq!(missing(), Some(path("state/tables/second")));
        rename("away", "state/tables/second");
        assert_eq!(missing(), None);

        rename("state", "away");
        fs::create_dir(path("state")).unwrap();
        assert_eq!(missing(), Some(path("state")));
        rename("away", "state");
        assert_eq!(missing(), None);
    }
}
