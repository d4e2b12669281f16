//! Drives the upload of a large command and the download of a large result.

use std::time::Instant;

use super::timer::{ROUND_TRIPS_MAX, bounded};
use super::upload::Progress;
use super::{Group, Session, Step};
use crate::wire::message::{Fragment, Sack};

impl<C> Session<C> {
    /// Handles an ack for the command. Only a selective one names its `sender`.
    pub(super) fn on_ack(&mut self, group: &Group, sender: Option<usize>, sack: &Sack, now: Instant) -> Step {
        let member = sender.unwrap_or(self.target);
        let upload = self.upload.as_mut().filter(|upload| upload.expects(member, self.target));
        let (Some(upload), None, None) = (upload, &self.download, &self.cancelling) else {
            return Step::Wait(self.resend_at());
        };
        (self.heard, self.target) = (true, member);
        // Without selective acks, only a retry repairs a lost window, so its interval follows each round trip.
        let sent_at = upload.active_at().filter(|_| sender.is_none() && self.tries == 1);
        match upload.on_ack(group, member, sack, sender.is_some(), now) {
            Progress::Cumulative => {
                if let Some(at) = sent_at {
                    self.retry = bounded(group, (now - at) * ROUND_TRIPS_MAX);
                }
                self.progress(group, now);
            }
            // The retries still count, because a path MTU black hole lets the short last fragment through.
            Progress::Selective => self.postpone_retry(group, now),
            Progress::None if upload.has_output() => self.postpone_retry(group, now),
            Progress::None => {}
        }
        self.flush(group, now)
    }

    /// Handles a fragment of the result.
    pub(super) fn on_fragment(&mut self, group: &Group, fragment: &Fragment<'_>, now: Instant) -> Step {
        if self.download.as_mut().is_some_and(|download| download.add(group, fragment, now)) {
            self.progress(group, now);
        }
        // After a checksum mismatch, the next retry reads again.
        if let Some(download) = self.download.take_if(|download| download.is_complete())
            && let Some(result) = download.into_result()
        {
            self.pulled = result;
            self.end();
            return Step::Done;
        }
        self.flush(group, now)
    }

    /// When to call [`Self::retransmit`].
    pub(super) fn retransmit_at(&self) -> Option<Instant> {
        match &self.download {
            Some(download) => download.deadline(),
            None => self.upload.as_ref()?.deadline(),
        }
    }

    pub(super) fn retransmit(&mut self, group: &Group, now: Instant) -> Step {
        if let Some(download) = &mut self.download {
            download.poll(group, now);
        } else if let Some(upload) = &mut self.upload {
            upload.on_deadline(group, now);
        }
        self.flush(group, now)
    }

    /// Sends what the transfer has queued.
    pub(super) fn flush(&mut self, group: &Group, now: Instant) -> Step {
        if let Some(download) = self.download.as_mut().filter(|download| download.has_output()) {
            download.write(group, (self.id, self.request), now, &mut self.burst);
        } else if self.upload.as_ref().is_some_and(|upload| upload.has_output()) {
            self.write_packets(group, now);
        } else {
            return Step::Wait(self.resend_at());
        }
        Step::Send
    }

    /// The transfer has advanced, so the retries start afresh.
    pub(super) fn progress(&mut self, group: &Group, now: Instant) {
        // The retry must not preempt the flow's own recovery, even if a queue builds up during the transfer.
        let first_response = self.measure(self.target, now).map(|since| now - since);
        if let Some(round_trip) = first_response.max(self.retransmit_at().map(|at| at - now)) {
            self.retry = self.retry.max(bounded(group, round_trip * ROUND_TRIPS_MAX));
        }
        (self.tries, self.redirects, self.probe_at, self.pause) = (1, 0, None, self.retry);
        self.restart_discovery(group, now);
        self.postpone_retry(group, now);
    }

    pub(super) fn postpone_retry(&mut self, group: &Group, now: Instant) {
        self.resend_at = (now + self.pause).min(self.deadline(group)).max(now);
    }
}
