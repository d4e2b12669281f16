//! Writes the operator's files, cluster.toml and the key files, so that a crash leaves the old or the new contents.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// The permissions of a new cluster.toml, before the umask.
const CONFIG_MODE: u32 = 0o666;

/// Creates a cluster.toml. Fails with `AlreadyExists` if the name is taken.
pub fn create_config(path: &Path, text: &str) -> io::Result<()> {
    write(path, text.as_bytes(), None, CONFIG_MODE)
}

/// Creates or replaces a cluster.toml. What cannot be replaced is overwritten: a pipe, a bind-mounted file, a file in
/// a directory that this process cannot write, or one whose owner it cannot keep.
pub fn save_config(path: &Path, text: &str) -> io::Result<()> {
    let replaced = match path.metadata() {
        Ok(old) if old.is_file() => write(path, text.as_bytes(), Some(&old), CONFIG_MODE),
        Err(_) if !path.is_symlink() => create_config(path, text),
        _ => Err(ErrorKind::Unsupported.into()),
    };
    use ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy, Unsupported};
    match replaced.as_ref().map_err(io::Error::kind) {
        Err(PermissionDenied | ReadOnlyFilesystem | ResourceBusy | Unsupported) => overwrite(path, text),
        _ => replaced,
    }
}

/// The file is shortened only afterwards, so that a full volume cannot leave it empty.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(text.as_bytes())?;
    if file.metadata()?.is_file() {
        file.set_len(text.len() as u64)?;
        file.sync_all()?;
    }
    Ok(())
}

/// Writes a temporary file, syncs it, renames it and syncs the directory. `old` describes the file to replace, whose
/// owner, mode and symbolic links stay. Without it, the file must not exist, and gets `new_mode` less the umask.
pub(super) fn write(path: &Path, bytes: &[u8], old: Option<&Metadata>, new_mode: u32) -> io::Result<()> {
    let path = if old.is_some() { path.canonicalize() } else { std::path::absolute(path) }?;
    let directory = path.parent().ok_or(ErrorKind::IsADirectory)?;
    let permissions = Permissions::from_mode(if old.is_some() { 0o600 } else { new_mode });
    let mut temporary = tempfile::Builder::new().permissions(permissions).tempfile_in(directory)?;
    temporary.as_file_mut().write_all(bytes)?;
    if let Some(old) = old {
        // Root may be editing the file of a replica that runs as another user.
        fchown(temporary.as_file(), Some(old.uid()), None)?;
        // This fails if the owner is not in the file's Unix group, which matters only if that has rights of its own.
        let has_own_rights = old.mode() >> 3 & 0o7 != old.mode() & 0o7;
        fchown(temporary.as_file(), None, Some(old.gid())).or_else(|error| match has_own_rights {
            true => Err(error),
            false => Ok(()),
        })?;
        temporary.as_file().set_permissions(old.permissions())?;
    }
    temporary.as_file().sync_all()?;
    if old.is_some() { temporary.persist(&path) } else { temporary.persist_noclobber(&path) }?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn replacement_keeps_owner_mode_and_links_and_never_changes_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, plain] = ["file", "link", "plain"].map(|name| dir.path().join(name));
        save_config(&file, "old").unwrap();
        fs::write(&plain, "").unwrap();
        assert_eq!(file.metadata().unwrap().mode(), plain.metadata().unwrap().mode());
        assert_eq!(create_config(&file, "other").unwrap_err().kind(), ErrorKind::AlreadyExists);

        symlink(&file, &link).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        // Only root can give a file away.
        let _ = chown(&file, Some(65534), Some(12345));
        let describe = || file.metadata().map(|found| (found.uid(), found.gid(), found.mode())).unwrap();
        let (before, old) = (describe(), File::open(&file).unwrap());
        save_config(&link, "new").unwrap();
        assert_eq!((describe(), fs::read_to_string(&file).unwrap()), (before, "new".into()));
        assert!(link.is_symlink());
        assert_eq!(io::read_to_string(old).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn pipes_and_files_in_unwritable_directories_are_written_in_place() {
        use std::os::fd::AsRawFd;

        let (reader, writer) = io::pipe().unwrap();
        save_config(format!("/proc/self/fd/{}", writer.as_raw_fd()).as_ref(), "piped").unwrap();
        drop(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "piped");

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        fs::write(&file, "a longer text").unwrap();
        set_mode(&file, 0o666);
        set_mode(dir.path(), 0o555);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // SAFETY: the call takes no pointers, affects only this thread, and does nothing except for root.
                unsafe { libc::setfsuid(65534) };
                save_config(&file, "short").unwrap();
            });
        });
        set_mode(dir.path(), 0o700);
        assert_eq!(fs::read_to_string(&file).unwrap(), "short");
    }
}
