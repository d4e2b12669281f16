//! Fills and invalidates the kernel read cache (L14).

use crate::core::{CacheFill, Replica};
use crate::machine::{Invalidations, StateMachine};
use electrode::Endpoint;
use electrode::endpoint::Validity;

/// The cache is cleared after this long without a read, because a non-empty cache adds invalidation work to every write.
const IDLE_NS: u64 = 10_000_000_000;
/// How long a follower's kernel serves a cached redirect to the leader.
const REDIRECT_TTL_NS: u64 = 100_000_000;

#[derive(Debug, Default)]
pub(super) struct ReadCache {
    /// The lease expiry and the cluster time as of the last update.
    lease_and_cluster_time: (u64, u64),
    /// A buffer for invalidations.
    invalidations: Invalidations,
    /// The time of the last read.
    last_read_at: u64,
    /// Whether this replica was the leader at the last update, so that the cache may hold query responses.
    was_leader: bool,
    pub suspended: SuspendTime,
}

impl ReadCache {
    /// Applies invalidations, adds entries and extends the kernel's lease. It must run before any response is sent.
    pub(crate) fn update(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &mut Replica<impl StateMachine>,
        now: u64,
    ) {
        if let Some((CacheFill { by: client, message }, response)) = replica.take_redirect()
            && let Some(mut cache) = endpoint.read_cache()
        {
            cache.admit(client);
            // A redirect depends on no cache key (`on`) and has no expiry in cluster time (`until`).
            cache.insert(&message, &response, Validity { on: 0, until: None });
            cache.allow_until(now + REDIRECT_TTL_NS, self.suspended.ns);
        }
        // `has_read_cache` enables the kernel read cache.
        if !replica.config().has_read_cache {
            return replica.track_invalidations(false);
        }
        let lease_and_cluster_time = (replica.lease_until(), replica.applied_time_ms());
        if lease_and_cluster_time == self.lease_and_cluster_time && !replica.has_cache_updates() {
            return;
        }
        self.lease_and_cluster_time = lease_and_cluster_time;
        let Some(mut cache) = endpoint.read_cache() else { return };
        if !replica.is_leading() {
            // Another leader may accept writes from now on.
            if std::mem::take(&mut self.was_leader) {
                cache.allow_until(0, 0);
                cache.clear();
            }
            return replica.track_invalidations(false);
        }
        self.was_leader = true;
        if !cache.is_empty() {
            replica.take_invalidations(&mut self.invalidations);
            if self.invalidations.all || now > self.last_read_at + IDLE_NS {
                cache.clear();
            }
            self.invalidations.keys.sort_unstable();
            self.invalidations.keys.dedup();
            let before = cache.len();
            // Disable the cache while entries are refreshed. Otherwise a client could read a new value from
            // one entry and then a stale value from another.
            if !self.invalidations.keys.is_empty() && before > 1 {
                cache.allow_until(0, 0);
            }
            for key in &self.invalidations.keys {
                cache.invalidate(*key, &mut |query, response| replica.cacheable_response(query, response));
            }
            replica.on_cache_invalidated(now, before - cache.len());
        }
        for CacheFill { by: client, message } in replica.take_cache_fills() {
            self.last_read_at = now;
            cache.admit(client);
            let mut response = Vec::new();
            let validity = replica.cacheable_response(&message, &mut response);
            let has_collision = validity.is_some_and(|validity| cache.insert(&message, &response, validity));
            if has_collision && !replica.on_cache_collision() {
                break;
            }
        }
        // Removes the entries that would expire before the lease does.
        if cache.has_expiring() {
            cache.expire(replica.time_ms_at(replica.lease_until()));
        }
        let is_empty = cache.is_empty();
        replica.track_invalidations(!is_empty);
        cache.allow_until(if is_empty { 0 } else { replica.lease_until() }, self.suspended.ns);
    }

    /// Tells the replica about cache hits, so that it renews its lease.
    pub(crate) fn poll_hits(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &mut Replica<impl StateMachine>,
        now: u64,
    ) {
        if replica.config().has_read_cache && endpoint.read_cache().is_some_and(|mut cache| cache.take_hit())
        {
            self.last_read_at = now;
            replica.on_cache_hit();
        }
    }
}

/// The tolerance for clock jitter. If the boot clock advances by this much more than the monotonic clock, the host was suspended.
const JITTER_NS: u64 = 5_000_000;

/// The total time for which the host has been suspended.
#[derive(Debug, Default)]
pub(super) struct SuspendTime {
    ns: u64,
}

impl SuspendTime {
    /// Returns whether the host was suspended since the last call.
    pub(crate) fn update(&mut self, ns: u64) -> bool {
        let was_suspended = ns > self.ns + JITTER_NS;
        self.ns = if was_suspended { ns } else { self.ns.min(ns) };
        was_suspended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspend_is_detected_once() {
        const MS: u64 = 1_000_000;
        let mut suspended = SuspendTime::default();
        let readings = [7000 * MS, 7003 * MS, 7000 * MS, 7004 * MS, 7200 * MS, 7200 * MS];
        assert_eq!(readings.map(|ns| suspended.update(ns)), [true, false, false, false, true, false]);
    }
}
