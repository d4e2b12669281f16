//! Collects the warnings about faults that drop packets silently.

use std::collections::VecDeque;

use crate::Endpoint;
use crate::diagnostics::{FaultWatch, silence_under_overload};
use crate::types::ReplicaSet;

const CHECK_INTERVAL_NS: u64 = 1_000_000_000;
/// Older warnings are dropped, in case the caller takes none.
const PENDING_MAX: usize = 64;
/// How the warnings refer to a peer, before its address. The caller's IDs differ from the positions.
pub(super) const PEER_NAME: &str = "the member";

#[derive(Default)]
pub(super) struct Warnings {
    pending: VecDeque<String>,
    pub faults: FaultWatch,
    silent: ReplicaSet,
    check_at: u64,
}

impl Warnings {
    pub(crate) fn push(&mut self, text: String) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(text);
    }

    pub(crate) fn pop(&mut self) -> Option<String> {
        self.pending.pop_front()
    }

    pub(crate) fn check(&mut self, endpoint: &Endpoint, silent: ReplicaSet, now: u64) {
        for peer in silent.difference(std::mem::replace(&mut self.silent, silent)).iter() {
            let peer = format!("{PEER_NAME} at {}", endpoint.members()[peer.index()]);
            self.push(silence_under_overload(endpoint, &peer).unwrap_or_else(|| {
                format!(
                    "{peer} does not respond, so it gets no further messages: check that it runs, that it \
                     lists this member and has not removed it, and both hosts' firewalls"
                )
            }));
        }
        if now < self.check_at {
            return;
        }
        self.check_at = now + CHECK_INTERVAL_NS;
        let reports = self.faults.poll(endpoint, |_| PEER_NAME.into());
        reports.into_iter().filter(|report| report.is_warning).for_each(|report| self.push(report.text));
    }
}
