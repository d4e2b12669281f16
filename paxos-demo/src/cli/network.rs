//! Where a group's addresses mean something: a file beside its cluster.toml, since a client cannot see it in them.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use electrode_replica::node::config::ClusterConfig;

/// The file, in the cluster's directory. It outlives the cluster, as cluster.toml does.
pub const NAME: &str = "network.json";

/// The network of a group that `cluster` keeps up on virtual hosts.
#[derive(Debug, Serialize, Deserialize)]
pub struct Network {
    /// 1.
    pub schema: u32,
    /// The members that live in it. A cluster.toml that names others is not meant.
    pub addresses: Vec<SocketAddr>,
    /// Where its clients live.
    pub client_netns: PathBuf,
    /// The inodes of its namespaces, that of the clients last.
    pub namespaces: Vec<u64>,
}

/// What a process that has a cluster.toml sees of its addresses.
#[derive(Debug, PartialEq, Eq)]
pub enum View {
    /// As far as can be told, they are what they say.
    Open,
    /// They are in a network that is elsewhere: that of the clients there.
    Elsewhere(PathBuf),
    /// They were in a network that is gone.
    Gone,
}

/// What this thread sees of the addresses in a cluster.toml.
pub fn view(file: &Path, config: &ClusterConfig) -> View {
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let read = std::fs::read(file.with_file_name(NAME));
    let Some(network) = read.ok().and_then(|text| serde_json::from_slice::<Network>(&text).ok()) else {
        return View::Open;
    };
    if network.addresses != config.replicas {
        return View::Open;
    }
    let is_there = match std::fs::metadata(&network.client_netns) {
        Ok(found) => Some(&found.ino()) == network.namespaces.last(),
        // Somebody else's.
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };
    if !is_there {
        return View::Gone;
    }
    let own = std::fs::metadata("/proc/thread-self/ns/net").map(|own| own.ino());
    match own {
        Ok(own) if !network.namespaces.contains(&own) => View::Elsewhere(network.client_netns),
        _ => View::Open,
    }
}
