//! Names from earlier releases. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

use std::path::Path;

use crate::Interface;
use crate::config::EndpointConfig;
use crate::cpu_yield::CpuYield;
use crate::endpoint::{Endpoint, ReadCache, Refresh, Validity};
use crate::read_cache::{CacheEntry, ReadBatch};
use crate::types::{OpNumber, ReplicaSet};

pub(crate) mod root {
    pub use crate::{
        PersistRequest as Keeping, WakePolicy as Patience, cpu_yield as courtesy, pinned_log as kept,
        read_cache as answers,
    };
}

pub(crate) mod abi {
    pub use crate::abi::{
        ACK_EPOCH_SHIFT as VOTE_EPOCH_SHIFT, ACK_OP_BITS as VOTE_OP_BITS, ACK_OP_SHIFT as VOTE_OP_SHIFT,
    };
    pub use crate::abi::{FLAG_PADDED as FLAG_FILLED, GSO_SEGMENTS_MAX as TRAIN_MAX};
}

pub(crate) mod clock {
    pub use crate::clock::yield_was_contended as gave_way;
}

pub(crate) mod cpu_yield {
    pub use crate::cpu_yield::CpuYield as Courtesy;
}

pub(crate) mod endpoint {
    pub use crate::endpoint::PlantedBugs as Plants;
    pub use crate::endpoint::{
        PersistRequest as Keeping, ReadCache as Answers, Refresh as Again, Validity as Rests,
        WakePolicy as Patience,
    };
}

pub(crate) mod pinned_log {
    pub use crate::pinned_log::{PinnedLog as KeptLog, is_bpffs_mounted as has_place};
}

pub(crate) mod read_cache {
    pub use crate::read_cache::{
        BATCH_BYTES_MAX as ROW_BYTES_MAX, BATCH_MARK as ROW_MARK, CacheEntry as Answer, ClientHash as Caller,
        FROM_KERNEL as TOLD_BY_KERNEL, QUERY_BYTES_MAX as QUESTION_BYTES_MAX,
        QUERY_HEADER_BYTES as ASK_BYTES, Query as Question, RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX,
        RESPONSE_HEADER_BYTES as TOLD_BYTES, ReadBatch as Row, slots as places,
    };
}

pub(crate) mod rules {
    pub use crate::rules::{
        AckDecision as Vote, QuorumStatus as Tally, ack_decision as vote_decision, admit_ack as admit_voter,
    };
    pub use crate::rules::{Progress as News, progress as news};
    pub use crate::rules::{check_slot as room, is_expected_incarnation as incarnation_counts};
}

pub(crate) mod udp_offload {
    pub use crate::udp_offload::{
        attach_buffer as make_room, segment_size as segment_of, set_gro as take_joined,
        set_segment_size as cut_into,
    };
}

pub(crate) mod words {
    pub use crate::words::{ack_senders as voters_of, ack_word as vote_word, ack_word_is_for as vote_is_for};
}

#[cfg(feature = "simulation")]
pub(crate) mod simulation {
    pub use crate::simulation::{CacheTable as Answering, LeaderProgress as Heard};
}

#[cfg(ebpf)]
pub(crate) mod inspect {
    pub use crate::inspect::{AttachedEndpoint as Installed, attached_endpoints as installed};
}

pub(crate) mod model {
    pub use crate::model::PlantedBugs as Plants;
}

#[cfg(target_os = "linux")]
pub(crate) mod probe {
    pub use crate::probe::{CapabilityStatus as Need, MIN_KERNEL_VERSION as FLOOR};
}

#[doc(hidden)]
#[rustfmt::skip]
impl Interface {
    pub fn carrying(config: &EndpointConfig) -> crate::Result<Self> { Self::for_endpoint(config) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl CpuYield {
    pub fn offers(&self) -> u64 { self.yields() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Endpoint {
    pub fn answers(&mut self) -> Option<ReadCache<'_>> { self.read_cache() }
    pub fn ask_tails(&mut self, number: u64, targets: ReplicaSet) -> crate::Result<OpNumber> { self.request_tails(number, targets) }
    pub fn earlier_life_ends_ns(&self) -> u64 { self.previous_incarnation_expiry_ns() }
    pub fn held(&self) -> OpNumber { self.last_op() }
    pub fn keep_log(&mut self, log: &Path) -> crate::Result<()> { self.pin_log(log) }
    pub fn keeps_log(&self) -> bool { self.is_log_pinned() }
    pub fn mistakes_vlans(&self) -> bool { self.accepts_foreign_vlans() }
    pub fn payload_bytes_whole(&self) -> usize { self.path_payload_bytes() }
    pub fn reached_by_carrier(&self) -> ReplicaSet { self.reached_by_broadcast() }
    pub fn send_trains(&mut self, enabled: bool) { self.set_gso(enabled) }
    pub fn set_narrow(&mut self, members: ReplicaSet, payload_bytes: usize) { self.set_mtu_black_holes(members, payload_bytes) }
    pub fn takes_trains(&self) -> bool { self.supports_gso() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl ReadCache<'_> {
    pub fn changed(&mut self, key: u64, refresh: &mut Refresh<'_>) { self.invalidate(key, refresh) }
    pub fn end_sometime(&self) -> bool { self.has_expiring() }
    pub fn keep(&mut self, request: &[u8], response: &[u8], validity: Validity) -> bool { self.insert(request, response, validity) }
    pub fn pass_time(&mut self, now: u64) { self.expire(now) }
    pub fn were_given(&mut self) -> bool { self.take_hit() }
}

#[cfg(all(feature = "fabric", target_os = "linux"))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::fabric::Fabric {
    pub fn cut_apart(&self, i: usize) -> Result<(), crate::fabric::FabricError> { self.disable_gso(i) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl CacheEntry {
    pub fn to(&self, message: &[u8]) -> Option<Vec<u8>> { self.respond_to(message) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> ReadBatch<'a> {
    pub fn answered(self, responses: Vec<u8>, response: &[u8]) -> Option<Vec<u8>> { self.append_response(responses, response) }
    pub fn question_at(self, offset: usize) -> Option<(&'a [u8], Option<usize>)> { self.query_at(offset) }
}

#[cfg(all(feature = "simulation", ebpf))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulation::TestHook {
    pub fn takes(self, frame: &[u8]) -> bool { self.accepts(frame) }
}

#[cfg(all(feature = "simulation", ebpf))]
#[doc(hidden)]
#[rustfmt::skip]
impl crate::simulation::Bytecode {
    pub fn meet_carrier(&self) { self.count_template() }
    pub fn miss(&self, op: crate::types::OpNumber, view: crate::types::View, peer: usize) { self.record_missed(op, view, peer) }
}
