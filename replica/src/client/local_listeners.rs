//! Finds the members that run on this host behind NAT. Without hairpin NAT, the host reaches them only at their listen addresses.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use super::session;
use super::socket::{Socket, SocketSet, open_socket};
use super::status_client::{RESPONSE_TIMEOUT, StatusClient};
use crate::config::Group;

/// The members whose listen address belongs to this host.
pub(crate) struct Candidates {
    members: Vec<usize>,
    /// The group, with those addresses.
    group: session::Group,
}

impl Candidates {
    pub(super) fn of(config: &Group) -> Option<Self> {
        Self::among(
            config,
            |ip| UdpSocket::bind((ip, 0)).is_ok(),
            |config| session::Group::with_key_of(config).ok(),
        )
    }

    pub(crate) fn among(
        config: &Group,
        is_local: impl Fn(IpAddr) -> bool,
        open: impl FnOnce(&Group) -> Option<session::Group>,
    ) -> Option<Self> {
        let (mut moved, mut members) = (config.clone(), Vec::new());
        for id in
            config.listen_addresses.keys().copied().filter(|id| usize::from(*id) < config.replicas.len())
        {
            if let Ok(address) = config.bind_address(id)
                && is_local(address.ip())
            {
                moved.set_address(id.into(), address);
                members.push(id.into());
            }
        }
        members.first()?;
        Some(Self { members, group: open(&moved)? })
    }

    /// Returns the candidates that respond at their address, because members on different hosts can have the same one.
    pub(crate) fn confirm(&self, socket: Arc<dyn Socket>) -> Vec<(usize, SocketAddr)> {
        let statuses = StatusClient::with_socket(socket, self.group.clone())
            .statuses(RESPONSE_TIMEOUT)
            .unwrap_or_default();
        let local = self.members.iter().filter(|id| statuses.get(**id).is_some_and(Option::is_some));
        local.map(|id| (*id, self.group.members()[*id])).collect()
    }
}

/// Replaces the addresses of the members that run on this host behind NAT with their listen addresses.
pub fn with_listen_addresses(mut config: Group) -> Group {
    if let Some(candidates) = Candidates::of(&config)
        && let Ok(socket) = open_socket(&candidates.group)
    {
        let local = candidates.confirm(Arc::new(SocketSet::new(socket)));
        local.into_iter().for_each(|(id, address)| config.set_address(id, address));
    }
    config
}
