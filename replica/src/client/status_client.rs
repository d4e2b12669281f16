//! Collects the status of all members over the network.

use std::io;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use electrode::types::{ReplicaId, ReplicaSet};

use super::node_status::{AckStatus, GroupStatus, NodeStatus};
use super::status_report::{StatusReport, node_statuses};
use crate::ambient;
use crate::client::session::{Group, random_id};
use crate::client::socket::{Socket, SocketSet, open_socket};
use crate::util::lock;
use crate::wire::message::Packet;

pub use super::roles::{backup_donor, leader, voters};

/// How long each replica has to respond.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a reply with counters after one without.
const COUNTERS_TIMEOUT: Duration = Duration::from_millis(200);

/// Sends status requests, one round at a time.
#[derive(Debug)]
pub struct StatusClient {
    socket: Mutex<Arc<dyn Socket>>,
    /// By member, from the last round.
    last_reports: Mutex<Vec<Option<StatusReport>>>,
    pub(crate) group: Group,
}

impl StatusClient {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open(group: Group) -> io::Result<Self> {
        Ok(Self::over(open_socket(&group)?, group))
    }

    /// Uses a socket that nothing else reads during a round. If its send buffer fills up, the client opens further
    /// sockets on the same IP address.
    pub fn over(socket: UdpSocket, group: Group) -> Self {
        Self::with_socket(Arc::new(SocketSet::new(socket)), group)
    }

    pub(crate) fn with_socket(socket: Arc<dyn Socket>, group: Group) -> Self {
        Self { socket: Mutex::new(socket), last_reports: Mutex::default(), group }
    }

    /// Returns the status of each member, or `None` for one that does not respond within `timeout`.
    pub fn statuses(&self, timeout: Duration) -> io::Result<Vec<Option<NodeStatus>>> {
        Ok(node_statuses(&self.reports(timeout, random_id(), |_| false)?))
    }

    /// Returns how each member acknowledges, according to the last round. The entry is `None` for a member that
    /// did not respond or has durability `memory`.
    pub fn last_acks(&self) -> Vec<Option<AckStatus>> {
        self.view_last(StatusReport::ack_status)
    }

    /// Returns the most serious fault of each member's volume, according to the last round.
    pub fn last_volume_faults(&self) -> Vec<Option<String>> {
        self.view_last(|report| report.volume.clone())
    }

    /// Returns what each member has said about the group in the last round.
    pub fn last_group_statuses(&self) -> Vec<GroupStatus> {
        self.view_last(|report| report.group.clone())
    }

    fn view_last<T: Default>(&self, view: impl Fn(&StatusReport) -> T) -> Vec<T> {
        lock(&self.last_reports).iter().map(|report| report.as_ref().map(&view).unwrap_or_default()).collect()
    }

    /// Like [`Self::statuses`], but takes the caller's nonce and returns the whole reports.
    /// Once `sufficient` returns true for the statuses so far, the remaining members get only a short grace period.
    pub(crate) fn reports(
        &self,
        timeout: Duration,
        nonce: u64,
        sufficient: impl Fn(&[Option<NodeStatus>]) -> bool,
    ) -> io::Result<Vec<Option<StatusReport>>> {
        let members = self.group.members().to_vec();
        // The nonce identifies the round and the member, because NAT can rewrite source addresses.
        let base = nonce & !0xff;
        let mut found: Vec<Option<StatusReport>> = vec![None; members.len()];
        let (socket, mut packet, mut buffer) = (lock(&self.socket), Vec::new(), [0; 2048]);
        let deadline = ambient::now() + timeout;
        let (mut send_at, mut attempts) = (ambient::now(), 0);
        // Requests alternate between full size and the minimum MTU. A reply is no longer than its request, so
        // a short one may omit the counters. Wait briefly for a full-size reply.
        let counters_deadline = send_at + COUNTERS_TIMEOUT;
        loop {
            let now = ambient::now();
            // `is_short` means that the counters did not fit even in a full-size reply.
            let is_complete = |StatusReport { status, .. }: &StatusReport| {
                status.node.has_counters() || status.node.is_short || now >= counters_deadline
            };
            let is_missing = |index: &usize| {
                found.get(*index).is_some_and(|report| !report.as_ref().is_some_and(is_complete))
            };
            let missing: Vec<_> =
                self.group.active().iter().map(ReplicaId::index).filter(is_missing).collect();
            if now >= deadline
                || missing.is_empty()
                || now >= counters_deadline && sufficient(&node_statuses(&found))
            {
                break;
            }
            if now >= send_at {
                // Members can share a listen address. The one that is there serves only the first requests of a burst.
                let (early, late) = missing.split_at(attempts % missing.len());
                for &index in late.iter().chain(early) {
                    let nonce = base | index as u64;
                    if attempts % 2 == 0 {
                        self.group.encode_status_request(nonce, &mut packet);
                    } else {
                        self.group.encode_short_status_request(nonce, &mut packet);
                    }
                    socket.send_datagram(&packet, members[index])?;
                }
                (send_at, attempts) = (now + RETRY_INTERVAL, attempts + 1);
            }
            let Some((length, _)) = socket.receive_from(&mut buffer, send_at.min(deadline))? else {
                continue;
            };
            if let Some(Packet::StatusReply { nonce, json }) =
                self.group.parse(self.group.decrypt(&mut buffer[..length]))
                && nonce & !0xff == base
                && let Some(slot) = found.get_mut((nonce & 0xff) as usize)
            {
                let report = StatusReport::parse(json).map_err(|error| {
                    io::Error::new(io::ErrorKind::InvalidData, format!("status reply: {error}"))
                })?;
                let status = &report.status;
                // Another member may have moved to that address.
                let is_expected = u64::from(status.replica.id.0) == nonce & 0xff;
                if is_expected && (slot.is_none() || status.node.has_counters() || status.node.is_short) {
                    if report.removed != 0 {
                        self.group.mark_removed(ReplicaSet::from_mask(report.removed));
                    }
                    *slot = Some(report);
                }
            }
        }
        lock(&self.last_reports).clone_from(&found);
        Ok(found)
    }
}
