//! What time it is for the group (L15): its leader writes it on each batch, and keys expire by it.
//!
//! One wrong clock must not carry the time away, for what has expired is gone. So a leader goes by the clock in the middle of
//! those that it knows, and by the earlier one of two. The time never goes back: where it is ahead it runs at half speed until
//! the clocks have caught up.
//!
//! A jump forward shortens every TTL that was set before it. So each replica extrapolates the time of the last batch with its
//! monotonic clock, and a new leader accepts no write until its time is confirmed: by the clocks of a quorum, or by a clock
//! that agrees with the extrapolation.

use super::plant::Plant;
use super::{Action, Replica, Role, Warning};
use crate::machine::StateMachine;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

const MS: u64 = 1_000_000;
/// A clock is wrong that differs from the one in the middle by more.
const WRONG_MS: u64 = 10_000;
/// How long a leader waits for the clocks of others before its own may move the time ahead. The first release does not tell.
const PATIENCE_NS: u64 = 10_000 * MS;
/// The same in a new group, and while writes wait for a quorum that cannot report its clocks.
const FIRST_PATIENCE_NS: u64 = 1000 * MS;
/// A clock confirms the extrapolated time if they differ by no more than this.
const AGREEMENT_MS: u64 = 50;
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
    /// The latest cluster time seen, and the monotonic time at which it was seen.
    latest: (u64, u64),
}

impl Clocks {
    pub fn new(members: usize) -> Self {
        Self { origins: vec![None; members], told: ReplicaSet::EMPTY, ask_at: 0, latest: (0, 0) }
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

    fn observe(&mut self, now: u64, time_ms: u64) {
        if time_ms > self.latest.0 {
            self.latest = (time_ms, now);
        }
    }

    /// The cluster time by the monotonic clock, or 0. It is too early if the last batch was applied late, as in a replay.
    pub fn extrapolated_ms(&self, now: u64) -> u64 {
        let (time_ms, at) = self.latest;
        if time_ms < LEAST_MS { 0 } else { time_ms.saturating_add((now - at) / MS) }
    }

    /// The median origin, and the value to which one more report could raise it.
    fn medians(&self, voters: ReplicaSet) -> Option<[i64; 2]> {
        let mut known = [0; MEMBERS_MAX];
        let mut count = 0;
        for (_, origin) in self.of(voters) {
            known[count] = origin;
            count += 1;
        }
        known[..count].sort_unstable();
        (count > 0).then(|| [known[(count - 1) / 2], known[count.min(voters.len() - 1) / 2]])
    }

    /// Clocks that turned out to be wrong since the last time, and by how many milliseconds they are ahead.
    fn found_wrong(&mut self, voters: ReplicaSet) -> Vec<(ReplicaId, i64)> {
        // Of two nobody knows which is wrong, unless there are no more.
        let Some([middle, _]) = self.medians(voters).filter(|_| self.known(voters) >= voters.len().min(3))
        else {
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
    /// Writes may be stamped. Stays set for the rest of the view.
    is_confirmed: bool,
}

/// What a leader knows about the time at one moment.
struct Evidence {
    /// [`Clocks::medians`] as times of day.
    medians_ms: [u64; 2],
    extrapolated_ms: u64,
    /// The clocks of a quorum are known.
    has_quorum: bool,
    /// How long after the start of the view the leader stops waiting for more clocks.
    timeout_ns: u64,
}

impl GroupTime {
    fn new(now: u64, ms: u64) -> Self {
        Self { began: now, at: now, ms, is_confirmed: false }
    }

    fn go_on(&mut self, now: u64, replicated: u64, evidence: Evidence) {
        let Evidence { medians_ms: [low, high], extrapolated_ms, has_quorum, timeout_ns } = evidence;
        self.ms = self.ms.max(replicated);
        // Whole steps only, or looking often would stop it.
        let steps = (now - self.at) / (2 * MS);
        self.at += steps * 2 * MS;
        let mut running = self.ms.saturating_add(2 * steps);
        let timed_out = now - self.began >= timeout_ns;
        let mut may_jump = low < LEAST_MS || has_quorum || timed_out;
        if !self.is_confirmed {
            running = running.max(extrapolated_ms);
            let agrees = running.abs_diff(low) <= AGREEMENT_MS;
            // The clocks disagree on both sides of the running time, so one more report could cause a jump.
            let is_split = running > low && high.saturating_sub(running) > AGREEMENT_MS;
            self.is_confirmed = timed_out || (agrees && low >= LEAST_MS) || (has_quorum && !is_split);
            may_jump |= self.is_confirmed;
        }
        // The running time breaks a tie. Otherwise one slow clock would hold it back until a missing voter returns.
        let nearest = if running.abs_diff(high) < running.abs_diff(low) { high } else { low };
        self.ms = self.ms.saturating_add(steps).max(running.min(nearest)).max(if may_jump { low } else { 0 });
    }
}

impl<M: StateMachine> Replica<M> {
    /// The time that is written on a batch.
    pub(super) fn group_time_ms(&mut self) -> u64 {
        if self.planted(Plant::P25) {
            return self.wall_clock_ms;
        }
        let (now, replicated) = (self.now, self.service.clock_ms());
        self.clocks.set(self.config.me, now, self.wall_clock_ms);
        if !self.is_leading() {
            self.clocks.observe(now, replicated);
            return replicated;
        }
        let evidence = self.time_evidence();
        let Role::Leader(leader) = &mut self.role else { return replicated };
        let time = leader.time.get_or_insert_with(|| GroupTime::new(now, replicated));
        time.is_confirmed |= self.config.plants.has(Plant::T1) && replicated >= LEAST_MS;
        time.go_on(now, replicated, evidence);
        if time.is_confirmed {
            self.clocks.observe(now, time.ms);
        }
        time.ms
    }

    fn time_evidence(&self) -> Evidence {
        let who = self.electorate();
        let has_quorum = self.clocks.known(who.voters()) >= who.quorum();
        let timeout_ns = if has_quorum {
            self.config.leader_timeout_ns.min(FIRST_PATIENCE_NS)
        } else if !self.is_time_confirmed()
            && (self.service.clock_ms() < LEAST_MS || self.quorum_cannot_report())
        {
            FIRST_PATIENCE_NS
        } else {
            PATIENCE_NS
        };
        let shown = |origin: i64| u64::try_from(origin.saturating_add((self.now / MS) as i64)).unwrap_or(0);
        let medians_ms = self.clocks.medians(who.voters()).map_or([0; 2], |origins| origins.map(shown));
        Evidence {
            medians_ms,
            extrapolated_ms: self.clocks.extrapolated_ms(self.now),
            has_quorum,
            timeout_ns,
        }
    }

    /// Whether reachable members of the first release, which report no clock, complete a quorum with the known clocks.
    fn quorum_cannot_report(&self) -> bool {
        let who = self.electorate();
        let is_old = |voter: &ReplicaId| self.answers_now(*voter) && !self.knows_of_changes(*voter);
        let reported = self.clocks.of(who.voters()).map(|(voter, _)| voter);
        who.voters().iter().filter(is_old).chain(reported).collect::<ReplicaSet>().len() >= who.quorum()
    }

    fn is_time_confirmed(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.time.as_ref().is_some_and(|time| time.is_confirmed))
    }

    /// The group's time at a moment to come, if this replica leads until then.
    pub fn time_ms_at(&mut self, ns: u64) -> u64 {
        self.group_time_ms() + ns.saturating_sub(self.now) / MS
    }

    /// Whether this leader may stamp writes. If not, it requests the missing clocks.
    pub(super) fn knows_the_time(&mut self) -> bool {
        let has_no_clock = self.wall_clock_ms < LEAST_MS && self.service.clock_ms() < LEAST_MS;
        if self.is_time_confirmed() || has_no_clock || self.planted(Plant::P25) {
            return true;
        }
        self.group_time_ms();
        let knows = self.is_time_confirmed();
        if !knows && self.now >= self.clocks.ask_at {
            self.ask_for_clocks();
        }
        knows
    }

    /// What they said may have been lost, or overtaken. Who is greeted says it again.
    fn ask_for_clocks(&mut self) {
        self.clocks.ask_at = self.now + self.config.repair_retry_ns;
        for member in self.electorate().voters().without(self.config.me).iter() {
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
