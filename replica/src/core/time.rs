//! Cluster time (L15): the timestamp that the leader puts on each batch, which determines when keys expire.
//!
//! A single wrong clock must not advance cluster time, because expiry cannot be undone. The leader therefore
//! uses the median of the voters' clocks, or the earlier one if there are two. Cluster time never decreases:
//! if it is ahead of the clocks, it runs at half speed.
//!
//! A forward jump shortens every TTL that was set before it. Each replica therefore extrapolates the time of
//! the last batch with its monotonic clock. A new leader accepts no write until its time is confirmed, either
//! by the clocks of a quorum or by a clock that agrees with the extrapolation.

use electrode::MEMBERS_MAX;
use electrode::types::ReplicaSet;

use super::action::Warning;
use super::context::Context;
use super::peers::Peers;
use super::plant::PlantedBug;
use super::state::State;

const MS: u64 = 1_000_000;
/// A clock that deviates from the median by more than this is reported as wrong.
const SKEW_WARNING_MS: u64 = 10_000;
/// How long a leader waits for other members' clock reports before it trusts its own clock.
const TIMEOUT_NS: u64 = 10_000 * MS;
/// Replaces [`TIMEOUT_NS`] in a new group, and when a quorum lacks only this member's clock.
const SHORT_TIMEOUT_NS: u64 = 1000 * MS;
/// A clock confirms the extrapolated time if they differ by no more than this.
const AGREEMENT_MS: u64 = 50;
/// A Unix time below this means that the clock was never set.
const MIN_VALID_MS: u64 = 1_000_000_000_000;

/// This replica's estimate of the cluster time. In its methods, `applied_ms` is the timestamp of the last applied batch.
#[derive(Debug, Default)]
pub(crate) struct ClusterTime {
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
    /// Whether the time is confirmed, so that writes may be accepted. Stays set for the rest of the view.
    is_confirmed: bool,
}

/// Returns the voters whose clocks are known, the median of their clock origins, and the value to which one
/// more report could raise that median. A clock's origin is its Unix time when the local monotonic clock was
/// 0.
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
    /// Discards the leader's time state after a role change.
    pub(crate) fn reset(&mut self) {
        self.leading = None;
    }

    /// Extrapolates the cluster time with the monotonic clock, or returns 0 if it is unknown. The result lags
    /// if the last batch was applied late, as during log replay.
    pub(crate) fn extrapolated_ms(&self, now: u64) -> u64 {
        let (time_ms, at) = self.latest;
        if time_ms < MIN_VALID_MS { 0 } else { time_ms.saturating_add((now - at) / MS) }
    }

    /// Returns by how many seconds this leader's cluster time is ahead of its clock, unless that is within the usual skew.
    pub(crate) fn lead_s(&self, ctx: &Context) -> Option<u64> {
        let lead_ms = self.leading.as_ref()?.ms.saturating_sub(ctx.wall_clock_ms);
        (lead_ms > SKEW_WARNING_MS && ctx.wall_clock_ms >= MIN_VALID_MS).then_some(lead_ms / 1000)
    }

    fn is_confirmed(&self) -> bool {
        self.leading.as_ref().is_some_and(|time| time.is_confirmed)
    }

    /// Returns the timestamp for the next batch.
    pub(crate) fn now_ms(&mut self, ctx: &Context, state: &State, peers: &mut Peers, applied_ms: u64) -> u64 {
        if ctx.planted(PlantedBug::BatchesStampedWithLocalClock) {
            return ctx.wall_clock_ms;
        }
        let time_ms =
            if state.is_leader() { self.advance(ctx, state, peers, applied_ms) } else { applied_ms };
        if time_ms > self.latest.0 && (self.is_confirmed() || !state.is_leader()) {
            self.latest = (time_ms, ctx.now);
        }
        time_ms
    }

    fn advance(&mut self, ctx: &Context, state: &State, peers: &mut Peers, applied_ms: u64) -> u64 {
        let (now, voters, extrapolated_ms) = (ctx.now, state.voters(), self.extrapolated_ms(ctx.now));
        let (known, origins) = medians(ctx, peers, voters.voters());
        let clock_ms = |origin: i64| u64::try_from(origin.saturating_add((now / MS) as i64)).unwrap_or(0);
        let ([low, high], has_quorum) =
            (origins.map_or([0; 2], |origins| origins.map(clock_ms)), voters.is_quorum(known));
        let timeout_ns = if has_quorum {
            ctx.config.leader_timeout_ns.min(SHORT_TIMEOUT_NS)
        } else if !self.is_confirmed()
            && (applied_ms < MIN_VALID_MS || voters.is_quorum(known.with(ctx.config.me)))
        {
            SHORT_TIMEOUT_NS
        } else {
            TIMEOUT_NS
        };
        let time =
            self.leading.get_or_insert(LeaderTime { started_at: now, at: now, ms: 0, is_confirmed: false });
        time.is_confirmed |= ctx.planted(PlantedBug::NewLeaderKeepsOldTime) && applied_ms >= MIN_VALID_MS;
        time.ms = time.ms.max(applied_ms);
        // Advance in whole steps of 2 ms and carry over the remainder. Otherwise frequent calls would round
        // all progress down to 0.
        let steps = (now - time.at) / (2 * MS);
        time.at += steps * 2 * MS;
        let mut estimate_ms = time.ms.saturating_add(2 * steps);
        let timed_out = now - time.started_at >= timeout_ns;
        let mut may_jump = low < MIN_VALID_MS || has_quorum || timed_out;
        if !time.is_confirmed {
            estimate_ms = estimate_ms.max(extrapolated_ms);
            let agrees = estimate_ms.abs_diff(low) <= AGREEMENT_MS;
            // The extrapolated time lies between the two possible medians, so one more report could cause a jump.
            let is_split = estimate_ms > low && high.saturating_sub(estimate_ms) > AGREEMENT_MS;
            time.is_confirmed = timed_out || (agrees && low >= MIN_VALID_MS) || (has_quorum && !is_split);
            may_jump |= time.is_confirmed;
        }
        // Use the median that is closer to the extrapolated time. Otherwise one slow clock would hold the
        // time back until a missing voter returns.
        let nearest = if estimate_ms.abs_diff(high) < estimate_ms.abs_diff(low) { high } else { low };
        time.ms =
            time.ms.saturating_add(steps).max(estimate_ms.min(nearest)).max(if may_jump { low } else { 0 });
        time.ms
    }

    /// Returns whether the time is confirmed, so that this leader may accept writes. If not, requests the missing clock reports.
    pub(crate) fn confirm(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        applied_ms: u64,
    ) -> bool {
        if self.is_confirmed()
            || ctx.wall_clock_ms.max(applied_ms) < MIN_VALID_MS
            || ctx.planted(PlantedBug::BatchesStampedWithLocalClock)
        {
            return true;
        }
        self.now_ms(ctx, state, peers, applied_ms);
        if !self.is_confirmed() && ctx.now >= self.request_at {
            self.request_at = ctx.now + ctx.config.repair_retry_ns;
            let missing = peers.matching(|peer| peer.clock_origin().is_none()).without(ctx.config.me);
            missing.intersection(state.voters().voters()).iter().for_each(|voter| ctx.send_hello(voter));
        }
        self.is_confirmed()
    }

    /// Warns about the clocks that have become wrong since the last call.
    pub(crate) fn report_wrong_clocks(&mut self, ctx: &mut Context, peers: &mut Peers, voters: ReplicaSet) {
        let (known, Some([median, _])) = medians(ctx, peers, voters) else { return };
        // Of two clocks, either may be the wrong one.
        if known.len() >= voters.len().min(3) {
            let ahead_ms =
                |member| peers[member].clock_origin().map_or(0, |origin| origin.saturating_sub(median));
            let wrong: ReplicaSet =
                known.iter().filter(|member| ahead_ms(*member).unsigned_abs() > SKEW_WARNING_MS).collect();
            for member in wrong.difference(std::mem::replace(&mut self.reported, wrong)).iter() {
                ctx.warn(Warning::WrongClock { member, ahead_ms: ahead_ms(member) });
            }
        }
    }
}
