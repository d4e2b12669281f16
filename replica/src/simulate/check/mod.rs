//! Checks the invariants C1 to C14 of `paper-notes/rules.md` at every step. The checker observes replicas
//! from outside: their frames, fast-path and storage calls, events and actions.
//!
//! | rule | invariant | checked at |
//! |---|---|---|
//! | C1 | one value per committed op | each new commit number |
//! | C2 | an ack covers only ops that match the leader's log | kernel appends (F7), sent acks |
//! | C3 | a vote covers all acks; older views get no more | votes and acks |
//! | C4 | a commit has acks from a quorum | quorum events |
//! | C5 | one leader per view | view starts, Prepares |
//! | C6 | logs have no holes and one appender at a time | drains, new epochs, appends |
//! | C8 | a drain returns every acknowledged op | new epochs |
//! | C9 | responses match an exactly-once replay | the end, by the workload |
//! | C10 | replicas converge after the faults end | the end |
//! | C11 | a restart keeps what the durability mode promises | acks and votes |
//! | C12 | one wrong clock does not advance cluster time | Prepares |
//! | C13 | only the latest leader serves lease reads | view starts |
//! | C14 | a TTL lock has one holder; expired keys are freed | responses, by the workload |
//!
//! C7 (a passed frame is unmodified) holds in the model by construction. The fixtures of `electrode` check it
//! on the real programs.

/// Returns a violation of a rule from the enclosing function.
macro_rules! fail {
    ($rule:expr, $node:expr, $($text:tt)*) => {
        return Err(super::Violation::new($rule, $node, format!($($text)*)))
    };
}

mod log;
mod observed;
#[cfg(test)]
mod tests;
pub(super) mod times;
mod views;
mod voters;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use electrode::internal::abi::Kind;
use electrode::internal::model::frame;
use electrode::internal::wire;
use electrode::types::{OpNumber, ReplicaSet, View};

use crate::config::Durability;
use crate::simulate::coverage::Coverage;
use observed::ObservedReplica;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A rule ID such as `C1`, or a kind of failure such as `panic`.
    pub checker: &'static str,
    /// The replica at which it was observed.
    pub node: usize,
    /// A description of the violation.
    pub what: String,
}

impl Violation {
    pub fn new(checker: &'static str, node: usize, detail: impl Into<String>) -> Self {
        Self { checker, node, what: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at replica {}: {}", self.checker, self.node, self.what)
    }
}

pub type Checked = Result<(), Violation>;

/// A replica's claim that its log matches that of the leader of `view` up to `op` (F9).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    pub view: View,
    pub op: OpNumber,
}

impl Ack {
    /// Returns the ack that a program would send for this frame, if it is a Prepare.
    pub(super) fn for_prepare(bytes: &[u8], own: SocketAddr) -> Option<Self> {
        let datagram = frame::parse(bytes, own).ok()?;
        let (header, _) = wire::parse(datagram.payload(bytes)).ok()?;
        (header.kind() == Some(Kind::Prepare)).then_some(Self { view: header.view(), op: header.last() })
    }

    /// Parses a PrepareOk frame.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let header = super::frame::header(frame)?;
        (header.kind() == Some(Kind::PrepareOk)).then_some(Self { view: header.view(), op: header.last() })
    }
}

/// The log of a view's leader.
#[derive(Debug)]
struct LeaderLog {
    leader: usize,
    incarnation: u32,
    /// The number of ops that the view started with.
    inherited: usize,
    /// The hash of each op, starting at op 1.
    values: Vec<u64>,
}

/// A committed op.
#[derive(Clone, Debug)]
pub struct Committed {
    /// A hash of the other fields.
    pub value: u64,
    /// The cluster time of its batch.
    pub time_ms: u64,
    /// Whether its batch follows an outage.
    pub follows_outage: bool,
    pub client: u64,
    pub request: u64,
    /// The command, or one fragment of it.
    pub command: Vec<u8>,
    /// The fragment's index, and the number of fragments.
    pub part: u16,
    pub parts: u16,
}

/// The observed history of the group.
#[derive(Debug, Default)]
pub(super) struct Checker {
    pub coverage: Coverage,
    members: usize,
    /// The number of initial voters, which have the lowest indexes.
    initial_voters: usize,
    /// The new voters of each membership op, by the op's hash.
    voter_changes: BTreeMap<u64, ReplicaSet>,
    durability: Durability,
    replicas: Vec<ObservedReplica>,
    leader_logs: BTreeMap<View, LeaderLog>,
    /// The highest acknowledged op, by view and member.
    acks: BTreeMap<View, Vec<OpNumber>>,
    /// If the last Prepare ended with the first half of a command, the bytes of the entries before it.
    bytes_before_split: usize,
    /// The committed log, starting at op 1.
    pub committed: Vec<Committed>,
    /// Every op that was ever in a log, by hash.
    contents: BTreeMap<u64, Committed>,
}

impl Checker {
    pub(super) fn new(members: usize, initial_voters: usize, durability: Durability) -> Self {
        let replicas = (0..members).map(|_| ObservedReplica::default()).collect();
        Self { members, initial_voters, durability, replicas, ..Self::default() }
    }
}
