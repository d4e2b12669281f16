//! Decides how long the driver sleeps, and when a follower polls its kernel log on a timer instead of being woken.

use std::time::{Duration, Instant};

use electrode::{Endpoint, WakePolicy};

use super::persistence::Persistence;
use crate::ambient;
use crate::core::Replica;
use crate::machine::StateMachine;

/// The longest sleep, which bounds the time to notice a signal.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// A follower is woken before its next timed poll once `log_slots / LOG_WAKE_DIVISOR` ops are waiting in the kernel log.
const LOG_WAKE_DIVISOR: u64 = 4;
/// A follower is idle after this many empty polls.
const IDLE_POLLS: u32 = 8;

/// The longest nap, which bounds the delay of the first read after a pause.
pub(super) const NAP_MAX: Duration = Duration::from_millis(2);
/// A leader that gets more events than this in one step has few wake-ups to save.
const NAP_EVENTS_MAX: usize = 32;
/// The leader takes no nap for this long after a read.
const READ_PRIORITY_NS: u64 = 1_000_000_000;

/// The polling interval of a busy follower. It is not a multiple of a kernel tick (1, 4 or 10 ms), because
/// tick-based CPU accounting would miss work that always runs between two ticks.
const FOLLOWER_TICK: Duration = Duration::from_micros(4100);

/// Returns the time until the next poll of `member`. `now_ns` comes from a clock that all replicas on a host share.
///
/// Polls are staggered. Simultaneous polls would take all CPUs of a small host from the leader, and timer
/// coalescing would keep them simultaneous. The port staggers different groups.
fn until_next_poll(now_ns: u64, member: usize, members: usize, port: u16) -> Duration {
    let period = FOLLOWER_TICK.as_nanos() as u64;
    let member_offset = period * member as u64 / members.max(1) as u64;
    // Fibonacci hashing spreads consecutive ports evenly.
    let group_offset = (period * u64::from(port.wrapping_mul(40_503))) >> 16;
    let phase = (member_offset + group_offset) % period;
    Duration::from_nanos(period - (now_ns + period - phase) % period)
}

pub(super) struct SleepPlanner {
    log_slots: u64,
    idle_polls: u32,
    /// The setting `busy_poll_us`.
    pub busy_poll: Duration,
    /// The number of reads so far, and when it last grew.
    reads: (u64, u64),
    /// Whether the planned sleep is a *nap*, which the datagrams of clients do not end.
    pub is_nap: bool,
}

impl SleepPlanner {
    pub(crate) fn new(log_slots: u32, busy_poll: Duration) -> Self {
        Self { log_slots: log_slots.into(), idle_polls: 0, busy_poll, reads: (0, 0), is_nap: false }
    }

    /// Returns whether the follower polls on a timer and need not be woken for each op.
    ///
    /// If the kernel sends the acks, the leader does not wait for this process, so a busy follower can poll.
    /// If acks wait for a sync, the process sends them, so an op must wake it unless a sync is in
    /// progress. The end of that sync wakes the process anyway, and it then reads the ops that have arrived.
    fn polls_on_timer(&self, acks_after_sync: bool, is_storing: bool) -> bool {
        if acks_after_sync { is_storing } else { self.idle_polls < IDLE_POLLS }
    }

    /// While a leader holds writes for their group, a further write gains nothing from waking it.
    fn may_nap(&mut self, replica: &Replica<impl StateMachine>, now: u64) -> bool {
        if replica.reads_accepted() != self.reads.0 {
            self.reads = (replica.reads_accepted(), now);
        }
        replica.holds_writes() && now >= self.reads.1 + READ_PRIORITY_NS
    }

    /// Returns the sleep after a step with this many `events`, or `None` if the next step is due. `retry_at` is the next timer of
    /// the local calls.
    pub(crate) fn plan(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &Replica<impl StateMachine>,
        persistence: &Persistence,
        events: usize,
        retry_at: Option<Instant>,
    ) -> Option<(Duration, WakePolicy)> {
        // A sync takes too long to be worth the CPU time of polling.
        let is_waiting = replica.is_storing() || replica.holds_writes();
        let awaits_sync = replica.syncs_each_write() && is_waiting && !replica.has_reads();
        endpoint.set_busy_poll(if awaits_sync { Duration::ZERO } else { self.busy_poll });
        let now = endpoint.now_ns();
        self.is_nap = self.may_nap(replica, now) && awaits_sync && events <= NAP_EVENTS_MAX;
        let until_deadline = [replica.next_deadline(), persistence.delayed_until]
            .into_iter()
            .flatten()
            .min()
            .map_or(SLEEP_MAX, |at| Duration::from_nanos(at.saturating_sub(now)).min(SLEEP_MAX));
        // L5: polls periodically, in case a wake-up is lost.
        let until_deadline = if endpoint.rounds_in_flight() > 0 {
            until_deadline.min(Duration::from_nanos(replica.config().resend_ns / 4))
        } else {
            until_deadline
        };
        self.idle_polls = if events > 0 { 0 } else { self.idle_polls.saturating_add(1) };
        let config = replica.config();
        let is_syncing = replica.is_storing() && persistence.delayed_until.is_none();
        let polls_on_timer = self.polls_on_timer(!persistence.acks_early, is_syncing);
        let uses_kernel_log = !replica.is_leading() && endpoint.logs_in_kernel();
        let (timeout, wake_policy) = if uses_kernel_log && polls_on_timer && !replica.awaits_commit() {
            let until_poll =
                until_next_poll(now, config.me.index(), config.member_count(), endpoint.local_addr().port());
            let ops = replica.requested_ops().unwrap_or(u64::MAX).min(self.log_slots / LOG_WAKE_DIVISOR);
            (until_deadline.min(until_poll), WakePolicy::Batch(ops))
        } else {
            (until_deadline, WakePolicy::Eager)
        };
        let timeout =
            retry_at.map_or(timeout, |at| timeout.min(at.saturating_duration_since(ambient::now())));
        (!timeout.is_zero()).then_some((timeout, wake_policy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_of_followers_are_staggered() {
        let period = FOLLOWER_TICK.as_nanos() as u64;
        for (members, port) in [(3, 7000), (5, 7000), (7, 7001), (5, u16::MAX)] {
            for now in [0, 1, 12_345_678_901, period - 1, u64::MAX / 2] {
                let mut delays: Vec<_> =
                    (0..members).map(|m| until_next_poll(now, m, members, port).as_nanos() as u64).collect();
                assert!(delays.iter().all(|t| (1..=period).contains(t)), "each member polls once per tick");
                delays.sort_unstable();
                let min_gap = delays.windows(2).map(|pair| pair[1] - pair[0]).min();
                assert!(min_gap >= Some(period / members as u64 - 1), "{members} at {now}: {delays:?}");
                assert_eq!(
                    until_next_poll(now, 0, members, port),
                    until_next_poll(now + period, 0, members, port)
                );
            }
        }
    }

    #[test]
    fn polls_of_groups_are_staggered() {
        let mut delays: Vec<_> = (7000..7008).map(|port| until_next_poll(0, 1, 5, port)).collect();
        delays.sort_unstable();
        assert!(delays.windows(2).all(|pair| pair[1] - pair[0] > FOLLOWER_TICK / 40), "{delays:?}");
    }

    #[test]
    fn acks_never_wait_for_the_timer() {
        for idle_polls in [0, IDLE_POLLS] {
            let planner = SleepPlanner { idle_polls, ..SleepPlanner::new(16, Duration::ZERO) };
            assert!(!planner.polls_on_timer(true, false), "the first op wakes a follower that must sync");
            assert!(planner.polls_on_timer(true, true), "later ops share the next sync");
            assert_eq!(planner.polls_on_timer(false, false), idle_polls == 0, "an idle follower is woken");
        }
    }
}
