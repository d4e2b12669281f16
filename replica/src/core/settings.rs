//! What changes of a replica's configuration while it runs.

use electrode::abi::MEMBERS_MAX;

use super::{NEVER, Replica, ReplicaConfig, Role};
use crate::machine::StateMachine;

impl<M: StateMachine> Replica<M> {
    /// Changes times and batching from now on.
    pub fn set_pace(&mut self, change: impl FnOnce(&mut ReplicaConfig)) {
        change(&mut self.config);
        if let Role::Leader(leader) = &mut self.role {
            leader.batcher.set_batching(self.config.batching);
            leader.resender.set_pace(&self.config);
        }
    }

    /// There is one more member, with the next index. Only the log gives it a vote (M1): to this replica it is one that was there all
    /// the time, and never heard.
    ///
    /// # Panics
    /// If there are [`MEMBERS_MAX`] already.
    pub fn add_member(&mut self, now: u64) {
        assert!(self.config.everybody() < MEMBERS_MAX, "a configuration names no more");
        self.advance(now);
        let others = self.config.others();
        self.config.observers += 1;
        self.formation.add_member(self.now, &self.config);
        self.absence.add_member(self.now);
        self.pasts.add_member();
        self.foundings.add_member();
        self.capacity.add_member();
        self.reach.add_member();
        self.fit_batches();
        self.clocks.add_member();
        self.changeable.add_member();
        self.vows.add_member();
        self.trains.add_member();
        self.suspects.push(NEVER);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.contact.add_member();
                leader.resender.add_member();
            }
            Role::ViewChange(change) => change.add_member(),
            Role::Recovering(recovery) => recovery.add_member(),
            Role::Forming(_) | Role::Follower(_) | Role::Freezing(_) | Role::Stopped => {}
        }
        // Nobody gets a vote whom one of the others does not know.
        others.iter().for_each(|to| self.outbox.send(to, self.word_on_voters()));
    }
}
