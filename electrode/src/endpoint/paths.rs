//! What travels to the members in one piece. It changes while the endpoint is open: an interface gets another MTU, a route another
//! way, a router reports that less fits.

use super::Endpoint;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::PathMtu;
use crate::types::ReplicaSet;

/// The ways to the members.
#[derive(Default)]
pub(super) struct Paths {
    /// Nobody asks in a simulation.
    mtu: Option<PathMtu>,
    payload_bytes: usize,
    /// Members to which no more than this gets, as the caller found out.
    narrow: (ReplicaSet, usize),
}

impl Paths {
    pub(super) fn open(config: &EndpointConfig) -> Result<Self> {
        let mtu =
            PathMtu::from(config.addr().ip()).map_err(Error::io("opening a socket to query the path MTU"))?;
        let mut paths =
            Self { mtu: Some(mtu), payload_bytes: config.payload_room(1500), narrow: (ReplicaSet::EMPTY, 0) };
        paths.look(config);
        Ok(paths)
    }

    /// For ways that hold everything.
    pub(super) fn wide(config: &EndpointConfig) -> Self {
        Self { payload_bytes: config.jumbo_room(usize::MAX), ..Self::default() }
    }

    pub(super) fn look(&mut self, config: &EndpointConfig) {
        let Some(mtu) = &self.mtu else { return };
        // A member without a way gets nothing, so nothing is too long for it.
        let known = config.peers().iter().filter_map(|peer| mtu.to(config.members[peer.index()]).ok()).min();
        self.payload_bytes = config.jumbo_room(known.unwrap_or(1500));
    }

    /// Those of some members whom a payload does not reach in one piece, and how long one may be that does.
    pub(super) fn too_long_for(&self, payload: &[u8], targets: ReplicaSet) -> (ReplicaSet, usize) {
        let (narrow, bytes) = self.narrow;
        let narrow = if payload.len() > bytes { narrow.intersection(targets) } else { ReplicaSet::EMPTY };
        (narrow, bytes)
    }
}

impl Endpoint {
    /// Returns the largest payload that fits the known path MTU to every member. Polling keeps it up to date.
    ///
    /// The kernel fragments larger payloads, up to [`Endpoint::payload_bytes_max`], and fragments bypass the
    /// fast path.
    #[doc(alias = "path_mtu")]
    pub fn payload_bytes_whole(&self) -> usize {
        let known = self.paths.payload_bytes.min(self.payload_bytes_max);
        let (narrow, bytes) = self.paths.narrow;
        if narrow.is_empty() { known } else { known.min(bytes) }
    }

    /// Sets the members behind a path MTU black hole, replacing the previous set.
    ///
    /// Such a path silently drops payloads longer than `payload_bytes`, so the caller must find it by
    /// probing. The endpoint splits longer payloads for these members into fragments, which version 0.1.0
    /// does not understand.
    #[doc(alias = "set_path_mtu")]
    pub fn set_narrow(&mut self, members: ReplicaSet, payload_bytes: usize) {
        self.paths.narrow = (members, payload_bytes.max(1));
    }
}
