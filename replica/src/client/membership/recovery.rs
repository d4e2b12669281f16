//! Disaster recovery: exchanges the messages of a [`Coordinator`] with the members.

use electrode::types::{ReplicaId, ReplicaSet};

use super::{Membership, POLL_INTERVAL, RESPONSE_TIMEOUT};
use crate::ambient;
use crate::client::session::random_id;
use crate::core::identity::{Coordinator, Recovery, RecoveryError};
use crate::wire::recovery::{Datagram, Proven, RecoveryRequest};

impl Membership {
    /// Resumes a `process` or `disk` group from its best log, after a majority has lost log entries or whole data directories.
    /// **Acknowledged writes that no running member holds are lost.** The members must be running. Returns `None`, and changes nothing,
    /// if a quorum of voters has intact logs with every op that is known to be committed.
    ///
    /// If `without_missing` is set, recovery proceeds without the members that do not respond, as long as a
    /// quorum of voters does. Those members are [fenced](Recovery::fenced). First check that they are really down.
    ///
    /// # Errors
    /// Nothing has changed, except after [`RecoveryError::TimedOut`] and [`RecoveryError::Io`]. The call can be repeated.
    #[doc(alias = "disaster recovery")]
    pub fn recover(&mut self, without_missing: bool) -> Result<Option<Recovery>, RecoveryError> {
        self.with_listen_addresses(|group| {
            let mut coordinator = group.collect_logs()?;
            let recovery = coordinator.plan(without_missing)?;
            if recovery.is_some() && !group.dry_run {
                group.resume_group(&mut coordinator)?;
            }
            Ok(recovery)
        })
    }

    /// Returns a coordinator that has the reports of all running members.
    pub(crate) fn collect_logs(&mut self) -> Result<Coordinator, RecoveryError> {
        let members = self.list()?;
        let mut coordinator = Coordinator::new(members.len(), random_id());
        let start = ambient::now();
        while !self.group.active().difference(coordinator.responders()).is_empty()
            && ambient::elapsed(start) < RESPONSE_TIMEOUT
        {
            self.exchange(&mut coordinator)?;
        }
        // `answers` is set if the member responded to the listing.
        let running = self
            .group
            .active()
            .iter()
            .filter(|id| members.get(id.index()).is_some_and(|member| member.answers));
        let outdated = running.collect::<ReplicaSet>().difference(coordinator.responders());
        if outdated.is_empty() { Ok(coordinator) } else { Err(RecoveryError::Outdated(outdated)) }
    }

    /// Carries out the coordinator's plan.
    pub(crate) fn resume_group(&self, coordinator: &mut Coordinator) -> Result<(), RecoveryError> {
        let start = ambient::now();
        while !coordinator.is_done() {
            if ambient::elapsed(start) >= self.timeout {
                return Err(RecoveryError::TimedOut);
            }
            self.exchange(coordinator)?;
        }
        Ok(())
    }

    /// Sends one request to each member and collects responses for one poll interval.
    fn exchange(&self, coordinator: &mut Coordinator) -> Result<(), RecoveryError> {
        let (mut packet, mut buffer) = (Vec::new(), [0; 2048]);
        let key = self.proof_key().map_err(|error| RecoveryError::NoKey(error.to_string()))?;
        for (member, address) in (0..).map(ReplicaId).zip(self.group.members()) {
            let request =
                RecoveryRequest::parse(&coordinator.request(member)).expect("the coordinator has encoded it");
            self.group.encode_payload(&request.proven_with(key.as_ref()).encode(), &mut packet);
            // Send to removed members too, because the chosen log may not contain their removal.
            self.socket.send_datagram(&packet, *address)?;
        }
        let end = ambient::now() + POLL_INTERVAL;
        while ambient::now() < end {
            let Some((length, _)) = self.socket.receive_from(&mut buffer, end)? else { continue };
            if let Ok((_, payload)) =
                electrode::internal::wire::parse(self.group.decrypt(&mut buffer[..length]))
            {
                coordinator.on_response(payload);
            }
        }
        Ok(())
    }
}
