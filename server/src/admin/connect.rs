//! Enters a group's network namespace and discovers its members' current addresses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::fabric::FabricError;

use super::process::bound_addresses;
use crate::admin::network::{Reachability, reachability};
use electrode_replica::{ConfigError, Group, Member, Membership};

/// How long to wait for the member list. It is short, because the configured addresses serve if no member responds.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(200);

/// The reason why a group is unreachable from this namespace. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    #[error(transparent)]
    Netns(#[from] FabricError),
    /// The addresses are valid only in another namespace.
    #[error(
        "the addresses in {} exist only in the network of the `paxos-demo cluster` that runs this group. \
         Nothing was sent; connect with --netns {}", config.display(), netns.display()
    )]
    Elsewhere { config: PathBuf, netns: PathBuf },
    /// The addresses belonged to namespaces that no longer exist.
    #[error(
        "the addresses in {} existed only in the network of a `paxos-demo cluster` that has exited. Nothing \
         was sent; restart it with the same options and --data-dir {}", config.display(), dir.display()
    )]
    Gone { config: PathBuf, dir: PathBuf },
}

/// Reads a cluster.toml for a command. If a replica runs here, it supplies the addresses of the members with host names,
/// because DNS may be outdated or unavailable.
pub fn load(path: &Path) -> Result<Group, ConfigError> {
    let unresolved = Group::load_unresolved(path)?;
    let is_member_port = |address: &SocketAddr| {
        let mut named = unresolved.host_names.addresses.keys();
        !address.ip().is_unspecified()
            && named.any(|member| unresolved.replicas[*member].port() == address.port())
    };
    let local = bound_addresses()
        .into_iter()
        .filter(is_member_port)
        .find_map(|local| ask_replica_at(local, &unresolved));
    local.map_or_else(|| Group::load_partial(path), Ok)
}

/// Fills in the addresses of the members with host names, if one of the group's replicas responds at `local`.
fn ask_replica_at(local: SocketAddr, unresolved: &Group) -> Option<Group> {
    let mut group = unresolved.clone();
    let named: Vec<usize> = group.host_names.addresses.keys().copied().collect();
    // Every member responds with the whole list, whatever index it is asked under.
    named.iter().for_each(|member| group.replicas[*member] = local);
    let (_, members) = with_members(&group);
    members.iter().find(|member| member.answers && member.address == local)?;
    for id in named {
        let Member { address, answers: has_responded, .. } = *members.get(id)?;
        group.replicas[id] = address;
        if address == local && !has_responded {
            let unspecified =
                if local.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            group.replicas[id] = SocketAddr::new(unspecified, unresolved.replicas[id].port());
        }
    }
    Some(group)
}

/// Enters `netns`, if given. Otherwise fails if the group runs in its own namespaces, because its addresses
/// may belong to unrelated hosts here.
pub fn enter_netns(netns: Option<&Path>, file: &Path, config: &Group) -> Result<(), NamespaceError> {
    if let Some(netns) = netns {
        return Ok(electrode::fabric::netns::enter_path(netns)?);
    }
    match reachability(file, config) {
        Reachability::Reachable => Ok(()),
        Reachability::OtherNamespace(netns) => {
            Err(NamespaceError::Elsewhere { config: file.to_owned(), netns })
        }
        Reachability::Gone => {
            let dir = file.canonicalize().ok().and_then(|file| Some(file.parent()?.to_owned()));
            Err(NamespaceError::Gone { config: file.to_owned(), dir: dir.unwrap_or_default() })
        }
    }
}

/// Returns `config` with the addresses that the members report. Ignores errors, since the caller's next request will report them.
pub(super) fn with_current_addresses(config: &Group) -> Group {
    with_members(config).0
}

/// Like [`with_current_addresses`], but also returns the member list.
pub(super) fn with_members(config: &Group) -> (Group, Vec<Member>) {
    let members = Membership::connect(config).and_then(|mut group| group.list_within(DISCOVERY_TIMEOUT));
    let (mut config, members) = (config.clone(), members.unwrap_or_default());
    for (id, member) in members.iter().enumerate() {
        config.set_address(id, member.address);
    }
    (config, members)
}
