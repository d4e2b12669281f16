//! What the member says of itself: to whoever asks by a datagram, and to its own process.

use electrode::types::ReplicaId;

use super::inbox::Asked;
use super::{Driver, DriverError};
use crate::client::queue::lock;
use crate::core::stages::Stages;
use crate::machine::StateMachine;
use crate::node::process::{Node, NodeStatus};
use crate::node::vitals::Vitals;
use crate::wire::progress::{ProgressQuery, ProgressReport};

impl<M: StateMachine> Driver<M> {
    pub(super) fn answer_status(&mut self) -> Result<(), DriverError> {
        while let Some(Asked { by, nonce, bytes_max }) = self.inbox.asked.pop_front() {
            let bytes_max = bytes_max.min(self.replica.config().payload_bytes_max);
            let (mut report, removed) = (self.progress_report(nonce), self.replica.places().removed());
            if !removed.is_empty() {
                report += &format!(",\"removed\":{}", removed.mask());
            }
            if let Some(mut reply) = self.status()?.into_reply(nonce, bytes_max.saturating_sub(report.len()))
            {
                let closing_brace = reply.len() - 1;
                reply.splice(closing_brace..closing_brace, report.bytes());
                self.endpoint.send_message(by, &reply)?;
            }
        }
        Ok(())
    }

    /// What a leader adds to its status if the request asks for the progress of the voters. Otherwise empty.
    fn progress_report(&mut self, nonce: u64) -> String {
        if ProgressQuery::of(nonce).is_none() || !self.replica.is_leading() {
            return String::new();
        }
        self.count_acks();
        let acked =
            self.replica.electorate().voters().iter().map(|voter| (voter, self.replica.confirmed_op(voter)));
        ProgressReport::json_member(self.replica.log().last_op(), acked)
    }

    fn status(&self) -> Result<NodeStatus, DriverError> {
        let counted = Node::of(&self.endpoint)?;
        let node = Node {
            incarnation: self.incarnation,
            keys: self.reloader.key_ids(),
            leaving: *lock(&self.leaving),
            cut_off: self.replica.is_cut_off(),
            narrow: self.inbox.path_mtu.narrow().iter().collect(),
            reloads: self.reloader.status(self.endpoint.now_ns()),
            syscalls: counted.syscalls + self.offers,
            ..counted
        };
        Ok(NodeStatus { replica: self.replica.status(), node })
    }

    pub(super) fn answer_monitor(&mut self) -> Result<(), DriverError> {
        if self.monitor.is_wanted() {
            self.count_acks();
            let members = || (0..self.endpoint.members().len() as u8).map(ReplicaId);
            // Who has no vote and does not answer may be gone for good, and is no reason for an alarm.
            let counts = |member| self.replica.electorate().has(member) || !self.replica.is_silent(member);
            self.monitor.tell(Vitals {
                status: self.status()?,
                stages: Stages {
                    sent: self.timer.sent,
                    applied: self.timer.applied,
                    ..*self.replica.stages()
                },
                machine: self.replica.machine_load(),
                answers: *self.replica.answers(),
                lag_ops: members()
                    .map(|member| self.replica.lag_ops(member).filter(|_| counts(member)))
                    .collect(),
                silent: members().map(|member| self.replica.is_silent(member) && counts(member)).collect(),
            });
        }
        Ok(())
    }
}
