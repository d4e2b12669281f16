//! Administrative requests: a tag, a bincode body and zeros up to a fixed length.
//! A request is as long as its response, which prevents amplification attacks.

use electrode::auth::Key;
use electrode::internal::abi::Header;
use electrode::types::{OpNumber, ReplicaId, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zerocopy::FromZeros;

use super::history::Timeline;
use super::identity::Identity;
use super::log_report::LogReport;
use super::message;

/// An administrative operation. A member answers a membership change with its status, and any other step with a [`Response`].
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Inspect,
    /// Never sent. bincode encodes a variant by its position, so these two keep their places.
    Unused1,
    Unused2,
    Remove {
        member: ReplicaId,
        dry_run: bool,
    },
    Upgrade {
        dry_run: bool,
    },
    /// Promotes the member if `votes` is set, and otherwise demotes it.
    Vote {
        member: ReplicaId,
        votes: bool,
        dry_run: bool,
    },
    Move {
        member: ReplicaId,
        to: std::net::SocketAddr,
        dry_run: bool,
    },
    /// Transfers the leadership of `view` to a voter. A delayed copy cannot end a later view.
    Transfer {
        view: View,
        to: Option<ReplicaId>,
    },
    /// Lets a member lead although its state is known to differ. Only that member responds.
    AcceptState {
        member: ReplicaId,
        dry_run: bool,
    },
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub nonce: u64,
    /// The receiver's incarnation and commit number as the operator last saw them. The receiver uses them to
    /// detect a stale or replayed request (M10).
    pub seen: (u32, OpNumber),
    pub step: Step,
    /// See [`Proven`].
    pub proof: u64,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    pub nonce: u64,
    pub member: ReplicaId,
    pub incarnation: u32,
    /// The request came from a member's host.
    pub authorized: bool,
    /// The member is a leader with a quorum, or is in contact with a leader.
    pub has_quorum: bool,
    /// The state of the member's log. `None` with durability `memory`.
    pub log: Option<LogReport>,
    pub commit: OpNumber,
    pub last_op_time_ms: u64,
    pub fenced: u32,
    pub removed: u32,
    pub protocol_version: u8,
}

pub trait Datagram: Serialize + DeserializeOwned {
    const TAG: u8;
    const BYTES: usize = message::ADMIN_DATAGRAM_BYTES;

    fn encode(&self) -> Vec<u8> {
        let mut datagram = vec![0; Self::BYTES];
        datagram[0] = Self::TAG;
        bincode::serde::encode_into_slice(self, &mut datagram[1..], bincode::config::legacy())
            .expect("the fields are bounded, and fit");
        datagram
    }

    fn parse(datagram: &[u8]) -> Option<Self> {
        let body = datagram.strip_prefix(&[Self::TAG]).filter(|_| datagram.len() == Self::BYTES)?;
        let (message, length) = bincode::serde::decode_from_slice(body, bincode::config::legacy()).ok()?;
        body[length..].iter().all(|byte| *byte == 0).then_some(message)
    }
}

/// A request that can prove that its sender holds the members' key (M19). A proof of 0 is none, and equals the padding of release 0.2.0.
pub(crate) trait Proven: Datagram + Copy + PartialEq {
    fn with_proof(self, proof: u64) -> Self;

    fn proven_with(self, key: Option<&Key>) -> Self {
        // No datagram has a header of zeros, so a proof is never the tag of one.
        self.with_proof(key.map_or(0, |key| key.tag(&Header::new_zeroed(), &self.with_proof(0).encode())))
    }
}

impl Proven for Request {
    fn with_proof(self, proof: u64) -> Self {
        Self { proof, ..self }
    }
}

impl Proven for RecoveryRequest {
    fn with_proof(self, proof: u64) -> Self {
        Self { proof, ..self }
    }
}

impl Request {
    pub fn new(nonce: u64, step: Step) -> Self {
        Self { nonce, seen: Default::default(), step, proof: 0 }
    }
}

impl Datagram for Request {
    const TAG: u8 = message::TAG_ADMIN_REQUEST;
}

impl Datagram for Response {
    const TAG: u8 = message::TAG_ADMIN_RESPONSE;
}

/// Asks a member for its [`RecoveryStatus`].
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    pub nonce: u64,
    /// The random ID of a process start, and the timeline (branch of the log) that a recovery begins. If the
    /// receiver has that start ID, it resumes in the timeline before it responds (D13).
    pub(crate) resume: Option<(u64, Timeline)>,
    /// See [`Proven`].
    pub proof: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryStatus {
    pub nonce: u64,
    /// The request came from a member's host, with proof of the members' key if the group needs that.
    pub authorized: bool,
    pub is_durable: bool,
    pub was_rolled_back: bool,
    /// The responder was recently contacted by a member that is missing from its member list.
    pub lacks_members: bool,
    pub commit: OpNumber,
    /// Cluster time in Unix milliseconds; 0 if the log is empty.
    pub last_op_time_ms: u64,
    /// The cluster time of the last op that is known to be committed.
    pub committed_time_ms: u64,
    /// The mask of the members that are removed according to the responder's log.
    pub removed: u32,
    pub identity: Identity,
}

impl Datagram for RecoveryRequest {
    const TAG: u8 = message::TAG_RECOVERY_REQUEST;
    const BYTES: usize = RecoveryStatus::BYTES;
}

impl Datagram for RecoveryStatus {
    const TAG: u8 = message::TAG_RECOVERY_STATUS;
    const BYTES: usize = 672;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_padded_request_parses() {
        let request =
            Request { nonce: 7, seen: (3, OpNumber(9)), step: Step::Upgrade { dry_run: true }, proof: 5 };
        let mut datagram = request.encode();
        assert_eq!(Request::parse(&datagram), Some(request));
        assert_eq!(Response::parse(&datagram), None);
        assert!((0..Request::BYTES).all(|length| Request::parse(&datagram[..length]).is_none()));
        datagram[Request::BYTES - 1] = 1;
        assert_eq!(Request::parse(&datagram), None);
    }
}
