//! Members to whom this host sends nothing: an output filter (nftables, a cgroup's program) or a route that ends here. Copies that a
//! program addresses would get past the filter, so these members get single ones, which the stack refuses.

use std::io;
use std::net::SocketAddr;

use super::Endpoint;
use crate::abi::MEMBERS_MAX;
use crate::rules::same_address;
use crate::types::{ReplicaId, ReplicaSet};

/// What the stack said of the last datagrams that went to a member alone.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    members: ReplicaSet,
    errors: [i32; MEMBERS_MAX],
    /// Members with a datagram of their own among what is queued.
    asked: ReplicaSet,
    /// The next broadcast goes to each member by itself, for what leaves as one meets no filter that names a member.
    is_due: bool,
}

impl Refusals {
    pub fn members(&self) -> ReplicaSet {
        self.members
    }

    /// Filters come and go without notice.
    pub fn ask_anew(&mut self) {
        self.is_due = true;
    }

    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    pub fn ask(&mut self, members: ReplicaSet) {
        self.asked = ReplicaSet::from_mask(self.asked.mask() | members.mask());
    }

    /// After a flush.
    pub fn settle(&mut self, members: &[SocketAddr], refused: &[(SocketAddr, i32)]) {
        let asked = std::mem::take(&mut self.asked);
        if refused.is_empty() && self.members.is_empty() {
            return;
        }
        self.members = self.members.difference(asked);
        for (id, home) in (0..).map(ReplicaId).zip(members).filter(|(id, _)| asked.contains(*id)) {
            if let Some((_, error)) = refused.iter().find(|(to, _)| same_address(*to, *home)) {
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
        let errors = &self.refusals.errors;
        self.refusals.members.iter().map(|id| (id, io::Error::from_raw_os_error(errors[id.index()])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_refused_until_something_leaves_for_it() {
        let homes: Vec<SocketAddr> = (1..=3).map(|n| ([10, 0, 0, n], 7100).into()).collect();
        let mut refusals = Refusals::default();
        let mut flush = |asked: &[u8], refused: &[usize]| {
            refusals.ask(asked.iter().copied().map(ReplicaId).collect());
            let refused: Vec<_> = refused.iter().map(|id| (homes[*id], libc::EPERM)).collect();
            refusals.settle(&homes, &refused);
            refusals.members().iter().map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(flush(&[1, 2], &[2]), [2]);
        assert_eq!(flush(&[1], &[]), [2], "nobody asked");
        assert_eq!(flush(&[1, 2], &[1]), [1]);
        assert_eq!(flush(&[1], &[]), [0_u8; 0]);
    }
}
