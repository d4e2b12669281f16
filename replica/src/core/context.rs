//! The context shared by all components: configuration, time and the output queue.

use std::borrow::Cow;
use std::net::SocketAddr;

use bytes::BytesMut;
use electrode::types::{ReplicaId, ReplicaSet};

use super::action::{Action, Warning};
use super::arena::Arena;
use super::config::ReplicaConfig;
use super::events::ReplicaEvent;
use super::log::LogEntry;
use super::output::Output;
use super::plant::PlantedBug;
use super::reply_counters::ReplyCounters;
use super::status::Counters;
use super::stored_batches::StoredBatches;
use crate::machine::catch_app_panic;
use crate::wire::address::{ENTRIES_PER_REPLY, MemberAddress};
use crate::wire::peer::PeerMessage;

/// A deadline that never comes.
pub(crate) const NEVER: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Context {
    pub config: ReplicaConfig,
    /// Monotonic nanoseconds.
    pub now: u64,
    /// Unix time; 0 if it is unknown.
    pub wall_clock_ms: u64,
    /// The permanently removed members, to which nothing is sent (M9).
    pub removed: ReplicaSet,
    /// A random ID of this process start. See [`Starts::current`](super::identity::Starts::current).
    pub start_id: u64,
    /// The peers that have completed the handshake. Messages that carry a view are not sent to other peers,
    /// which might mistake this process for an earlier incarnation.
    pub admitted: ReplicaSet,
    /// A restarted replica takes part in no view until it has completed the handshake with all peers, or until this time (D7).
    pub awaits_peers_until: Option<u64>,
    /// Whether this replica, as leader, relies on the members' lease grants (L12).
    pub uses_lease: bool,
    /// Set once a snapshot has written `Some(None)` or `Some(())` as `None` (M17).
    pub has_lost_some: std::sync::Arc<std::sync::atomic::AtomicBool>,
    /// The name of this member's application, if it has one (M18).
    pub application: Option<String>,
    /// Whether a differing hash proves that two states differ, whatever their responses (H1).
    pub hash_suffices: bool,
    /// The latest failure of the state machine that the driver has not reported.
    pub failure: Option<String>,
    pub counters: Counters,
    /// A counter that [`Counters`] cannot take without breaking its API.
    pub leader_failures: u64,
    pub responses: ReplyCounters,
    /// The allocator for log entries and queued reads.
    pub payloads: Arena,
    pub stored_batches: StoredBatches,
    pub output: Output,
}

impl Context {
    pub(crate) fn new(now: u64, config: ReplicaConfig) -> Self {
        let (counters, responses, payloads, output) = Default::default();
        let removed = config.meta.addresses.removed().without(config.me);
        Self {
            start_id: config.meta.starts.current(),
            admitted: ReplicaSet::EMPTY,
            awaits_peers_until: None,
            uses_lease: config.lease_grant_ns > 0,
            has_lost_some: Default::default(),
            application: None,
            hash_suffices: false,
            config,
            now,
            removed,
            wall_clock_ms: 0,
            failure: None,
            counters,
            leader_failures: 0,
            responses,
            payloads,
            stored_batches: StoredBatches::default(),
            output,
        }
    }

    /// Advances the time to `now`. The time never decreases, even if the driver's clock does.
    pub(crate) fn advance(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    /// Returns whether `at` is at most `window_ns` ago. Returns false for [`NEVER`].
    pub(crate) fn is_within(&self, at: u64, window_ns: u64) -> bool {
        at != NEVER && at >= self.now.saturating_sub(window_ns)
    }

    /// Returns whether a test has enabled the deliberate bug `bug`.
    pub(crate) fn planted(&self, bug: PlantedBug) -> bool {
        self.config.plants.has(bug)
    }

    /// Counts an input that belongs to another view, role or incarnation.
    pub(crate) fn ignore(&mut self) {
        self.counters.ignored += 1;
    }

    pub(crate) fn push(&mut self, action: Action) {
        self.output.push(action);
    }

    /// Returns a batch of the log with its real payload. If that is unreadable, the driver stops before any later action.
    pub(crate) fn load(&mut self, entry: &LogEntry) -> Option<LogEntry> {
        let loaded = self.stored_batches.load(entry).map(Cow::into_owned);
        loaded.map_err(|fatal| self.push(Action::Fatal(fatal))).ok()
    }

    /// Queues an event for the operator's log.
    pub(crate) fn report(&mut self, event: ReplicaEvent) {
        self.push(Action::Report(event));
    }

    pub(crate) fn warn(&mut self, warning: Warning) {
        self.push(Action::Warn(warning));
    }

    /// Runs application code on a request that is not logged. A panic there must fail only that request.
    #[inline]
    pub(crate) fn catch_panic<T>(&mut self, inspect: impl FnOnce() -> T) -> Option<T> {
        catch_app_panic(inspect)
            .map_err(|cause| self.failure = Some(format!("rejected a request, because {cause}")))
            .ok()
    }

    /// Whether clients must not learn a logged address (M12). If it was in the data directory at the start, this
    /// process may be a copy, and the address that of the original group. Only the member's handshake rules that out.
    pub(crate) fn withholds(&self, entry: &MemberAddress) -> bool {
        let MemberAddress { member, address, .. } = *entry;
        !self.admitted.with(self.config.me).contains(member)
            && !self.removed.contains(member)
            && self.config.meta.addresses.get(member).is_some_and(|stored| stored.address == address)
            && !self.planted(PlantedBug::AllStoredAddressesAdvertised)
    }

    /// Encodes as many logged addresses as fit any reply to a client.
    pub(crate) fn encode_addresses<'a>(&self, entries: impl Iterator<Item = &'a MemberAddress>) -> Vec<u8> {
        let encode =
            |entry: &MemberAddress| if self.withholds(entry) { entry.blank().bytes() } else { entry.bytes() };
        entries.take(ENTRIES_PER_REPLY).flat_map(encode).collect()
    }

    pub(crate) fn send(&mut self, to: ReplicaId, message: PeerMessage) {
        let participates = self.admitted.contains(to) && self.awaits_peers_until.is_none();
        if !self.removed.contains(to) && (participates || message.view().is_none()) {
            self.push(Action::Send { to, message });
        }
    }

    pub(crate) fn broadcast(&mut self, message: &PeerMessage) {
        self.config.others().iter().for_each(|to| self.send(to, message.clone()));
    }

    /// Sends a Hello with the configuration hash and storage ID. It also serves as a ping, and makes
    /// the peer resend its info message.
    pub(crate) fn send_hello(&mut self, to: ReplicaId) {
        self.send(to, PeerMessage::hello(self.config.config_hash, self.config.storage_id));
    }

    /// Queues a datagram of at most `bytes_max` for a client.
    pub(crate) fn send_datagram(
        &mut self,
        to: SocketAddr,
        bytes_max: usize,
        write: impl FnOnce(&mut BytesMut),
    ) {
        self.output.push_reply(to, bytes_max, write);
    }
}
