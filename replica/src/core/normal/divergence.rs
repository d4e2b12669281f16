//! The divergence check finds the first op after which a follower's state differs from its leader's.
//!
//! The leader periodically broadcasts a [fingerprint](Service::fingerprint). A follower that has another one bisects the ops since
//! they last agreed. Nobody can tell which replica is right, and stopping the followers could lose the group, so it only warns.

use electrode::types::{OpNumber, ReplicaId};

use crate::core::service::Service;
use crate::core::{Context, News, Warning};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// Heartbeats between two fingerprints.
const HEARTBEATS: u64 = 4;

/// Responses can differ again and again during an upgrade. Their warnings are at least this far apart.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// Whether this replica differs from its leader.
#[derive(Debug, Default)]
pub struct Alarm {
    /// The ops at which fingerprints and digests were found to differ.
    responses: Option<OpNumber>,
    state: Option<OpNumber>,
    withheld: Option<Warning>,
    warn_at: u64,
    has_warned: bool,
}

impl Alarm {
    pub fn since(&self) -> Option<OpNumber> {
        self.responses.into_iter().chain(self.state).min()
    }

    pub fn on_responses_differ(
        &mut self,
        ctx: &mut Context,
        leader: ReplicaId,
        agreed: OpNumber,
        differ: OpNumber,
    ) {
        (self.responses, self.withheld) =
            (Some(differ), Some(Warning::Diverged { me: ctx.config.me, leader, agreed, differ }));
        self.poll_responses(ctx);
    }

    /// Emits a warning that is due. Returns whether the responses are known to differ.
    pub fn poll_responses(&mut self, ctx: &mut Context) -> bool {
        if let Some(warning) = self.withheld.take_if(|_| ctx.now >= self.warn_at) {
            (self.warn_at, self.has_warned) = (ctx.now + WARNING_INTERVAL_NS, true);
            ctx.warn(warning);
        }
        self.responses.is_some()
    }

    pub fn on_responses_agree(&mut self, ctx: &mut Context, op: OpNumber) {
        if self.responses.take_if(|since| op >= *since).is_some() {
            self.withheld = None;
            self.report_if_clear(ctx);
        }
    }

    pub fn on_states_differ(&mut self, ctx: &mut Context, leader: ReplicaId, op: OpNumber) {
        if self.state.is_none() {
            (self.state, self.has_warned) = (Some(op), true);
            ctx.report(News::StateDiffers { leader, op });
        }
    }

    pub fn on_states_agree(&mut self, ctx: &mut Context) {
        self.state = None;
        self.report_if_clear(ctx);
    }

    fn report_if_clear(&mut self, ctx: &mut Context) {
        if self.since().is_none() && std::mem::take(&mut self.has_warned) {
            ctx.report(News::Converged);
        }
    }
}

/// The fingerprint of `op`, or the oldest one if that is later.
pub fn fingerprint(service: &Service<impl StateMachine>, op: OpNumber) -> Option<PeerMessage> {
    let oldest = service.oldest_fingerprint();
    Some(PeerMessage::Fingerprint {
        op: op.max(oldest),
        fingerprint: service.fingerprint(op.max(oldest))?,
        oldest,
    })
}

#[derive(Debug, Default)]
pub struct Announcer {
    sent: OpNumber,
    /// The leader applied this op one period ago, so the followers have it by now.
    next: OpNumber,
    at: u64,
}

impl Announcer {
    pub fn tick(&mut self, ctx: &mut Context, service: &Service<impl StateMachine>, applied: OpNumber) {
        if ctx.now >= self.at {
            if self.next > self.sent
                && let Some(message) = fingerprint(service, self.next)
            {
                ctx.broadcast(&message);
            }
            *self =
                Self { sent: self.next, next: applied, at: ctx.now + HEARTBEATS * ctx.config.heartbeat_ns };
        }
    }
}

#[derive(Debug, Default)]
pub struct Bisection {
    agreed: OpNumber,
    differ: Option<OpNumber>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    Ask(OpNumber),
    Found { agreed: OpNumber, differ: OpNumber },
}

impl Bisection {
    /// Ignores the ops up to `agreed`.
    pub fn after(agreed: OpNumber) -> Self {
        Self { agreed, differ: None }
    }

    /// Records whether the fingerprints of `op` are `equal`, if this replica has one. Both replicas have those from `oldest` on.
    pub fn record(&mut self, op: OpNumber, equal: Option<bool>, oldest: OpNumber) -> Step {
        let between = op > self.agreed && self.differ.is_none_or(|differ| op < differ);
        match equal {
            Some(true) if between => self.agreed = op,
            Some(false) if between => self.differ = Some(op),
            _ => {}
        }
        // The leader's next broadcast repeats the query, in case its response was lost.
        let Some(differ) = self.differ.filter(|differ| between && equal.is_some() || op > *differ) else {
            return Step::Nothing;
        };
        let first = self.agreed.next().max(oldest);
        if first < differ {
            Step::Ask(OpNumber(first.0.midpoint(differ.0)))
        } else {
            Step::Found { agreed: self.agreed, differ }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(op: u64) -> OpNumber {
        OpNumber(op)
    }

    /// Asks until it is found: from `odd` on they differ, and ops before `oldest` are forgotten.
    fn found(bisection: &mut Bisection, last: u64, odd: u64, oldest: u64) -> (u64, u64, u32) {
        let (mut asked, mut questions) = (last, 0);
        loop {
            match bisection.record(op(asked), Some(asked < odd), op(oldest)) {
                Step::Ask(next) => {
                    assert!(next >= op(oldest) && next < op(last));
                    (asked, questions) = (next.0, questions + 1);
                }
                Step::Found { agreed, differ } => return (agreed.0, differ.0, questions),
                Step::Nothing => panic!("{bisection:?} leads nowhere"),
            }
        }
    }

    #[test]
    fn the_first_op_is_found_or_those_among_which_it_is() {
        for last in 1..40 {
            for odd in 1..=last {
                for oldest in 0..=last {
                    let (agreed, differ, questions) = found(&mut Bisection::default(), last, odd, oldest);
                    let expected = if odd > oldest { (odd - 1, odd) } else { (0, oldest.max(1)) };
                    assert_eq!((agreed, differ), expected, "{odd} of {oldest}..={last}");
                    assert!(questions <= 6);
                }
            }
        }
    }

    #[test]
    fn the_search_begins_where_they_last_agreed() {
        let mut bisection = Bisection::default();
        assert_eq!(bisection.record(op(1000), Some(true), op(0)), Step::Nothing);
        let (agreed, differ, questions) = found(&mut bisection, 1008, 1003, 0);
        assert_eq!((agreed, differ), (1002, 1003));
        assert!(questions <= 3);
    }

    #[test]
    fn a_lost_answer_is_asked_for_again_at_the_leaders_next_word() {
        let mut bisection = Bisection::default();
        let question = bisection.record(op(100), Some(false), op(0));
        assert!(matches!(question, Step::Ask(_)));
        assert_eq!(bisection.record(op(100), Some(false), op(0)), Step::Nothing, "said before");
        assert_eq!(bisection.record(op(200), Some(false), op(0)), question);
        assert_eq!(bisection.record(op(300), None, op(0)), question, "which this one has not applied");
    }
}
