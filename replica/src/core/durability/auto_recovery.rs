//! With `auto_recover`, a member runs the operator's recovery (D13) after a power cut that may have taken
//! acknowledged writes, once all voters are back with their own disks (D20).

use std::time::UNIX_EPOCH;

use electrode::types::ReplicaId;

use crate::core::identity::Coordinator;
use crate::core::{Replica, ReplicaEvent};
use crate::digest::HashChain;
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;
use crate::wire::recovery::{Datagram, RecoveryRequest};

/// How long the coordinator repeats its requests, in leader timeouts.
const TIMEOUTS: u64 = 10;

#[derive(Debug)]
pub(crate) struct AutoRecovery {
    coordinator: Coordinator,
    started_at: u64,
    is_planned: bool,
    pub send_at: u64,
}

impl<M: StateMachine> Replica<M> {
    pub(in crate::core) fn auto_recovers(&self) -> bool {
        self.syncs.auto_recovers
    }

    pub(in crate::core) fn start_auto_recovery(&mut self) {
        let (now, members) = (self.ctx.now, self.ctx.config.member_count());
        let nonce = HashChain::seeded(self.ctx.start_id).word(now).value();
        self.syncs.recovery.get_or_insert_with(|| AutoRecovery {
            coordinator: Coordinator::new(members, nonce),
            started_at: now,
            is_planned: false,
            send_at: now,
        });
    }

    pub(super) fn auto_recovery_tick(&mut self) {
        let (now, timeout) = (self.ctx.now, self.ctx.config.leader_timeout_ns);
        let Some(mut recovery) = self.syncs.recovery.take_if(|recovery| now >= recovery.send_at) else {
            return;
        };
        let AutoRecovery { coordinator, started_at, is_planned, send_at } = &mut recovery;
        if *is_planned && coordinator.is_done() || now >= *started_at + TIMEOUTS * timeout {
            return;
        }
        if let Some(own) = self.answer_coordinator(&coordinator.request(self.ctx.config.me)) {
            coordinator.on_response(&own);
        }
        let have_all_responded = self.peers.others().difference(coordinator.responders()).is_empty();
        if !*is_planned && (have_all_responded || now >= *started_at + timeout) {
            let Some(plan) = coordinator.plan_unattended() else { return };
            let time = plan.last_op_time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let unix_ms = time.unwrap_or_default().as_millis() as u64;
            self.ctx.report(ReplicaEvent::RecoversGroup { last_op: plan.last_op, unix_ms });
            *is_planned = true;
        }
        for to in self.peers.others().iter() {
            self.ctx.send(to, PeerMessage::AutoRecovery(coordinator.request(to).into()));
        }
        *send_at = now + self.ctx.config.resend_ns;
        self.syncs.recovery = Some(recovery);
    }

    pub(in crate::core) fn on_auto_recovery_message(&mut self, from: ReplicaId, datagram: &[u8]) {
        if let Some(status) = self.answer_coordinator(datagram) {
            self.ctx.send(from, PeerMessage::AutoRecovery(status.into()));
        } else if let Some(recovery) = &mut self.syncs.recovery {
            recovery.coordinator.on_response(datagram);
        }
    }

    /// Handles a request of the coordinator. A member that does not qualify stays silent, and so counts as missing.
    fn answer_coordinator(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        let request = RecoveryRequest::parse(datagram).filter(|_| self.auto_recovers())?;
        let planned = request.resume.map(|(_, timeline)| timeline.id);
        if planned.is_none() && !self.has_synced_log() {
            return None;
        }
        let status = self.on_recovery_request(request, true);
        if planned == Some(status.identity.timeline.id) && self.auto_recovered_ns_ago().is_none() {
            self.syncs.auto_recovered = Some((status.identity.timeline.id, self.ctx.now));
        }
        Some(status.encode())
    }

    /// Returns the time since the group's latest recovery, if that was automatic and this process took part.
    pub(crate) fn auto_recovered_ns_ago(&self) -> Option<u64> {
        let (timeline, at) = self.syncs.auto_recovered?;
        (timeline == self.state.meta().timeline.id).then_some(self.ctx.now - at)
    }
}
