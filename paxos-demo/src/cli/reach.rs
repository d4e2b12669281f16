//! From which network a command talks to a group, and where it finds the members.

use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::fabric::FabricError;

use crate::cli::network::{View, view};
use electrode_replica::Membership;
use electrode_replica::client::membership::Member;
use electrode_replica::node::config::ClusterConfig;

/// Replicas of the first release never say where the others are.
const PATIENCE: Duration = Duration::from_millis(200);

/// Why a group cannot be reached from here. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum ReachError {
    /// The namespace that was named.
    #[error(transparent)]
    Netns(#[from] FabricError),
    /// The addresses mean something elsewhere.
    #[error(
        "the addresses in {} exist only in the network of the `paxos-demo cluster` that runs this group. \
         Nothing was sent; connect with --netns {}", config.display(), netns.display()
    )]
    Elsewhere {
        /// The cluster.toml.
        config: PathBuf,
        /// Where clients of the group live.
        netns: PathBuf,
    },
    /// The addresses mean nothing any more.
    #[error(
        "the addresses in {} existed only in the network of a `paxos-demo cluster` that has exited. Nothing \
         was sent; restart it with the same options and --data-dir {}", config.display(), dir.display()
    )]
    Gone {
        /// The cluster.toml.
        config: PathBuf,
        /// Where it lies.
        dir: PathBuf,
    },
}

/// Enters the namespace that was named. Where none was, the group must not be one that lives in a network of its own: its addresses
/// may be somebody else's here.
pub(crate) fn enter(netns: Option<&Path>, file: &Path, config: &ClusterConfig) -> Result<(), ReachError> {
    if let Some(netns) = netns {
        return Ok(electrode::fabric::netns::enter_path(netns)?);
    }
    match view(file, config) {
        View::Open => Ok(()),
        View::Elsewhere(netns) => Err(ReachError::Elsewhere { config: file.to_owned(), netns }),
        View::Gone => {
            let dir = file.canonicalize().ok().and_then(|file| Some(file.parent()?.to_owned()));
            Err(ReachError::Gone { config: file.to_owned(), dir: dir.unwrap_or_default() })
        }
    }
}

/// The group of a file that may be old, with its members where they say that they are. What keeps this from asking them is met, and
/// said, by whatever asks next.
pub(super) fn as_it_is(config: &ClusterConfig) -> ClusterConfig {
    with_members(config).0
}

/// Like [`as_it_is`], with what the members report.
pub(super) fn with_members(config: &ClusterConfig) -> (ClusterConfig, Vec<Member>) {
    let members = Membership::connect(config).and_then(|mut group| group.list_within(PATIENCE));
    let (mut config, members) = (config.clone(), members.unwrap_or_default());
    for (id, member) in members.iter().enumerate() {
        config.set_address(id, member.address);
    }
    (config, members)
}
