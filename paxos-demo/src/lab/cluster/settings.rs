//! Writes cluster.toml and network.json when a cluster starts, and rolls them back if the start fails.

use std::fs;
use std::path::{Path, PathBuf};

use electrode::fabric::Fabric;

use super::ClusterError;
use super::ready::write_atomically;
use crate::admin::network::{self, Network};
use electrode_replica::Group;
use electrode_replica::internal::storage::STATE_FILE;

pub(super) const CONFIG_FILE: &str = "cluster.toml";

/// Loads the configuration of a previous cluster in `dir`, including the user's edits.
pub(super) fn load_previous(dir: &Path) -> Result<Option<Group>, ClusterError> {
    let path = dir.join(CONFIG_FILE);
    Ok(if path.exists() { Some(Group::load_partial(&path)?) } else { None })
}

/// The files written for a start. Dropping this before [`ConfigFiles::commit`] restores their previous contents.
#[derive(Debug)]
pub(super) struct ConfigFiles {
    previous: Vec<(PathBuf, Option<Vec<u8>>)>,
    /// Whether an existing cluster.toml was replaced.
    pub replaced: bool,
}

impl ConfigFiles {
    /// Writes the files. An equivalent cluster.toml is left untouched, and any other keeps the settings that no flag controls.
    pub(crate) fn write(dir: &Path, config: &Group, fabric: Option<&Fabric>) -> Result<Self, ClusterError> {
        let path = dir.join(CONFIG_FILE);
        let files = [path.clone(), dir.join(network::NAME)];
        let previous = files.map(|path| (path.clone(), fs::read(path).ok())).into();
        let mut config_files = Self { previous, replaced: false };
        let found = Group::load_partial(&path).ok();
        let config = &found.clone().into_iter().fold(config.clone(), Group::with_tuning_of);
        let mut expected = config.clone();
        expected.key_file = expected.key_file.map(|file| dir.join(file));
        if found != Some(expected) {
            config.save(&path)?;
            config_files.replaced = config_files.previous[0].1.is_some();
        }
        record_network(dir, config, fabric)?;
        Ok(config_files)
    }

    pub(crate) fn is_committed(&self) -> bool {
        self.previous.is_empty()
    }

    /// Makes the new files permanent, once the group runs.
    pub(crate) fn commit(&mut self) {
        self.previous.clear();
    }
}

/// Returns whether a replica has stored state in the directory of `file`.
fn has_state(file: &Path) -> bool {
    let entries = file.parent().and_then(|dir| fs::read_dir(dir).ok());
    entries.is_some_and(|entries| entries.flatten().any(|entry| entry.path().join(STATE_FILE).exists()))
}

impl Drop for ConfigFiles {
    fn drop(&mut self) {
        for (path, previous) in &self.previous {
            let restored = match previous {
                Some(bytes) if fs::read(path).is_ok_and(|now| now == *bytes) => Ok(()),
                Some(bytes) => fs::write(path, bytes),
                // Keep a new file if stored state already depends on it.
                None if path.exists() && !has_state(path) => fs::remove_file(path),
                None => Ok(()),
            };
            if let Err(error) = restored {
                eprintln!("warning: cannot restore the previous contents of {}: {error}", path.display());
            }
        }
    }
}

/// Writes network.json, or removes it if the group has no virtual hosts.
fn record_network(dir: &Path, config: &Group, fabric: Option<&Fabric>) -> Result<(), ClusterError> {
    let path = dir.join(network::NAME);
    let failed = ClusterError::system(format!("write {}", path.display()));
    let Some(fabric) = fabric else {
        return match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed(error)),
            _ => Ok(()),
        };
    };
    let hosts = 0..=config.replicas.len();
    let namespaces = hosts.map(|host| fabric.host(host).netns().inode()).collect::<Result<_, _>>()?;
    let client_netns = fabric.host(config.replicas.len()).netns().path();
    let network = Network { schema: 1, addresses: config.replicas.clone(), client_netns, namespaces };
    let text = serde_json::to_string(&network).map_err(std::io::Error::from);
    text.and_then(|text| write_atomically(&path, &text)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_without_a_flag_survive_a_restart() {
        let (dir, mut config) = (tempfile::tempdir().unwrap(), Group::loopback(1).unwrap());
        let path = dir.path().join(CONFIG_FILE);
        fs::write(&path, format!("loss_window_ms = 10\n{}", config.to_toml())).unwrap();
        for changes in [false, true] {
            config.read_leases = changes;
            let mut files = ConfigFiles::write(dir.path(), &config, None).unwrap();
            files.commit();
            assert_eq!(files.replaced, changes);
            assert!(fs::read_to_string(&path).unwrap().contains("loss_window_ms = 10"));
        }
    }
}
