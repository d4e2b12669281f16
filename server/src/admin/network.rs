//! The file network.json, which records the network namespaces of a local cluster.
//!
//! It is stored next to cluster.toml, because the addresses alone do not show that they are valid only inside those namespaces.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use electrode_replica::Group;

/// The file name, in the cluster's directory. Like cluster.toml, the file outlives the cluster.
pub const NAME: &str = "network.json";

/// The network of a group that `cluster` runs on virtual hosts.
#[derive(Debug, Serialize, Deserialize)]
pub struct Network {
    /// The format version, 1.
    pub schema: u32,
    /// The members' addresses. The file does not apply to a cluster.toml with other addresses.
    pub addresses: Vec<SocketAddr>,
    /// The clients' namespace.
    pub client_netns: PathBuf,
    /// The inode numbers of all namespaces. The clients' namespace is last.
    pub namespaces: Vec<u64>,
}

/// Whether the addresses in a cluster.toml are reachable from the current namespace.
#[derive(Debug, PartialEq, Eq)]
pub enum Reachability {
    /// The addresses are not known to belong to another namespace.
    Reachable,
    /// The addresses are reachable only from this client namespace.
    OtherNamespace(PathBuf),
    /// The addresses belonged to namespaces that no longer exist.
    Gone,
}

/// Returns whether the calling thread can reach the addresses in a cluster.toml.
pub fn reachability(file: &Path, config: &Group) -> Reachability {
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let read = std::fs::read(file.with_file_name(NAME));
    let Some(network) = read.ok().and_then(|text| serde_json::from_slice::<Network>(&text).ok()) else {
        return Reachability::Reachable;
    };
    if network.addresses != config.replicas {
        return Reachability::Reachable;
    }
    let exists = match std::fs::metadata(&network.client_netns) {
        Ok(found) => Some(&found.ino()) == network.namespaces.last(),
        // The namespace exists but belongs to another user.
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };
    if !exists {
        return Reachability::Gone;
    }
    let own = std::fs::metadata("/proc/thread-self/ns/net").map(|own| own.ino());
    match own {
        Ok(own) if !network.namespaces.contains(&own) => Reachability::OtherNamespace(network.client_netns),
        _ => Reachability::Reachable,
    }
}
