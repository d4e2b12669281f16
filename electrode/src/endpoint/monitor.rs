//! The path monitor: tracks which peers are in use, their path MTU, whether packets bypass the kernel programs,
//! whether the programs' packets arrive, whether the host's input rules admit each member, and whether the receive
//! queues overflow.

mod bypass;
mod cause;
mod drops;
mod fallback;
mod input_rules;
mod misses;
mod overload;

use self::bypass::Bypass;
#[cfg(ebpf)]
pub(crate) use self::cause::Cause;
pub(super) use self::fallback::CachedReplies;
use self::fallback::{Prepares, Tails};
use self::input_rules::InputRules;
use self::overload::Overload;
use super::Endpoint;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::PathMtu;
use crate::types::ReplicaSet;

/// A busy endpoint reads the clock only once in this many polls. An idle one reads it when it wakes.
const CHECK_POLLS: u32 = 64;
const CHECK_INTERVAL_NS: u64 = 500_000_000;

#[derive(Default)]
pub(super) struct PathMonitor {
    /// `None` in a simulation.
    mtu: Option<PathMtu>,
    payload_bytes: usize,
    /// The members behind a path MTU black hole, and the largest payload that reaches them.
    black_holes: (ReplicaSet, usize),
    removed: ReplicaSet,
    bypass: Bypass,
    input_rules: InputRules,
    overload: Overload,
    pub(super) prepares: Prepares,
    pub(super) tails: Tails,
    check_at_ns: u64,
    polls: u32,
}

impl PathMonitor {
    pub(super) fn open(config: &EndpointConfig) -> Result<Self> {
        let mtu =
            PathMtu::from(config.addr().ip()).map_err(Error::io("opening a socket to query the path MTU"))?;
        let mut monitor =
            Self { mtu: Some(mtu), payload_bytes: config.payload_room(1500), ..Self::default() };
        monitor.refresh_mtu(config);
        Ok(monitor)
    }

    /// Creates a monitor for a simulated network, which has no MTU.
    pub(super) fn unlimited(config: &EndpointConfig) -> Self {
        Self { payload_bytes: config.jumbo_room(usize::MAX), ..Self::default() }
    }

    /// Returns the peers that have not been removed.
    pub(super) fn peers(&self, config: &EndpointConfig) -> ReplicaSet {
        config.peers().difference(self.removed)
    }

    pub(super) fn refresh_mtu(&mut self, config: &EndpointConfig) {
        let Some(mtu) = &self.mtu else { return };
        // A member without a route receives nothing, so it sets no limit.
        let min_mtu =
            self.peers(config).iter().filter_map(|peer| mtu.to(config.members[peer.index()]).ok()).min();
        self.payload_bytes = config.jumbo_room(min_mtu.unwrap_or(1500));
    }

    /// Returns the targets that need `payload` in fragments, and the size of a fragment.
    pub(super) fn too_long_for(&self, payload: &[u8], targets: ReplicaSet) -> (ReplicaSet, usize) {
        let (black_holes, bytes) = self.black_holes;
        let black_holes =
            if payload.len() > bytes { black_holes.intersection(targets) } else { ReplicaSet::EMPTY };
        (black_holes, bytes)
    }
}

impl Endpoint {
    /// Sets the members that have left the group, replacing the previous set.
    ///
    /// Broadcasts, retransmissions and quorum reads skip removed members, so they cause no neighbour
    /// resolution, and their path MTU is ignored. [`Endpoint::send_message`] and [`Endpoint::send_to_member`]
    /// still reach them. To stop responding to their requests as well, call [`Endpoint::expect_incarnation`]
    /// with incarnation 0.
    pub fn set_removed(&mut self, removed: ReplicaSet) {
        if self.monitor.removed != removed {
            self.queue_gso_batch();
            self.monitor.removed = removed;
            self.monitor.refresh_mtu(&self.config);
        }
    }

    /// Returns the largest payload that fits the known path MTU to every member. Polling keeps it up to date.
    ///
    /// The kernel fragments larger payloads, up to [`Endpoint::payload_bytes_max`], and fragments bypass the
    /// fast path.
    #[doc(alias = "path_mtu")]
    pub fn path_payload_bytes(&self) -> usize {
        let path_limit = self.monitor.payload_bytes.min(self.payload_bytes_max);
        let (black_holes, bytes) = self.monitor.black_holes;
        if black_holes.difference(self.monitor.removed).is_empty() {
            path_limit
        } else {
            path_limit.min(bytes)
        }
    }

    /// Sets the members behind a path MTU black hole, replacing the previous set.
    ///
    /// Such a path silently drops payloads longer than `payload_bytes`, so the caller must find it by
    /// probing. The endpoint splits longer payloads for these members into fragments.
    #[doc(alias = "set_path_mtu")]
    pub fn set_mtu_black_holes(&mut self, members: ReplicaSet, payload_bytes: usize) {
        self.monitor.black_holes = (members, payload_bytes.max(1));
    }

    /// Periodically checks for network changes that the kernel does not announce.
    pub(super) fn check_network(&mut self) {
        let now = self.now_ns();
        if now >= self.monitor.check_at_ns {
            self.monitor.check_at_ns = now + CHECK_INTERVAL_NS;
            self.monitor.refresh_mtu(&self.config);
            self.observe_acks();
            let peers = self.monitor.peers(&self.config);
            self.monitor.prepares.on_check(peers);
            self.monitor.tails.on_check();
            self.check_cached_replies();
            self.check_bypass();
            self.divert_silent_members();
            self.monitor.overload.sample(now, self.queue_drops());
            // Skip this in a simulation, which has no firewall rules.
            if self.poller.is_some() {
                self.sender.probe_filters();
            }
        }
    }

    /// Passes the match indexes to the monitor of copies and acks.
    pub(super) fn observe_acks(&mut self) {
        self.monitor.prepares.update(self.gate.epoch(), |peer| self.leader.acked(&*self.fast_path, peer));
    }

    pub(super) fn monitor_if_due(&mut self) {
        self.monitor.polls = self.monitor.polls.wrapping_add(1);
        if self.monitor.polls.is_multiple_of(CHECK_POLLS) {
            self.check_network();
        }
    }
}
