//! Keeps a typed client from sending requests to the group of another application (M18).

use std::time::Instant;

use super::session::Group;
use super::status_report::StatusReport;
use crate::core::status::RoleName;
use crate::wire::message::Packet;

/// Asks the members for their status until a leader or follower has named its application.
#[derive(Debug)]
pub(crate) struct ApplicationCheck {
    expected: String,
    nonce: u64,
    /// When to repeat the requests, if any have been sent.
    pub ask_at: Option<Instant>,
}

impl ApplicationCheck {
    /// Returns `None` for an application without a name, which accepts any group.
    pub(crate) fn of(name: &str) -> Option<Self> {
        let expected = crate::machine_id::abbreviate(name)?;
        Some(Self { expected, nonce: super::session::random_id(), ask_at: None })
    }

    /// Returns the request that is due, for all members.
    pub(crate) fn request(&mut self, group: &Group, now: Instant) -> Option<Vec<u8>> {
        self.ask_at.is_none_or(|at| now >= at).then(|| {
            let mut datagram = Vec::new();
            group.encode_short_status_request(self.nonce, &mut datagram);
            self.ask_at = Some(now + group.retry());
            datagram
        })
    }

    /// Returns the verdict, if `packet` gives one. A member outside a view does not count, because it may be the odd one out.
    pub(crate) fn on_packet(&self, packet: &Packet<'_>) -> Option<Result<(), String>> {
        let Packet::StatusReply { nonce, json } = *packet else { return None };
        let report = StatusReport::parse(json).ok().filter(|_| nonce == self.nonce)?;
        matches!(report.status.replica.role, RoleName::Leader | RoleName::Follower).then(|| {
            report.application.filter(|name| *name != self.expected).map_or(Ok(()), |name| {
                Err(format!(
                    "the group runs the application {name:?}, not {:?}: check cluster.toml",
                    self.expected
                ))
            })
        })
    }
}
