//! Shows why `Gate::follow` requires the follower's log to be a prefix of the leader's, using a Raft follower
//! whose log ends with entries of an earlier term.
//!
//! Both logs agree up to entry 5. The follower also has the uncommitted entries 6 to 10 of term 1, and the leader of term 2
//! appends its own 6 and 7. The third member is down, so the follower's acknowledgement commits an entry.

use crate::common::group::{Recorder, open, round};
use crate::common::hosts::{DEADLINE, fabric};
use electrode::Endpoint;
use electrode::config::{Backend, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

const TERM: u8 = 2;
const LEADER: ReplicaId = ReplicaId(0);
const FOLLOWER: ReplicaId = ReplicaId(1);
/// The leader's log. Each entry is represented by its term.
const LEADER_LOG: [u8; 7] = [1, 1, 1, 1, 1, TERM, TERM];
const STALE_LOG: [u8; 10] = [1; 10];
const BACKENDS: [Backend; 2] = [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)];

struct Raft {
    leader: Endpoint,
    follower: Endpoint,
    follower_log: Vec<u8>,
    commit: u64,
    _fabric: Fabric,
}

impl Raft {
    /// Returns a group in which the leader has broadcast entries 6 and 7. The follower acknowledges nothing
    /// until `open_gate` is called.
    fn new(backend: Backend) -> Self {
        let fabric = fabric(3, Family::V4);
        let [mut leader, follower] = [0, 1].map(|id| open(&fabric, 3, id, &|c| c.backend = backend));
        leader.gate().lead(View(TERM.into()), OpNumber(5)).unwrap();
        (6..=7).for_each(|op| leader.elec_broadcast(&round(3, op, 5, 1), &[TERM]).unwrap());
        Self { leader, follower, follower_log: STALE_LOG.into(), commit: 5, _fabric: fabric }
    }

    /// Lets the follower log and acknowledge the leader's broadcasts, continuing from the end of its current log.
    fn open_gate(&mut self) {
        let last_op = OpNumber(self.follower_log.len() as u64);
        self.follower.gate().follow(View(TERM.into()), LEADER, last_op).unwrap();
    }

    /// Retransmits entries 6 and 7, then sends a message in each direction. Once these messages arrive, the
    /// entries and any acks have been processed.
    fn exchange(&mut self) {
        let (mut leader, mut follower) = (Recorder::default(), Recorder::default());
        for op in 6..=7 {
            self.leader.resend(&round(3, op, 5, 1), ReplicaSet::EMPTY.with(FOLLOWER), &[TERM]).unwrap();
        }
        self.leader.send_to_member(FOLLOWER, b"heartbeat").unwrap();
        self.leader.flush().unwrap();
        follower.poll_until(&mut self.follower, "the heartbeat", |seen| !seen.messages.is_empty());
        self.follower.send_to_member(LEADER, b"response").unwrap();
        self.follower.flush().unwrap();
        leader.poll_until(&mut self.leader, "the response", |seen| !seen.messages.is_empty());
        follower.poll(&mut self.follower);
        self.follower_log.extend(follower.log.iter().map(|entry| entry.payload[0]));
        self.commit = leader.quorums.last().copied().unwrap_or(self.commit);
    }

    fn commit_both(&mut self) {
        let started = std::time::Instant::now();
        while self.commit < 7 {
            assert!(started.elapsed() < DEADLINE, "the commit index stays at {}", self.commit);
            self.exchange();
        }
    }
}

#[test]
fn following_with_stale_suffix_is_unsafe() {
    require!(root);
    for backend in BACKENDS {
        let mut raft = Raft::new(backend);
        raft.open_gate();
        raft.commit_both();
        assert_eq!(raft.follower_log, STALE_LOG, "{backend:?}");
    }
}

#[test]
fn following_after_log_repair_is_safe() {
    require!(root);
    for backend in BACKENDS {
        let mut raft = Raft::new(backend);
        raft.exchange();
        assert_eq!((raft.commit, raft.leader.acked(FOLLOWER)), (5, OpNumber(0)), "{backend:?}");
        // Raft's own AppendEntries replaces the conflicting suffix with entry 6.
        raft.follower_log.truncate(5);
        raft.follower_log.push(TERM);
        raft.open_gate();
        raft.commit_both();
        assert_eq!(raft.follower_log, LEADER_LOG, "{backend:?}");
    }
}
