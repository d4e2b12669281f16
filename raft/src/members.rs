//! Maps Raft IDs to positions in the member list, which the transport uses as replica IDs.

use std::net::SocketAddr;

use electrode::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

use crate::{Error, Result};

pub(crate) struct Members {
    list: Vec<(u64, SocketAddr)>,
    me: ReplicaId,
}

impl Members {
    pub(crate) fn new(list: Vec<(u64, SocketAddr)>, my_id: u64) -> Result<Self> {
        if list.len() > MEMBERS_MAX {
            return Err(Error::Members(format!("{} exceed the limit of {MEMBERS_MAX}", list.len())));
        }
        let mut members = Self { list, me: ReplicaId(0) };
        for (position, id) in members.iter() {
            if id == raft::INVALID_ID {
                return Err(Error::Members("raft-rs reserves ID 0".into()));
            } else if members.position(id) != Some(position) {
                return Err(Error::Members(format!("ID {id} is listed twice")));
            }
            electrode::config::reachable(&members.list[position.index()].1)
                .map_err(|reason| Error::Members(format!("ID {id}: {reason}")))?;
        }
        let missing = || Error::Members(format!("this node's ID {my_id} is not listed"));
        members.me = members.position(my_id).ok_or_else(missing)?;
        Ok(members)
    }

    pub(crate) fn me(&self) -> ReplicaId {
        self.me
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        (0..).map(ReplicaId).zip(self.list.iter().map(|(id, _)| *id))
    }

    pub(crate) fn position(&self, id: u64) -> Option<ReplicaId> {
        self.iter().find_map(|(position, other)| (other == id).then_some(position))
    }

    /// Returns the positions of those `ids` that are listed.
    pub(crate) fn positions<'a>(&self, ids: impl IntoIterator<Item = &'a u64>) -> ReplicaSet {
        ids.into_iter().filter_map(|id| self.position(*id)).collect()
    }

    pub(crate) fn id(&self, position: ReplicaId) -> u64 {
        self.list[position.index()].0
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.list.iter().map(|(_, address)| *address).collect()
    }
}
