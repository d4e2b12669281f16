//! What a start writes beside the replicas' directories: cluster.toml, which people edit, and where its addresses are.

use std::fs;
use std::path::{Path, PathBuf};

use electrode::fabric::Fabric;

use super::ClusterError;
use super::ready::write_atomically;
use crate::cli::network::{self, Network};
use electrode_replica::node::config::ClusterConfig;
use electrode_replica::storage::STATE_FILE;

/// The group's configuration, in its directory.
pub(super) const CONFIG: &str = "cluster.toml";

/// The configuration that an earlier start left in a directory, with what was changed in it since.
pub(super) fn earlier(dir: &Path) -> Result<Option<ClusterConfig>, ClusterError> {
    let path = dir.join(CONFIG);
    Ok(if path.exists() { Some(ClusterConfig::load(&path)?) } else { None })
}

/// Files of a start that may yet fail. Dropped before [`Settings::keep`], they are again as they were before it.
#[derive(Debug)]
pub(super) struct Settings {
    before: Vec<(PathBuf, Option<Vec<u8>>)>,
    /// An earlier cluster.toml was replaced.
    pub replaced: bool,
}

impl Settings {
    /// Writes the configuration, unless what is there means the same.
    pub fn write(dir: &Path, config: &ClusterConfig, fabric: Option<&Fabric>) -> Result<Self, ClusterError> {
        let path = dir.join(CONFIG);
        let files = [path.clone(), dir.join(network::NAME)];
        let before = files.map(|path| (path.clone(), fs::read(path).ok())).into();
        let mut settings = Self { before, replaced: false };
        let mut loaded = config.clone();
        loaded.key_file = loaded.key_file.map(|file| dir.join(file));
        if ClusterConfig::load(&path).ok() != Some(loaded) {
            config.save(&path)?;
            settings.replaced = settings.before[0].1.is_some();
        }
        record_network(dir, config, fabric)?;
        Ok(settings)
    }

    /// Whether the group has run with them.
    pub fn is_kept(&self) -> bool {
        self.before.is_empty()
    }

    /// The group runs with them.
    pub fn keep(&mut self) {
        self.before.clear();
    }
}

/// Whether a replica has begun beside this file.
fn has_state(file: &Path) -> bool {
    let entries = file.parent().and_then(|dir| fs::read_dir(dir).ok());
    entries.is_some_and(|entries| entries.flatten().any(|entry| entry.path().join(STATE_FILE).exists()))
}

impl Drop for Settings {
    fn drop(&mut self) {
        for (path, before) in &self.before {
            let restored = match before {
                Some(bytes) if fs::read(path).is_ok_and(|now| now == *bytes) => Ok(()),
                Some(bytes) => fs::write(path, bytes),
                // What replicas have written by now belongs to it.
                None if path.exists() && !has_state(path) => fs::remove_file(path),
                None => Ok(()),
            };
            if let Err(error) = restored {
                eprintln!("warning: cannot restore the previous contents of {}: {error}", path.display());
            }
        }
    }
}

/// Writes down where the group of `config` lives; no more than that it is no such group, if it has no hosts of its own.
fn record_network(dir: &Path, config: &ClusterConfig, fabric: Option<&Fabric>) -> Result<(), ClusterError> {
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
