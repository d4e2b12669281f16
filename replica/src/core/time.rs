//! Cluster time (L15). The leader stamps it on each batch, and keys expire by it.
//!
//! One wrong clock must not advance it, because expired keys are gone. The leader therefore uses the median of the voters' clocks, or
//! the earlier of two. Cluster time never goes back: if it is ahead, it runs at half speed.
//!
//! A jump forward shortens every TTL that was set before it. So each replica extrapolates the time of the last batch with its
//! monotonic clock, and a new leader accepts no write until its time is confirmed: by the clocks of a quorum, or by a clock
//! that agrees with the extrapolation.

use electrode::abi::MEMBERS_MAX;
use electrode::types::ReplicaSet;

use super::action::Warning;
use super::context::Context;
use super::peers::Peers;
use super::plant::Plant;
use super::state::State;
use crate::wire::info::Version;

const MS: u64 = 1_000_000;
/// A clock that is further from the median is reported.
const WRONG_MS: u64 = 10_000;
/// How long a leader waits for other clocks before its own may advance the time. Version 0.1.0 reports none.
const TIMEOUT_NS: u64 = 10_000 * MS;
/// The same in a new group, and while writes wait for a quorum that cannot report its clocks.
const SHORT_TIMEOUT_NS: u64 = 1000 * MS;
/// A clock confirms the extrapolated time if they differ by no more than this.
const AGREEMENT_MS: u64 = 50;
/// A clock that shows less was never set.
const MIN_VALID_MS: u64 = 1_000_000_000_000;

/// `replicated` in the methods is the time of the last applied batch.
#[derive(Debug, Default)]
pub struct ClusterTime {
    /// The latest cluster time seen, and the monotonic time at which it was seen.
    latest: (u64, u64),
    leading: Option<LeaderTime>,
    /// The members whose wrong clocks were reported.
    reported: ReplicaSet,
    request_at: u64,
}

#[derive(Debug)]
struct LeaderTime {
    started_at: u64,
    at: u64,
    ms: u64,
    /// Writes may be stamped. Stays set for the rest of the view.
    is_confirmed: bool,
}

/// The voters whose clocks are known, the median origin, and the value to which one more report could raise it.
fn medians(ctx: &Context, peers: &mut Peers, voters: ReplicaSet) -> (ReplicaSet, Option<[i64; 2]>) {
    peers[ctx.config.me].set_clock(ctx.now, ctx.wall_clock_ms);
    let (mut origins, mut known, mut count) = ([0; MEMBERS_MAX], ReplicaSet::EMPTY, 0);
    for (voter, origin) in voters.iter().filter_map(|voter| Some((voter, peers[voter].clock_origin()?))) {
        origins[count] = origin;
        (known, count) = (known.with(voter), count + 1);
    }
    origins[..count].sort_unstable();
    (known, (count > 0).then(|| [origins[(count - 1) / 2], origins[count.min(voters.len() - 1) / 2]]))
}

impl ClusterTime {
    /// Call when the role has changed.
    pub fn reset(&mut self) {
        self.leading = None;
    }

    /// The cluster time by the monotonic clock, or 0. It is too early if the last batch was applied late, as in a replay.
    pub fn extrapolated_ms(&self, now: u64) -> u64 {
        let (time_ms, at) = self.latest;
        if time_ms < MIN_VALID_MS { 0 } else { time_ms.saturating_add((now - at) / MS) }
    }

    fn is_confirmed(&self) -> bool {
        self.leading.as_ref().is_some_and(|time| time.is_confirmed)
    }

    /// The time for the next batch.
    pub fn now_ms(&mut self, ctx: &Context, state: &State, peers: &mut Peers, replicated: u64) -> u64 {
        if ctx.planted(Plant::P25) {
            return ctx.wall_clock_ms;
        }
        let time_ms =
            if state.is_leader() { self.advance(ctx, state, peers, replicated) } else { replicated };
        if time_ms > self.latest.0 && (self.is_confirmed() || !state.is_leader()) {
            self.latest = (time_ms, ctx.now);
        }
        time_ms
    }

    fn advance(&mut self, ctx: &Context, state: &State, peers: &mut Peers, replicated: u64) -> u64 {
        let (now, voters, extrapolated_ms) = (ctx.now, state.voters(), self.extrapolated_ms(ctx.now));
        let (known, origins) = medians(ctx, peers, voters.voters());
        let clock_ms = |origin: i64| u64::try_from(origin.saturating_add((now / MS) as i64)).unwrap_or(0);
        let ([low, high], has_quorum) =
            (origins.map_or([0; 2], |origins| origins.map(clock_ms)), voters.is_quorum(known));
        let quorum_cannot_report = || {
            let old = peers
                .responsive(ctx)
                .iter()
                .filter(|member| !peers[*member].supports(Version::RECONFIGURATION));
            voters.is_quorum(old.chain(known.iter()).collect())
        };
        let timeout_ns = if has_quorum {
            ctx.config.leader_timeout_ns.min(SHORT_TIMEOUT_NS)
        } else if !self.is_confirmed() && (replicated < MIN_VALID_MS || quorum_cannot_report()) {
            SHORT_TIMEOUT_NS
        } else {
            TIMEOUT_NS
        };
        let time =
            self.leading.get_or_insert(LeaderTime { started_at: now, at: now, ms: 0, is_confirmed: false });
        time.is_confirmed |= ctx.planted(Plant::T1) && replicated >= MIN_VALID_MS;
        time.ms = time.ms.max(replicated);
        // Only whole steps count, or frequent calls would stop the time.
        let steps = (now - time.at) / (2 * MS);
        time.at += steps * 2 * MS;
        let mut running = time.ms.saturating_add(2 * steps);
        let timed_out = now - time.started_at >= timeout_ns;
        let mut may_jump = low < MIN_VALID_MS || has_quorum || timed_out;
        if !time.is_confirmed {
            running = running.max(extrapolated_ms);
            let agrees = running.abs_diff(low) <= AGREEMENT_MS;
            // The clocks disagree on both sides of the running time, so one more report could cause a jump.
            let is_split = running > low && high.saturating_sub(running) > AGREEMENT_MS;
            time.is_confirmed = timed_out || (agrees && low >= MIN_VALID_MS) || (has_quorum && !is_split);
            may_jump |= time.is_confirmed;
        }
        // The running time breaks a tie. Otherwise one slow clock would hold it back until a missing voter returns.
        let nearest = if running.abs_diff(high) < running.abs_diff(low) { high } else { low };
        time.ms = time.ms.saturating_add(steps).max(running.min(nearest)).max(if may_jump { low } else { 0 });
        time.ms
    }

    /// Whether this leader may stamp writes. If not, it requests the missing clocks.
    pub fn confirm(&mut self, ctx: &mut Context, state: &State, peers: &mut Peers, replicated: u64) -> bool {
        if self.is_confirmed() || ctx.wall_clock_ms.max(replicated) < MIN_VALID_MS || ctx.planted(Plant::P25)
        {
            return true;
        }
        self.now_ms(ctx, state, peers, replicated);
        if !self.is_confirmed() && ctx.now >= self.request_at {
            self.request_at = ctx.now + ctx.config.repair_retry_ns;
            let missing = peers.matching(|peer| peer.clock_origin().is_none()).without(ctx.config.me);
            missing.intersection(state.voters().voters()).iter().for_each(|voter| ctx.send_hello(voter));
        }
        self.is_confirmed()
    }

    /// Warns about the clocks that have become wrong since the last call.
    pub fn report_wrong_clocks(&mut self, ctx: &mut Context, peers: &mut Peers, voters: ReplicaSet) {
        let (known, Some([median, _])) = medians(ctx, peers, voters) else { return };
        // Of two clocks, either may be the wrong one.
        if known.len() >= voters.len().min(3) {
            let ahead_ms =
                |member| peers[member].clock_origin().map_or(0, |origin| origin.saturating_sub(median));
            let wrong: ReplicaSet =
                known.iter().filter(|member| ahead_ms(*member).unsigned_abs() > WRONG_MS).collect();
            for member in wrong.difference(std::mem::replace(&mut self.reported, wrong)).iter() {
                ctx.warn(Warning::WrongClock { member, ahead_ms: ahead_ms(member) });
            }
        }
    }
}
