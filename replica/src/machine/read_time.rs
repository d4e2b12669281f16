//! The cluster time that a query can ask for.

use std::cell::Cell;

thread_local! {
    /// The time of the query that this thread is running, and whether the query has asked for it.
    static READ_TIME: Cell<Option<(u64, bool)>> = const { Cell::new(None) };
}

/// Returns the member's estimate of the [cluster time](crate::At::time_ms) while it runs a `read`, and `None` in any other call, including `watch`.
///
/// Use it for a response such as a remaining TTL. The time is never earlier than that of the last op. The kernel does not cache
/// a response that has used it, and a follower leaves such a linearizable read to the leader.
pub fn read_time_ms() -> Option<u64> {
    let (time_ms, _) = READ_TIME.get()?;
    READ_TIME.set(Some((time_ms, true)));
    Some(time_ms)
}

/// Runs a query at `time_ms`, and also returns whether it has asked for that time.
#[inline]
pub(crate) fn with_read_time<T>(time_ms: u64, query: impl FnOnce() -> T) -> (T, bool) {
    /// Hides the time from later calls, even if the query panics.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            READ_TIME.set(None);
        }
    }
    READ_TIME.set(Some((time_ms, false)));
    let _reset = Reset;
    (query(), READ_TIME.get().is_some_and(|(_, has_asked)| has_asked))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::catch_app_panic;

    #[test]
    fn only_a_running_query_has_a_time() {
        assert_eq!(with_read_time(7, read_time_ms), (Some(7), true));
        assert_eq!(with_read_time(7, || ()), ((), false));
        assert!(catch_app_panic(|| with_read_time(7, || panic!("injected"))).is_err());
        assert_eq!(read_time_ms(), None);
    }
}
