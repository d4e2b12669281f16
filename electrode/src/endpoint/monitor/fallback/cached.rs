//! Evidence about the responses of the kernel read cache, for each client.
//!
//! Once a client has retried a request, the program records one of the requests that it serves to that client. If the
//! client retries that one, the program's response has vanished. The socket then answers that client until the next
//! check. A new request shows that its responses arrive, and another retry of the sample that they do not.

use std::collections::BTreeMap;

use super::{Fallback, Via};
use crate::backend::CacheTable;
use crate::read_cache::SAMPLE_WANTED;

/// A response has arrived if this many checks find its request not retried, which takes at least a second.
const RETRY_CHECKS: u8 = 3;
/// A client that is silent for this many checks is no longer reported, because it has probably closed its socket.
const SILENT_CHECKS: u16 = 20;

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
    /// The requests that the socket has answered since the sample was retried, less the retries.
    new_requests: i64,
}

impl CachedReplies {
    /// Records that the socket has answered the client at `index` of the allowlist. Returns whether the program may
    /// answer it from now on.
    pub(crate) fn on_answered(&mut self, index: usize) -> bool {
        self.clients.get_mut(&index).is_none_or(|client| {
            client.new_requests += 1;
            client.fallback.via() == Via::Program
        })
    }

    pub(crate) fn have_failed(&self) -> bool {
        self.have_failed
    }

    pub(crate) fn on_retry(&mut self, kernel: &mut dyn CacheTable, index: usize, fingerprint: u64) {
        let client = self.clients.entry(index).or_insert_with(|| {
            kernel.set_sample(index, SAMPLE_WANTED);
            Client::default()
        });
        client.new_requests -= 1;
        if fingerprint == client.retried {
            client.fallback.record(Via::Socket, false);
        } else if fingerprint == kernel.sample(index) {
            client.fallback.record(Via::Program, false);
            (client.retried, client.checks, client.new_requests) = (fingerprint, 0, -1);
            kernel.revoke(index);
            kernel.set_sample(index, SAMPLE_WANTED);
        }
    }

    pub(crate) fn on_check(&mut self, kernel: &mut dyn CacheTable) {
        self.clients.retain(|index, client| {
            if client.new_requests > 0 {
                client.new_requests = 0;
                client.fallback.record(Via::Socket, true);
            }
            client.fallback.on_check();
            client.checks += u8::from(kernel.sample(*index) != SAMPLE_WANTED);
            if client.checks < RETRY_CHECKS {
                // The count returns to zero when the finding is forgotten.
                return client.fallback.idle_checks > 0;
            }
            client.fallback.record(Via::Program, true);
            client.checks = 0;
            kernel.set_sample(*index, SAMPLE_WANTED);
            !client.fallback.is_healthy()
        });
        self.have_failed = self
            .clients
            .values()
            .any(|client| client.fallback.has_failed() && client.fallback.idle_checks < SILENT_CHECKS);
    }
}
