//! Evidence about the responses of the kernel read cache, for each client.
//!
//! Once a client has retried a request, the program records one of the requests that it serves to that client. If the
//! client retries that one, the program's response has vanished. The socket answers every retry, so a further retry
//! shows that the socket's response has vanished too.

use std::collections::BTreeMap;

use super::{Fallback, State, Via};
use crate::backend::CacheTable;
use crate::read_cache::SAMPLE_WANTED;

/// A response has arrived if this many checks find its request not retried, which takes at least a second.
const RETRY_CHECKS: u8 = 3;

/// The clients that have retried recently. The key is the index in the allowlist, which bounds their number.
#[derive(Debug, Default)]
pub(in crate::endpoint) struct CachedReplies {
    clients: BTreeMap<usize, Client>,
    have_failed: bool,
}

#[derive(Debug, Default)]
struct Client {
    fallback: Fallback,
    /// The latest sample that the client has retried.
    retried: u64,
    /// The number of checks that have seen the current sample.
    checks: u8,
}

impl CachedReplies {
    /// Returns whether the socket must answer the client at `index` of the allowlist.
    pub fn needs_socket(&self, index: usize) -> bool {
        self.clients.get(&index).is_some_and(|client| matches!(client.fallback.state, State::Socket { .. }))
    }

    pub fn have_failed(&self) -> bool {
        self.have_failed
    }

    pub fn on_retry(&mut self, kernel: &mut dyn CacheTable, index: usize, fingerprint: u64) {
        let client = self.clients.entry(index).or_insert_with(|| {
            kernel.set_sample(index, SAMPLE_WANTED);
            Client::default()
        });
        if fingerprint == client.retried {
            client.fallback.record(Via::Socket, false);
        } else if fingerprint == kernel.sample(index) {
            // A whole timeout has passed without another retry of the previous sample.
            client.fallback.record(Via::Socket, true);
            client.fallback.record(Via::Program, false);
            (client.retried, client.checks) = (fingerprint, 0);
            if self.needs_socket(index) {
                kernel.revoke(index);
            }
            kernel.set_sample(index, SAMPLE_WANTED);
        }
    }

    pub fn on_check(&mut self, kernel: &mut dyn CacheTable) {
        self.clients.retain(|index, client| {
            client.fallback.on_check();
            client.checks += u8::from(kernel.sample(*index) != SAMPLE_WANTED);
            if client.checks < RETRY_CHECKS {
                // The count returns to zero when the finding is forgotten.
                return client.fallback.idle_checks > 0;
            }
            client.fallback.record(Via::Socket, true);
            client.fallback.record(Via::Program, true);
            client.checks = 0;
            kernel.set_sample(*index, SAMPLE_WANTED);
            !client.fallback.is_healthy()
        });
        self.have_failed = self.clients.values().any(|client| client.fallback.has_failed());
    }
}
