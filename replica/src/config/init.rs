//! Creates the files of a new group, with the safe settings.

use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::group::Group;
use super::key_file::{KeyFileError, edit};
use super::{ConfigError, Durability, create_config, durable_file, file, hosts};

const KEY_FILE: &str = "keys.toml";
const CLIENT_KEY_FILE: &str = "clients.toml";

/// Why [`Group::init`] failed. It has changed no existing file, and has removed those that it had written.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// The addresses do not describe a group.
    #[error("{0}")]
    Members(String),
    /// One of the files exists, and may belong to a running group.
    #[error("{} already exists, and is never overwritten: choose another directory for a new group", .0.display())]
    Exists(PathBuf),
    /// A key file cannot be created.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The directory or cluster.toml cannot be created.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl Group {
    /// Writes the configuration of a new group to `path`, with durability `disk` and a random group number. Beside it, it writes an
    /// encrypting key: `keys.toml` for the members, and `clients.toml` for the clients. It creates the directory if necessary.
    ///
    /// `members` has each member's IP address or host name with its port, in index order. Call this once, copy all three files to
    /// each member, and [load](Self::load) the group there. Clients need only the configuration and `clients.toml`.
    ///
    /// # Errors
    ///
    /// Fails if an address is invalid, if one of the files exists, or if one cannot be written.
    pub fn init(
        path: impl AsRef<Path>,
        members: impl IntoIterator<Item = impl Display>,
    ) -> Result<(), InitError> {
        Self::init_with_password(path.as_ref(), members, None)
    }

    /// Like [`Self::init`], and also writes a random password for a front end's clients to `password_file`.
    #[doc(hidden)]
    pub fn init_with_password(
        path: &Path,
        members: impl IntoIterator<Item = impl Display>,
        password_file: Option<&Path>,
    ) -> Result<(), InitError> {
        let text = new_config(members)?;
        let [keys, clients] = [KEY_FILE, CLIENT_KEY_FILE].map(|name| path.with_file_name(name));
        if path.is_dir() {
            let source =
                std::io::Error::other("it is a directory; name the file, such as cluster.toml in it");
            return Err(ConfigError::Write { path: path.into(), source }.into());
        }
        let exists = |file: &&Path| file.symlink_metadata().is_ok();
        if let Some(file) = [path, &keys, &clients].into_iter().chain(password_file).find(exists) {
            return Err(InitError::Exists(file.into()));
        }
        let cannot_write = |source| ConfigError::Write { path: path.into(), source };
        path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(cannot_write)?;

        // None of these steps replaces a file. The configuration comes last, so that it never lacks its keys.
        let mut written = Vec::new();
        let mut write = || -> Result<(), InitError> {
            edit::apply(&keys, edit::Step::New, Some(true))?;
            written.push(keys.as_path());
            edit::write_client_keys(&keys, &clients)?;
            written.push(&clients);
            if let Some(file) = password_file {
                create_password(file)?;
                written.push(file);
            }
            Ok(create_config(path, &text).map_err(cannot_write)?)
        };
        write().inspect_err(|_| written.iter().for_each(|file| _ = std::fs::remove_file(file)))
    }
}

fn create_password(path: &Path) -> Result<(), InitError> {
    let line = Zeroizing::new(format!("{:032x}\n", u128::from_le_bytes(*edit::random_secret()?)));
    durable_file::write(path, line.as_bytes(), None, 0o600)
        .map_err(|source| ConfigError::Write { path: path.into(), source }.into())
}

/// Returns the validated text of the new cluster.toml. It leaves the tuning at its defaults.
fn new_config(members: impl IntoIterator<Item = impl Display>) -> Result<String, InitError> {
    // With a random number, members and clients of other groups at the same addresses are ignored.
    let mut group = Group::new(getrandom::u32().map_err(KeyFileError::from)?, Vec::new());
    group.set_durability(Durability::Disk);
    let mut replicas = String::new();
    for (index, address) in members.into_iter().enumerate() {
        let address = toml::Value::from(address.to_string());
        let _ = write!(replicas, "\n[[replicas]]\nindex = {index}\naddress = {address}\n");
    }
    if replicas.is_empty() {
        return Err(InitError::Members("a group needs the address of at least one member".into()));
    }
    let text = format!(
        "group = {}\n{}key_file = \"{KEY_FILE}\"\nclient_key_file = \"{CLIENT_KEY_FILE}\"\n{replicas}",
        group.group,
        file::safety_settings(&group)
    );
    match file::parse(&text, &mut hosts::unspecified) {
        Ok(_) => Ok(text),
        // The caller has never seen these lines.
        Err(ConfigError::Line { reason, .. }) => Err(InitError::Members(reason)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::config::key_file::KeyFile;

    const MEMBERS: [&str; 3] = ["10.0.0.1:7100", "db2.example:7100", "10.0.0.3:7100"];

    #[test]
    fn new_group_is_durable_encrypted_and_unlike_any_other() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["a/b/cluster.toml", "c/cluster.toml"].map(|name| {
            Group::init(dir.path().join(name), MEMBERS).unwrap();
            let group = Group::load_unresolved(dir.path().join(name)).unwrap();
            assert_eq!([0, 1, 2].map(|member| group.identity(member)), MEMBERS);
            assert_eq!(group.durability, Durability::Disk);
            assert!(group.protected && !group.read_leases && !group.auto_bootstrap);
            let [keys, clients] = [&group.key_file, &group.client_key_file]
                .map(|file| KeyFile::load(file.as_ref().unwrap()).unwrap());
            assert!(keys.keys().sends_with().encrypts() && keys.for_clients() == clients);
            (group.group, keys)
        });
        assert!(first.0 != second.0 && first.1 != second.1);
    }

    #[test]
    fn existing_file_is_kept_and_nothing_is_written() {
        for name in ["cluster.toml", KEY_FILE, CLIENT_KEY_FILE] {
            for is_dangling_link in [false, true] {
                let dir = tempfile::tempdir().unwrap();
                let file = dir.path().join(name);
                match is_dangling_link {
                    true => std::os::unix::fs::symlink("elsewhere", &file).unwrap(),
                    false => fs::write(&file, "old").unwrap(),
                }
                let error = Group::init(dir.path().join("cluster.toml"), MEMBERS).unwrap_err();
                assert!(matches!(&error, InitError::Exists(path) if *path == file), "{error}");
                assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
                assert!(is_dangling_link || fs::read(&file).unwrap() == b"old");
            }
        }
    }

    #[test]
    fn failure_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        for (name, members, cause) in [
            ("cluster.toml", &[][..], "at least one member"),
            ("cluster.toml", &["10.0.0.1"], "is not an address and port"),
            ("cluster.toml", &["10.0.0.1:1", "10.0.0.1:1"], "listed twice"),
            ("cluster.toml", &["a:1\"\nvotes = false #"], "replica 0"),
            (CLIENT_KEY_FILE, &MEMBERS, "cannot write"),
        ] {
            let error = Group::init(dir.path().join(name), members).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }
}
