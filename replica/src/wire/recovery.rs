//! Administrative requests since release 0.1.2: a tag, a bincode body and zeros up to a fixed length.
//! A request is as long as its response, so a forged source address amplifies nothing.

use electrode::types::{OpNumber, ReplicaId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::log_report::LogReport;

const BYTES: usize = super::message::CHANGE_VOTE_BYTES;

/// The leader answers `Remove` and `Upgrade` like any membership change. Any member answers the others with a [`Response`].
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    Inspect,
    Fence { members: u32 },
    AcceptLoss { last_op: OpNumber },
    Remove { member: ReplicaId, dry_run: bool },
    Upgrade { dry_run: bool },
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub nonce: u64,
    /// The incarnation and last op that the operator saw. With these, a replayed request changes nothing in a later outage.
    pub seen: (u32, OpNumber),
    pub step: Step,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Response {
    pub nonce: u64,
    pub member: ReplicaId,
    pub incarnation: u32,
    /// The request came from a member's host.
    pub authorized: bool,
    /// The member leads a quorum, or hears a leader.
    pub has_quorum: bool,
    /// `None` with durability `memory`.
    pub log: Option<LogReport>,
    pub commit: OpNumber,
    pub last_op_time_ms: u64,
    pub fenced: u32,
    pub removed: u32,
    pub protocol_version: u8,
}

pub(crate) trait Datagram: Serialize + DeserializeOwned {
    const TAG: u8;

    fn encode(&self) -> [u8; BYTES] {
        let mut datagram = [0; BYTES];
        datagram[0] = Self::TAG;
        bincode::serde::encode_into_slice(self, &mut datagram[1..], bincode::config::legacy())
            .expect("the fields have fixed sizes, which fit");
        datagram
    }

    fn parse(datagram: &[u8]) -> Option<Self> {
        let body = datagram.strip_prefix(&[Self::TAG]).filter(|_| datagram.len() == BYTES)?;
        let (message, length) = bincode::serde::decode_from_slice(body, bincode::config::legacy()).ok()?;
        body[length..].iter().all(|byte| *byte == 0).then_some(message)
    }
}

impl Request {
    pub fn new(nonce: u64, step: Step) -> Self {
        Self { nonce, seen: Default::default(), step }
    }
}

impl Datagram for Request {
    const TAG: u8 = 16;
}

impl Datagram for Response {
    const TAG: u8 = 17;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_padded_request_parses() {
        let request = Request { nonce: 7, seen: (3, OpNumber(9)), step: Step::Fence { members: 5 } };
        let mut datagram = request.encode();
        assert_eq!(Request::parse(&datagram), Some(request));
        assert_eq!(Response::parse(&datagram), None);
        assert!((0..BYTES).all(|length| Request::parse(&datagram[..length]).is_none()));
        datagram[BYTES - 1] = 1;
        assert_eq!(Request::parse(&datagram), None);
    }
}
