//! Decides when a follower polls its kernel log on a timer instead of being woken.

use std::time::Duration;

/// A follower is idle after this many empty polls.
const IDLE_POLLS: u32 = 8;

/// The polling interval of a busy follower. It is not a multiple of a kernel tick (1, 4 or 10 ms), because
/// tick-based CPU accounting would miss work that always runs between two ticks.
const FOLLOWER_TICK: Duration = Duration::from_micros(4100);

/// Returns the time until the next poll of `member`. `now_ns` comes from a clock that all replicas on a host share.
///
/// Polls are staggered. Simultaneous polls would take all CPUs of a small host from the leader, and timer
/// coalescing would keep them simultaneous. The port staggers different groups.
pub(super) fn until_next_poll(now_ns: u64, member: usize, members: usize, port: u16) -> Duration {
    let period = FOLLOWER_TICK.as_nanos() as u64;
    let member_offset = period * member as u64 / members.max(1) as u64;
    // Fibonacci hashing spreads consecutive ports evenly.
    let group_offset = (period * u64::from(port.wrapping_mul(40_503))) >> 16;
    let phase = (member_offset + group_offset) % period;
    Duration::from_nanos(period - (now_ns + period - phase) % period)
}

/// How busy a follower is.
#[derive(Copy, Clone, Debug)]
pub(super) struct FollowerLoad {
    /// The number of consecutive empty polls.
    pub empty_polls: u32,
    /// Whether the durability is `disk`.
    pub durable: bool,
    /// Whether a log write is in progress.
    pub storing: bool,
}

impl FollowerLoad {
    /// Returns whether the follower polls on a timer and need not be woken for each op.
    ///
    /// If the kernel acknowledges, the leader does not wait for this process. With durability `disk`, the
    /// process acknowledges, so the first op wakes it. It takes later ops when the running sync completes,
    /// which also wakes it.
    pub(super) fn polls_on_timer(self) -> bool {
        if self.durable { self.storing } else { self.empty_polls < IDLE_POLLS }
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
        for empty_polls in [0, IDLE_POLLS] {
            let disk = |storing| FollowerLoad { empty_polls, durable: true, storing };
            assert!(!disk(false).polls_on_timer(), "the first op wakes it, busy or idle");
            assert!(disk(true).polls_on_timer(), "later ops share the next sync");
        }
        let memory = |empty_polls| FollowerLoad { empty_polls, durable: false, storing: false };
        assert!(memory(0).polls_on_timer(), "acked by the kernel");
        assert!(!memory(IDLE_POLLS).polls_on_timer(), "an idle follower learns of commits at once");
    }
}
