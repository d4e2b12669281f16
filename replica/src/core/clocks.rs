//! What time it is for the group (L15): its leader writes it on each batch, and keys expire by it.
//!
//! One wrong clock must not carry the time away, for what has expired is gone. So a leader goes by the clock in the middle of
//! those that it knows, and by the earlier one of two. The time never goes back: where it is ahead it runs at half speed until
//! the clocks have caught up.

use super::plant::Plant;
use super::{Action, Electorate, Replica, Role, Warning};
use crate::machine::StateMachine;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

const MS: u64 = 1_000_000;
/// A clock is wrong that differs from the one in the middle by more.
const WRONG_MS: u64 = 10_000;
/// How long a leader waits for the clocks of others before its own may move the time ahead. The first release does not tell.
const PATIENCE_NS: u64 = 10_000 * MS;
/// The same where there is no time yet from which it could go on.
const FIRST_PATIENCE_NS: u64 = 1000 * MS;
/// No clock that was ever set shows less, and one that was not carries nobody away.
const LEAST_MS: u64 = 1_000_000_000_000;

/// The clocks of the members, as far as they are known here. Those of voters count.
#[derive(Debug)]
pub(super) struct Clocks {
    /// The time of day, in milliseconds, at which the own steady clock was at 0.
    origins: Vec<Option<i64>>,
    /// Those of which the operator knows that they are wrong.
    told: ReplicaSet,
    /// Not before this the members are asked for theirs again.
    ask_at: u64,
}

impl Clocks {
    pub fn new(members: usize) -> Self {
        Self { origins: vec![None; members], told: ReplicaSet::EMPTY, ask_at: 0 }
    }

    pub(super) fn add_member(&mut self) {
        self.origins.push(None);
    }

    /// What a member's clock shows now, 0 if it does not know.
    pub fn set(&mut self, member: ReplicaId, now: u64, unix_ms: u64) {
        let Some(known) = self.origins.get_mut(member.index()) else { return };
        let origin = || i64::try_from(unix_ms).unwrap_or(i64::MAX) - (now / MS) as i64;
        *known = (unix_ms != 0).then(origin);
    }

    /// What others said long ago may have been put right.
    pub fn forget(&mut self) {
        self.origins.fill(None);
    }

    fn of(&self, voters: ReplicaSet) -> impl Iterator<Item = (ReplicaId, i64)> {
        voters.iter().filter_map(|voter| Some((voter, (*self.origins.get(voter.index())?)?)))
    }

    fn known(&self, voters: ReplicaSet) -> usize {
        self.of(voters).count()
    }

    fn middle(&self, voters: ReplicaSet) -> Option<i64> {
        let mut known = [0; MEMBERS_MAX];
        let mut count = 0;
        for (_, origin) in self.of(voters) {
            known[count] = origin;
            count += 1;
        }
        known[..count].sort_unstable();
        (count > 0).then(|| known[(count - 1) / 2])
    }

    /// Clocks that turned out to be wrong since the last time, and by how many milliseconds they are ahead.
    fn found_wrong(&mut self, voters: ReplicaSet) -> Vec<(ReplicaId, i64)> {
        // Of two nobody knows which is wrong, unless there are no more.
        let Some(middle) = self.middle(voters).filter(|_| self.known(voters) >= voters.len().min(3)) else {
            return Vec::new();
        };
        let (mut wrong, mut found) = (ReplicaSet::EMPTY, Vec::new());
        for (member, origin) in self.of(voters) {
            let ahead_ms = origin.saturating_sub(middle);
            if ahead_ms.unsigned_abs() > WRONG_MS {
                wrong = wrong.with(member);
                if !self.told.contains(member) {
                    found.push((member, ahead_ms));
                }
            }
        }
        self.told = wrong;
        found
    }
}

/// The time of the group while one leads.
#[derive(Debug)]
pub(super) struct GroupTime {
    began: u64,
    at: u64,
    ms: u64,
}

impl GroupTime {
    fn new(now: u64, ms: u64) -> Self {
        Self { began: now, at: now, ms }
    }

    fn go_on(&mut self, now: u64, replicated: u64, clocks: &Clocks, who: Electorate) -> u64 {
        self.ms = self.ms.max(replicated);
        // Whole steps only, or looking often would stop it.
        let steps = (now - self.at) / (2 * MS);
        self.at += steps * 2 * MS;
        let shown = clocks.middle(who.voters()).map_or(0, |origin| origin.saturating_add((now / MS) as i64));
        let shown = u64::try_from(shown).unwrap_or(0);
        let is_sure = shown < LEAST_MS || self.knows_enough(now, clocks, who);
        let most = if is_sure { u64::MAX } else { self.ms.saturating_add(2 * steps) };
        self.ms = self.ms.saturating_add(steps).max(shown.min(most));
        self.ms
    }

    /// Whether the time may jump ahead: one clock alone may be the wrong one.
    fn knows_enough(&self, now: u64, clocks: &Clocks, who: Electorate) -> bool {
        let patience_ns = if self.ms < LEAST_MS { FIRST_PATIENCE_NS } else { PATIENCE_NS };
        clocks.known(who.voters()) >= who.quorum() || now - self.began >= patience_ns
    }
}

impl<M: StateMachine> Replica<M> {
    /// The time that is written on a batch.
    pub(super) fn group_time_ms(&mut self) -> u64 {
        if self.planted(Plant::P25) {
            return self.wall_clock_ms;
        }
        let (now, replicated, who) = (self.now, self.service.clock_ms(), self.electorate());
        self.clocks.set(self.config.me, now, self.wall_clock_ms);
        let Role::Leader(leader) = &mut self.role else { return replicated };
        let time = leader.time.get_or_insert_with(|| GroupTime::new(now, replicated));
        time.go_on(now, replicated, &self.clocks, who)
    }

    /// The group's time at a moment to come, if this replica leads until then.
    pub fn time_ms_at(&mut self, ns: u64) -> u64 {
        self.group_time_ms() + ns.saturating_sub(self.now) / MS
    }

    /// Whether a write can have a time. In a new group that has to come from somewhere first.
    pub(super) fn knows_the_time(&mut self) -> bool {
        if self.wall_clock_ms < LEAST_MS || self.service.clock_ms() >= LEAST_MS {
            return true;
        }
        let who = self.electorate();
        self.group_time_ms();
        let Role::Leader(leader) = &self.role else { return true };
        let is_enough =
            |time: &GroupTime| time.ms >= LEAST_MS || time.knows_enough(self.now, &self.clocks, who);
        let knows = leader.time.as_ref().is_none_or(is_enough);
        if !knows && self.now >= self.clocks.ask_at {
            self.ask_for_clocks();
        }
        knows
    }

    /// What they said may have been lost, or overtaken. Who is greeted says it again.
    fn ask_for_clocks(&mut self) {
        self.clocks.ask_at = self.now + self.config.repair_retry_ns;
        for member in self.electorate().voters().iter() {
            if self.clocks.origins.get(member.index()) == Some(&None) {
                self.say_hello(member);
            }
        }
    }

    /// A leader has the operator know whose clock is wrong.
    pub(super) fn look_for_wrong_clocks(&mut self) {
        self.clocks.set(self.config.me, self.now, self.wall_clock_ms);
        if self.is_leading() {
            let voters = self.electorate().voters();
            for (member, ahead_ms) in self.clocks.found_wrong(voters) {
                self.outbox.push(Action::Warn(Warning::WrongClock { member, ahead_ms }));
            }
        }
    }
}
