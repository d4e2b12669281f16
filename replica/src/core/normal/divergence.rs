//! The divergence check finds the first op after which a follower's state differs from its leader's.
//!
//! The leader periodically broadcasts a [fingerprint](Service::fingerprint). A follower with a different
//! fingerprint bisects the ops since the two last agreed. That alone is only an alarm, because
//! responses can differ for harmless reasons. The [state check](super::state_check) decides whether the states differ.

use electrode::types::{OpNumber, ReplicaId};

use crate::core::service::Service;
use crate::core::{Context, ReplicaEvent, Warning};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// The interval between fingerprint broadcasts, in heartbeats.
const BROADCAST_INTERVAL_HEARTBEATS: u64 = 4;

/// The minimum interval between warnings about differing responses, which can recur often during a rolling upgrade.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// Whether this replica differs from its leader.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    /// The ops at which the response fingerprints and the state digests, respectively, were found to differ.
    responses_differ_at: Option<OpNumber>,
    state_differs_at: Option<OpNumber>,
    pending_warning: Option<Warning>,
    warn_at: u64,
    has_warned: bool,
}

impl Divergence {
    pub(crate) fn since(&self) -> Option<OpNumber> {
        self.responses_differ_at.into_iter().chain(self.state_differs_at).min()
    }

    pub(crate) fn on_responses_differ(
        &mut self,
        ctx: &mut Context,
        leader: ReplicaId,
        last_matching: OpNumber,
        first_differing: OpNumber,
    ) {
        (self.responses_differ_at, self.pending_warning) = (
            Some(first_differing),
            Some(Warning::Diverged {
                me: ctx.config.me,
                leader,
                agreed: last_matching,
                differ: first_differing,
            }),
        );
        self.poll_responses(ctx);
    }

    /// Emits a warning that is due. Returns whether the responses are known to differ.
    pub(crate) fn poll_responses(&mut self, ctx: &mut Context) -> bool {
        if let Some(warning) = self.pending_warning.take_if(|_| ctx.now >= self.warn_at) {
            (self.warn_at, self.has_warned) = (ctx.now + WARNING_INTERVAL_NS, true);
            ctx.warn(warning);
        }
        self.responses_differ_at.is_some()
    }

    pub(crate) fn on_responses_agree(&mut self, ctx: &mut Context, op: OpNumber) {
        if self.responses_differ_at.take_if(|since| op >= *since).is_some() {
            self.pending_warning = None;
            self.report_if_clear(ctx);
        }
    }

    pub(crate) fn on_states_differ(&mut self, ctx: &mut Context, leader: ReplicaId, op: OpNumber) {
        if self.state_differs_at.is_none() {
            (self.state_differs_at, self.has_warned) = (Some(op), true);
            ctx.report(ReplicaEvent::StateDiffers { leader, op });
        }
    }

    /// Makes the next agreement an event.
    pub(crate) fn await_agreement(&mut self) {
        self.has_warned = true;
    }

    /// Ends all alarms, because the state is now another member's.
    pub(crate) fn on_state_replaced(&mut self, ctx: &mut Context) {
        if std::mem::take(self).has_warned {
            ctx.report(ReplicaEvent::Converged);
        }
    }

    pub(crate) fn on_states_agree(&mut self, ctx: &mut Context) {
        self.state_differs_at = None;
        self.report_if_clear(ctx);
    }

    fn report_if_clear(&mut self, ctx: &mut Context) {
        if self.since().is_none() && std::mem::take(&mut self.has_warned) {
            ctx.report(ReplicaEvent::Converged);
        }
    }
}

/// Returns a message with the fingerprint after `op`, or with the oldest retained fingerprint if that of `op` was discarded.
pub(crate) fn fingerprint(service: &Service<impl StateMachine>, op: OpNumber) -> Option<PeerMessage> {
    let oldest = service.oldest_fingerprint();
    Some(PeerMessage::Fingerprint {
        op: op.max(oldest),
        fingerprint: service.fingerprint(op.max(oldest))?,
        oldest,
    })
}

#[derive(Debug, Default)]
pub(crate) struct FingerprintBroadcaster {
    sent: OpNumber,
    /// The op whose fingerprint is broadcast next. The leader applied it one interval ago, so the followers
    /// should have applied it too.
    next: OpNumber,
    due_at: u64,
}

impl FingerprintBroadcaster {
    pub(crate) fn tick(
        &mut self,
        ctx: &mut Context,
        service: &Service<impl StateMachine>,
        applied: OpNumber,
    ) {
        if ctx.now >= self.due_at {
            if self.next > self.sent
                && let Some(message) = fingerprint(service, self.next)
            {
                ctx.broadcast(&message);
            }
            *self = Self {
                sent: self.next,
                next: applied,
                due_at: ctx.now + BROADCAST_INTERVAL_HEARTBEATS * ctx.config.heartbeat_ns,
            };
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Bisection {
    last_matching: OpNumber,
    first_differing: Option<OpNumber>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Nothing,
    Query(OpNumber),
    Found { last_matching: OpNumber, first_differing: OpNumber },
}

impl Bisection {
    /// Starts a bisection that ignores the ops up to `last_matching`.
    pub(crate) fn after(last_matching: OpNumber) -> Self {
        Self { last_matching, first_differing: None }
    }

    /// Whether no fingerprint has been compared yet.
    pub(crate) fn is_new(&self) -> bool {
        self.last_matching == OpNumber(0) && self.first_differing.is_none()
    }

    /// Records the comparison of the fingerprints after `op`, and returns the next step. `equal` is `None` if
    /// this replica has no fingerprint for `op`. `oldest` is the first op for which both replicas retain one.
    pub(crate) fn record(&mut self, op: OpNumber, equal: Option<bool>, oldest: OpNumber) -> Step {
        let is_in_range = op > self.last_matching
            && self.first_differing.is_none_or(|first_differing| op < first_differing);
        match equal {
            Some(true) if is_in_range => self.last_matching = op,
            Some(false) if is_in_range => self.first_differing = Some(op),
            _ => {}
        }
        // A fingerprint beyond the search range is the leader's next broadcast. Repeat the query then, in
        // case its response was lost.
        let Some(first_differing) = self
            .first_differing
            .filter(|first_differing| is_in_range && equal.is_some() || op > *first_differing)
        else {
            return Step::Nothing;
        };
        let first = self.last_matching.next().max(oldest);
        if first < first_differing {
            Step::Query(OpNumber(first.0.midpoint(first_differing.0)))
        } else {
            Step::Found { last_matching: self.last_matching, first_differing }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(op: u64) -> OpNumber {
        OpNumber(op)
    }

    /// Bisects replicas that differ from op `divergent` on and retain fingerprints from `oldest` on. Also
    /// returns the number of queries.
    fn bisect(bisection: &mut Bisection, last: u64, divergent: u64, oldest: u64) -> (u64, u64, u32) {
        let (mut probe, mut queries) = (last, 0);
        loop {
            match bisection.record(op(probe), Some(probe < divergent), op(oldest)) {
                Step::Query(next) => {
                    assert!(next >= op(oldest) && next < op(last));
                    (probe, queries) = (next.0, queries + 1);
                }
                Step::Found { last_matching, first_differing } => {
                    return (last_matching.0, first_differing.0, queries);
                }
                Step::Nothing => panic!("{bisection:?} makes no progress"),
            }
        }
    }

    #[test]
    fn finds_first_divergent_op_or_range() {
        for last in 1..40 {
            for divergent in 1..=last {
                for oldest in 0..=last {
                    let (last_matching, first_differing, queries) =
                        bisect(&mut Bisection::default(), last, divergent, oldest);
                    let expected =
                        if divergent > oldest { (divergent - 1, divergent) } else { (0, oldest.max(1)) };
                    assert_eq!(
                        (last_matching, first_differing),
                        expected,
                        "{divergent} of {oldest}..={last}"
                    );
                    assert!(queries <= 6);
                }
            }
        }
    }

    #[test]
    fn search_starts_at_last_agreement() {
        let mut bisection = Bisection::default();
        assert_eq!(bisection.record(op(1000), Some(true), op(0)), Step::Nothing);
        let (last_matching, first_differing, queries) = bisect(&mut bisection, 1008, 1003, 0);
        assert_eq!((last_matching, first_differing), (1002, 1003));
        assert!(queries <= 3);
    }

    #[test]
    fn next_broadcast_repeats_lost_query() {
        let mut bisection = Bisection::default();
        let query = bisection.record(op(100), Some(false), op(0));
        assert!(matches!(query, Step::Query(_)));
        assert_eq!(bisection.record(op(100), Some(false), op(0)), Step::Nothing, "a duplicate");
        assert_eq!(bisection.record(op(200), Some(false), op(0)), query);
        assert_eq!(bisection.record(op(300), None, op(0)), query, "an unapplied op");
    }
}
