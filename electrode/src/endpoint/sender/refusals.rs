//! Tracks the members to which this host refuses to send, because of an output filter or a reject route.
//!
//! The egress program's copies would bypass such a filter, so these members get unicasts, which the stack rejects.

use std::io;
use std::net::SocketAddr;

use super::Endpoint;
use crate::abi::MEMBERS_MAX;
use crate::rules::same_address;
use crate::types::{ReplicaId, ReplicaSet};

/// The result of the latest unicast to each member.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    members: ReplicaSet,
    errors: [i32; MEMBERS_MAX],
    /// The members with a queued unicast.
    probed: ReplicaSet,
    /// Whether the next broadcast must use unicast, to probe the firewall. An offloaded broadcast has a
    /// multicast address, so it never matches a rule for a member's address.
    is_probe_due: bool,
}

impl Refusals {
    pub(crate) fn members(&self) -> ReplicaSet {
        self.members
    }

    /// Schedules a probe, because the kernel does not announce filter changes.
    pub(crate) fn schedule_probe(&mut self) {
        self.is_probe_due = true;
    }

    pub(crate) fn take_probe(&mut self) -> bool {
        std::mem::take(&mut self.is_probe_due)
    }

    pub(crate) fn on_unicast(&mut self, members: ReplicaSet) {
        self.probed = ReplicaSet::from_mask(self.probed.mask() | members.mask());
    }

    pub(crate) fn on_flush(&mut self, members: &[SocketAddr], refused: &[(SocketAddr, i32)]) {
        let probed = std::mem::take(&mut self.probed);
        if refused.is_empty() && self.members.is_empty() {
            return;
        }
        self.members = self.members.difference(probed);
        for (id, addr) in (0..).map(ReplicaId).zip(members).filter(|(id, _)| probed.contains(*id)) {
            if let Some((_, error)) = refused.iter().find(|(to, _)| same_address(*to, *addr)) {
                self.members = self.members.with(id);
                self.errors[id.index()] = *error;
            }
        }
    }
}

impl Endpoint {
    /// Returns the members that this host refuses to send to, each with its error: `PermissionDenied` means a
    /// firewall rule. Detection takes about half a second.
    pub fn refused(&self) -> impl Iterator<Item = (ReplicaId, io::Error)> + '_ {
        let errors = &self.sender.refusals.errors;
        self.sender.refusals.members.iter().map(|id| (id, io::Error::from_raw_os_error(errors[id.index()])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_refused_until_a_unicast_succeeds() {
        let addrs: Vec<SocketAddr> = (1..=3).map(|n| ([10, 0, 0, n], 7100).into()).collect();
        let mut refusals = Refusals::default();
        let mut flush = |probed: &[u8], refused: &[usize]| {
            refusals.on_unicast(probed.iter().copied().map(ReplicaId).collect());
            let refused: Vec<_> = refused.iter().map(|id| (addrs[*id], libc::EPERM)).collect();
            refusals.on_flush(&addrs, &refused);
            refusals.members().iter().map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(flush(&[1, 2], &[2]), [2]);
        assert_eq!(flush(&[1], &[]), [2], "member 2 was not probed");
        assert_eq!(flush(&[1, 2], &[1]), [1]);
        assert_eq!(flush(&[1], &[]), [0_u8; 0]);
    }
}
