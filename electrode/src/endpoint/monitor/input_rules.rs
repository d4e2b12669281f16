//! Subjects the members' packets to the host's input rules, which run after the kernel programs (F15).
//!
//! A datagram on the socket shows that the rules admit its sender. If a member has sent none for a while, the programs
//! pass its packets to the stack. The first one that arrives ends this diversion, so a member that is not blocked
//! loses nothing, and needs to send nothing for it.

use std::time::Duration;

use super::{CHECK_INTERVAL_NS, Endpoint};
use crate::abi::MEMBERS_MAX;
use crate::types::{ReplicaId, ReplicaSet};

#[derive(Debug, Default)]
pub(super) struct InputRules {
    silence_max: Option<Duration>,
    /// For each member, the monitor's checks since its last datagram on the socket. Counting checks leaves out the time
    /// for which this process was paused.
    silent_checks: [u32; MEMBERS_MAX],
    diverted: ReplicaSet,
}

impl Endpoint {
    /// Makes an input rule of the host's firewall that blocks a member take effect within `delay`, rounded up to half a second.
    ///
    /// The kernel programs run before those rules, so by default they keep handling that member's Prepares and acks.
    /// After this call, they do so only while the member's datagrams also reach the socket. If a member sends no
    /// application messages, one of its packets takes the slow path in each `delay`. The endpoint must keep polling.
    #[doc(alias = "firewall")]
    pub fn enforce_input_rules(&mut self, delay: Duration) {
        self.monitor.input_rules.silence_max = Some(delay);
    }

    /// Records that an authentic datagram from the address of `member` has passed the stack.
    pub(in crate::endpoint) fn on_passed_input_rules(&mut self, member: ReplicaId) {
        let InputRules { silent_checks, diverted, .. } = &mut self.monitor.input_rules;
        silent_checks[member.index()] = 0;
        if diverted.contains(member) {
            *diverted = diverted.without(member);
            self.publish_incarnation(member);
        }
    }

    /// Diverts the silent members. It does so at every check, because a new expected incarnation ends a diversion.
    pub(super) fn divert_silent_members(&mut self) {
        let InputRules { silence_max, silent_checks, diverted } = &mut self.monitor.input_rules;
        let Some(silence_max) = *silence_max else { return };
        for member in self.config.peers().iter() {
            let checks = &mut silent_checks[member.index()];
            *checks = checks.saturating_add(1);
            if Duration::from_nanos(CHECK_INTERVAL_NS) * *checks >= silence_max {
                *diverted = diverted.with(member);
                self.fast_path.divert(member);
            }
        }
    }
}
