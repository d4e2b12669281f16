//! What a state machine returns for a watcher's query.

use super::CacheKey;

/// The result of [`App::watch`](crate::App::watch). `R` is the response, and `Q` the query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes<R = Vec<u8>, Q = Vec<u8>> {
    /// Something has changed after the query's cursor.
    Ready {
        /// What the watcher receives.
        response: R,
        /// The query with which the watcher continues. Its cursor must follow what `response` reports.
        next: Q,
    },
    /// Nothing has changed after the query's cursor. The member runs the query again once this key is invalidated.
    Pending(CacheKey),
    /// This query cannot be watched. The watcher gets [`Reason::WatchRefused`](crate::Reason::WatchRefused).
    Refused,
}
