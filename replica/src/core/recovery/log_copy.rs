//! A member that lost unsynced ops copies the best log before it resumes voting (D20).
//!
//! Once it has resumed, it counts as intact. With its own log, it could then form a quorum that omits the only
//! member which holds a commit.

use electrode::types::{ReplicaId, View};

use crate::core::transfer::{Fetch, Fetched};
use crate::core::{LogReport, Replica};
use crate::machine::StateMachine;

#[derive(Debug)]
pub(super) struct LogCopy {
    /// The donor, its view, and the view of its log. While these stay the same, that log only grows.
    source: (ReplicaId, View, View),
    fetched: Option<Fetched>,
}

impl<M: StateMachine> Replica<M> {
    /// Takes the next step to copy the `log` that `donor` has just reported in `view`. Returns whether it is installed.
    pub(in crate::core) fn copy_log(&mut self, donor: ReplicaId, view: View, log: LogReport) -> bool {
        let Self { ctx, state, recovery, .. } = self;
        let source = (donor, view, log.view);
        let Some(copy) = recovery.copy.as_mut().filter(|copy| copy.source == source) else {
            let keep = if state.last_normal_view() == log.view { state.last_op() } else { state.commit() };
            recovery.copy = Some(LogCopy { source, fetched: None });
            self.fetch = Some(Fetch::start(ctx, donor, view, keep, log.last_op, None));
            self.on_copy_progress();
            return false;
        };
        let Some(fetched) = copy.fetched.take() else { return false };
        recovery.copy = None;
        let Some(install) = self.adopt_fetched(fetched, log.view) else { return false };
        self.advance_view(self.state.view().max(log.view));
        self.state.set_last_normal_view(log.view);
        self.store_installed_log(install);
        true
    }

    /// Once the fetch is complete, asks for new reports. They show whether the donor has replaced its log meanwhile.
    pub(super) fn on_copy_progress(&mut self) {
        let recovery = &mut self.recovery;
        if let Some((copy, fetched)) = recovery.copy.as_mut().zip(Fetch::finish(&mut self.fetch)) {
            copy.fetched = Some(fetched);
            recovery.nonce += 1;
            (recovery.round, recovery.stuck_since) = Default::default();
            (recovery.request_at, recovery.interval_ns) = (self.ctx.now, self.ctx.config.resend_ns);
        }
    }
}
