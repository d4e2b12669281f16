//! A member's evidence about the Tails with which the followers' programs answer its queries.

use super::{Fallback, Via};
use crate::abi::MEMBERS_MAX;
use crate::types::ReplicaId;

/// A request is lost after this time. The caller need not repeat it, if other members complete its quorum.
const TIMEOUT_NS: u64 = 250_000_000;

#[derive(Debug, Default)]
pub(in crate::endpoint) struct Tails([Member; MEMBERS_MAX]);

#[derive(Debug, Default)]
struct Member {
    fallback: Fallback,
    /// The number of the latest request, and who was to answer it.
    latest: Option<(u64, Via)>,
    sample: Option<Sample>,
}

#[derive(Debug)]
struct Sample {
    number: u64,
    via: Via,
    sent_at: u64,
}

impl Tails {
    /// Records a request. Returns whether to ask for a Tail from the member's socket.
    pub(crate) fn on_request(&mut self, to: ReplicaId, number: u64, now: u64) -> bool {
        let Member { fallback, latest, sample } = &mut self.0[to.index()];
        let lost = sample.take_if(|sample| sample.number == number || now >= sample.sent_at + TIMEOUT_NS);
        lost.iter().for_each(|lost| fallback.record(lost.via, false));
        let mut earlier = latest.iter().copied().chain(lost.map(|lost| (lost.number, lost.via)));
        // A retransmission tries the other sender. It is no sample, because its Tail could be a late one.
        let via = match earlier.find(|(earlier, _)| *earlier == number) {
            Some((_, Via::Program)) => Via::Socket,
            Some((_, Via::Socket)) => Via::Program,
            None => {
                sample.get_or_insert(Sample { number, via: fallback.via(), sent_at: now });
                fallback.via()
            }
        };
        *latest = Some((number, via));
        via == Via::Socket
    }

    pub(crate) fn on_tail(&mut self, from: ReplicaId, number: u64) {
        let Member { fallback, sample, .. } = &mut self.0[from.index()];
        if let Some(sample) = sample.take_if(|sample| sample.number == number) {
            fallback.record(sample.via, true);
        }
    }

    pub(crate) fn on_check(&mut self) {
        self.0.iter_mut().for_each(|member| member.fallback.on_check());
    }
}
