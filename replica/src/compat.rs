//! Names from earlier releases. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use electrode::endpoint::{Endpoint, Validity};
use electrode::types::{OpNumber, ReplicaId};

use crate::client::node_status::Leaving;
use crate::client::read_batch::ReadBatcher;
use crate::client::session::Session;
use crate::config::key_file::KeyIds;
use crate::core::log::Log;
use crate::core::plant::PlantedBug;
use crate::core::reply_counters::{Outcome, ReplyCounters};
use crate::core::service::Service;
use crate::core::snapshot::SnapshotStream;
use crate::core::stages::{Histogram, Stages};
use crate::core::{
    CacheFill, ChangeProgress, EventFields, Replica, ReplicaConfig, ReplicaEvent, ReplicaMeta, Voters,
    Warning,
};
use crate::digest::HashChain;
use crate::node::driver::Driver;
use crate::node::local::{LocalClient, LocalTransport};
use crate::node::metrics::{Metrics, Monitor};
use crate::node::settings::SettingsSource;
use crate::storage::disk::Stepper;
use crate::wire::address::{MemberAddress, MemberAddresses};
use crate::wire::batch::BatchEntry;
use crate::wire::message::{ClientReply, ClientRequest, ReadBatch};
use crate::wire::peer::PeerMessage;
use crate::{
    Builder, Change, ClusterConfig, DriverError, Invalidations, Membership, MembershipError, Node, Notice,
    RawNode, RequestKind, StateMachine,
};

pub(crate) mod root {
    pub use crate::{
        CacheKey as Ground, Factory as Maker, Invalidations as Changes,
        RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX, RequestKind as Verb,
    };
}

pub(crate) mod client {
    pub use crate::client::{is_transient as is_passing, read_batch as rows};
}

pub(crate) mod client_read_batch {
    pub use crate::client::read_batch::ReadBatcher as Rows;
}

pub(crate) mod key_file_edit {
    pub use crate::config::key_file::edit::{apply_step as take, write_client_keys as give_clients};
}

pub(crate) mod core {
    pub use crate::core::{
        CacheFill as Asked, ChangeProgress as VoteChange, ChangeRejection as Obstacle, EventFields as About,
        ReplicaEvent as News, ReplicaMeta as Past, StoredState as Memory, ViewChangeReason as Departure,
        Voters as Electorate, WaitReason as Waits, reply_counters as tally,
    };
    pub use crate::wire::compat::RECONFIGURABLE as CHANGEABLE;
}

pub(crate) mod core_large {
    pub use crate::core::large::{ReassemblyBuffers as Assemblies, WINDOW_FRAGMENTS as WINDOW_PARTS};
}

pub(crate) mod core_reply_counters {
    pub use crate::core::reply_counters::ReplyCounters as Tally;
}

pub(crate) mod core_stages {
    pub use crate::core::stages::Histogram as Times;
}

pub(crate) mod digest {
    pub use crate::digest::HashChain as Chain;
}

pub(crate) mod node {
    pub use crate::client::{node_status as process, status_client};
    pub use crate::node::metrics as vitals;

    /// The settings of cluster.toml.
    pub mod config {
        pub use crate::config::*;
    }

    /// The key file of a group.
    pub mod key_file {
        pub use crate::config::key_file::*;

        /// Reloading the key file.
        pub mod reload {
            pub use crate::node::key_source::KeySource;
        }
    }

    /// Opens a member whose driver the caller runs.
    pub mod opening {
        pub use crate::node::startup::open::{OpenError, Opened};

        /// A builder that stops before it starts a thread.
        pub type Opening = crate::Builder<Opened>;
    }

    /// The released names of the local transport.
    pub mod hatch {
        pub use crate::node::local::{LocalClient as Place, LocalTransport as Hatch};
    }
}

pub(crate) mod node_driver {
    pub use crate::node::driver::NoticeCallback as Operator;
}

pub(crate) mod node_metrics {
    pub use crate::node::metrics::Metrics as Vitals;
}

pub(crate) mod storage {
    pub use crate::storage::{IfEmpty as Empty, open_with_kernel_log as open_beside};
}

pub(crate) mod testing {
    pub use crate::testing::{assert_deterministic as same, assert_invalidations as repeats};
}

pub(crate) mod wire {
    pub use crate::wire::address as place;
}

pub(crate) mod wire_address {
    pub use crate::wire::address::{MemberAddress as Place, MemberAddresses as Places};
}

pub(crate) mod wire_message {
    pub use crate::wire::message::{
        CHUNK_HEADER_BYTES as COPY_HEADER_BYTES, COMMAND_OVERHEAD as TRAVEL_BYTES,
        ChangeAddress as ChangePlace, ChangeReply as VoteAnswer, ChangeStatus as Standing,
        FRAGMENT_HEADER_BYTES as PART_HEADER_BYTES, Fragment as Part, FragmentAck as Have,
        MemberList as Roster, PEER_MESSAGE_OVERHEAD as PEER_MESSAGE_ROOM, ReadBatch as Row,
        ReadBatchReply as RowReply, SnapshotChunk as CopyPart, SnapshotRequest as GetCopy,
        TAG_CHANGE_ADDRESS as TAG_CHANGE_PLACE, TAG_CHANGE_REPLY as TAG_VOTE_CHANGE,
        TAG_FRAGMENT as TAG_PART, TAG_FRAGMENT_ACK as TAG_HAVE, TAG_MEMBER_LIST as TAG_ROSTER,
        TAG_READ_BATCH as TAG_ROW, TAG_READ_BATCH_REPLY as TAG_ROW_REPLY, TAG_SNAPSHOT_CHUNK as TAG_COPY,
        TAG_SNAPSHOT_REQUEST as TAG_GET_COPY, WINDOW_FRAGMENTS as WINDOW_PARTS,
        fragment_bytes_max as part_bytes_max,
    };
}

pub(crate) mod client_socket {
    pub use crate::client::socket::is_transient as is_passing;
}

pub(crate) mod client_status_client {
    pub use crate::client::status_client::RESPONSE_TIMEOUT as ANSWER_TIMEOUT;
}

#[cfg(feature = "simulation")]
pub(crate) mod simulate {
    pub use crate::simulate::{fault_profile as weather, run_workload as run_in, scenario as story};
}

#[cfg(feature = "simulation")]
pub(crate) mod simulate_fault_profile {
    pub use crate::simulate::fault_profile::{FaultProfile as Weather, Timeouts as Times};
}

#[cfg(feature = "simulation")]
pub(crate) mod simulate_scenario {
    pub use crate::simulate::scenario::{
        Failure as Spoiled, ParseError as StoryError, Scenario as Story, ScenarioResult as Told,
    };
}

#[cfg(feature = "simulation")]
pub(crate) mod simulate_workload {
    pub use crate::simulate::workload::Response as Answer;
}

pub(crate) mod core_plant {
    pub use crate::core::plant::{
        PlantedBug as Plant, PlantedBugs as Plants, UnknownPlantedBug as UnknownPlant,
    };
}

// Earlier releases implement `Drop` for this type. A field's own `Drop` unlocks the directory.
impl Drop for crate::storage::files::RealFiles {
    fn drop(&mut self) {}
}

#[doc(hidden)]
#[rustfmt::skip]
impl<N> Builder<N> {
    pub fn answers_again(self, read_cache: bool) -> Self { self.read_cache(read_cache) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl node::opening::Opening {
    pub fn new(group: impl Into<crate::Group>, id: u8) -> Self { Self::with_factory(group.into(), id, None) }
    #[must_use]
    pub fn keys(mut self, keys: Option<crate::node::key_source::KeySource>) -> Self { self.open.keys = keys; self }
    pub fn open(self) -> Result<node::opening::Opened, crate::OpenError> { self.open.open() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ClusterConfig {
    pub fn place(&self, replica: usize) -> String { self.display_address(replica) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Membership {
    pub fn add(&mut self, member: usize) -> Result<Change, MembershipError> { self.promote(member) }
    pub fn remove(&mut self, member: usize) -> Result<Change, MembershipError> { self.demote(member) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<A> Node<A> {
    pub fn renew_keys(&self) { self.reload_keys() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl RawNode {
    pub fn renew_keys(&self) { self.reload_keys() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReadBatcher {
    pub fn are_for(&self, member: usize, now: Instant) -> bool { self.is_enabled_for(member, now) }
    pub fn keep(&mut self, member: usize, payload: &[u8], now: Instant) -> bool { self.try_buffer(member, payload, now) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::client::session::Group {
    pub fn beside(self, member: usize) -> Self { self.with_local_member(member) }
    pub fn part_bytes_max(&self) -> usize { self.fragment_bytes_max() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<C> Session<C> {
    pub fn ask_now(&mut self, group: &crate::client::session::Group, leader: usize, now: Instant) -> bool { self.redirect(group, leader, now) }
    pub fn beside(self, member: usize) -> Self { self.with_local_member(member) }
    pub fn pull_bytes(&self) -> Option<usize> { self.download_bytes() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<M: StateMachine> Replica<M> {
    pub fn on_get_copy(&mut self, now: u64, from: std::net::SocketAddr, request: crate::wire::message::SnapshotRequest) { self.on_backup_request(now, from, request) }
    pub fn on_have(&mut self, now: u64, from: std::net::SocketAddr, have: crate::wire::message::FragmentAck) { self.on_fragment_ack(now, from, have) }
    pub fn on_part(&mut self, now: u64, from: std::net::SocketAddr, fragment: crate::wire::message::Fragment<'_>) { self.on_fragment(now, from, fragment) }
    pub fn answers(&self) -> &ReplyCounters { self.reply_counters() }
    pub fn change_place(&mut self, now: u64, member: ReplicaId, from: Option<SocketAddr>, to: SocketAddr, dry_run: bool) -> ChangeProgress { self.change_address(now, member, from, to, dry_run) }
    pub fn electorate(&self) -> Voters { self.voters() }
    pub fn electorate_at(&self, op: OpNumber) -> Voters { self.voters_at(op) }
    pub fn hand_over(&mut self, now: u64) -> bool { self.transfer_leadership(now) }
    pub fn has_news_for_kernel(&self) -> bool { self.has_cache_updates() }
    pub fn is_led(&self) -> bool { self.is_normal() }
    pub fn is_silent(&self, member: ReplicaId) -> bool { self.is_unreachable(member) }
    pub fn on_crowded(&mut self) -> bool { self.on_cache_collision() }
    pub fn on_forgotten(&mut self, now: u64, entries: usize) { self.on_cache_invalidated(now, entries) }
    pub fn on_repeated(&mut self) { self.on_cache_hit() }
    pub fn places(&self) -> &MemberAddresses { self.addresses() }
    pub fn repeat(&self, request: &[u8], response: &mut Vec<u8>) -> Option<Validity> { self.cacheable_response(request, response) }
    pub fn sends_trains(&self) -> bool { self.sends_gso() }
    pub fn set_pace(&mut self, change: impl FnOnce(&mut ReplicaConfig)) { self.update_config(change) }
    pub fn set_reach(&mut self, payload_bytes: usize) { self.set_path_payload_bytes(payload_bytes) }
    pub fn stages(&self) -> &Stages { self.latencies() }
    pub fn take_changes(&mut self, invalidations: &mut Invalidations) { self.take_invalidations(invalidations) }
    pub fn take_questions(&mut self) -> Vec<CacheFill> { self.take_cache_fills() }
    pub fn take_referral(&mut self) -> Option<(CacheFill, Vec<u8>)> { self.take_redirect() }
    pub fn watch_changes(&mut self, enabled: bool) { self.track_invalidations(enabled) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReplicaConfig {
    pub fn everybody(&self) -> usize { self.member_count() }
    pub fn part_bytes_max(&self) -> usize { self.fragment_bytes_max() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReplicaEvent {
    pub fn about(&self) -> EventFields { self.fields() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReplicaMeta {
    pub fn be_of(&mut self, cluster_id: u64) { self.set_cluster_id(cluster_id) }
    pub fn begin_life(&mut self, previous: u32, incarnation: u32) { self.record_incarnation(previous, incarnation) }
    pub fn electorate(&self) -> Option<Voters> { self.voters() }
    pub fn forgot(&self) -> bool { self.needs_recovery() }
    pub fn founding(&self) -> u64 { self.cluster_id() }
    pub fn lose_log(&mut self) { self.mark_log_incomplete() }
    pub fn met(&self, peer: ReplicaId) -> u32 { self.peer_incarnation(peer) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Voters {
    pub fn founders(members: usize) -> Self { Self::initial(members) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Warning {
    pub fn about(&self) -> EventFields { self.fields() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Log {
    pub fn electorate_at(&self, op: OpNumber) -> Option<Voters> { self.voters_at(op) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl PlantedBug {
    pub fn needs_story(self) -> bool { self.needs_scenario() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReplyCounters {
    pub fn each(&self) -> impl Iterator<Item = (RequestKind, Outcome, u64)> { self.iter() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<M: StateMachine> Service<M> {
    pub fn electorate(&self) -> Option<Voters> { self.voters() }
    pub fn places(&self) -> &MemberAddresses { self.addresses() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl SnapshotStream {
    pub fn as_read(bytes: &bytes::Bytes) -> Self { Self::incremental(bytes) }
    pub fn portion(&mut self, offset: u64, bytes: usize) -> Option<Bytes> { self.read_at(offset, bytes) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Histogram {
    pub fn note(&mut self, ns: u64) { self.record(ns) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl HashChain {
    pub fn piece(self, bytes: &[u8]) -> Self { self.chunk(bytes) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<M: StateMachine> Driver<M> {
    pub fn has_acted(&self) -> bool { self.all_actions_executed() }
    pub fn change_place(&mut self, member: ReplicaId, to: SocketAddr, dry_run: bool) -> ChangeProgress { self.change_address(member, to, dry_run) }
    pub fn depart(&mut self, abort: &AtomicBool) -> Result<(), DriverError> { self.shut_down(abort) }
    pub fn follow_settings(&mut self, settings: SettingsSource) { self.set_settings_source(settings) }
    pub fn guide(&mut self, clients: crate::client::session::Group) { self.register_clients(clients) }
    pub fn hand_over(&mut self) -> bool { self.transfer_leadership() }
    pub fn leaves_as(&mut self, leaving: Arc<Mutex<Leaving>>) { self.set_leaving(leaving) }
    pub fn locate(&mut self, configured: Vec<SocketAddr>) -> electrode::Result<Vec<String>> { self.set_addresses(configured) }
    pub fn open_hatch(&mut self, busy_poll: Duration) -> Result<LocalTransport, DriverError> { self.open_local_transport(busy_poll) }
    pub fn renew_from(&mut self, keys: Option<crate::node::key_file::reload::KeySource>) { self.set_key_source(keys) }
    pub fn show(&mut self, monitor: Monitor) { self.set_monitor(monitor) }
    pub fn tell(&mut self, callback: impl FnMut(Notice<'_>) + Send + 'static) { self.set_notice_callback(callback) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::node::key_source::KeySource {
    pub fn held(&self) -> &KeyIds { self.key_ids() }
    pub fn renew(&mut self, endpoint: &mut Endpoint) -> Option<Result<String, String>> { self.reload(endpoint) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl LocalClient {
    pub fn look_time(&self) -> Option<Duration> { self.busy_poll_time() }
    pub fn receive_at_once(&mut self) -> Option<Vec<u8>> { self.try_receive_inline() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl LocalTransport {
    pub async fn hand_out<F: Future>(self, yield_now: fn() -> F) { self.dispatch_responses(yield_now).await }
    pub fn place(&self) -> LocalClient { self.connect() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Monitor {
    pub fn look(&self, timeout: Duration) -> Option<Metrics> { self.sample(timeout) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Stepper {
    pub fn keep_house(&self) -> bool { self.run_housekeeping() }
    pub fn rest(&self) { self.sync_background() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl MemberAddresses {
    pub fn learn<'a>(&mut self, entries: impl IntoIterator<Item = &'a MemberAddress>) -> bool { self.merge(entries) }
    pub fn locate(&self, listed: &[SocketAddr]) -> Vec<SocketAddr> { self.resolve(listed) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> BatchEntry<'a> {
    pub fn place(&self) -> Option<MemberAddress> { self.member_address() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> ClientReply<'a> {
    pub const ALONE: &'static [u8] = Self::NO_QUORUM;
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> ReadBatch<'a> {
    pub fn takes(request: &ClientRequest<'_>) -> bool { Self::accepts(request) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl PeerMessage {
    pub fn is_of_its_moment(&self) -> bool { self.needs_replay_protection() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::core::batcher::Batcher {
    pub fn next_holds_part(&self) -> bool { self.next_has_fragment() }
}

#[cfg(feature = "simulation")]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulate::scenario::Scenario {
    pub fn plant(&self) -> crate::core::plant::PlantedBug { self.planted_bug() }
    pub fn tell(&self, seed: u64, bugs: crate::core::plant::PlantedBugs, application: crate::simulate::scenario::Application) -> crate::simulate::scenario::ScenarioResult { self.run(seed, bugs, application) }
}
