//! Tests with all nodes in one process. A node runs only when the test steps it, but its kernel programs always run.

use std::time::Instant;

use electrode::config::EndpointConfig;
use electrode::transport::PeerState;
use electrode::types::ReplicaId;

use super::*;
use microbench::Testbed;

const MEMBERS: usize = 3;

struct Member {
    core: Core,
    _dir: tempfile::TempDir,
}

impl Member {
    fn new(testbed: &Testbed, me: u8) -> Self {
        let mut endpoint = EndpointConfig::new(testbed.members(), ReplicaId(me));
        endpoint.backend = Backend::Ebpf;
        endpoint.protected = false;
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(endpoint, dir.path());
        // A member that a test does not step must not time out by accident.
        config.peer_timeout = Duration::MAX;
        Self { core: testbed.on_host(me.into(), || Core::open(config).unwrap()), _dir: dir }
    }

    fn propose(&mut self) {
        let request = self.core.paxos.get_accepted_idx() as u64;
        self.core.paxos.append(Op { client: 7, request, command: Bytes::from_static(b"entry") }).unwrap();
    }

    fn tick(&mut self) {
        self.core.tick().unwrap();
    }

    /// Runs one iteration, and drops the messages from `ignored`.
    fn step(&mut self, ignored: Option<ReplicaId>) {
        self.core.poll().unwrap();
        self.core.incoming.retain(|message| member_of(message.get_sender()) != ignored);
        self.core.step().unwrap();
        self.core.send(true).unwrap();
    }

    fn applied(&self) -> usize {
        self.core.frontend.applied() as usize
    }

    fn log(&self, length: usize) -> Vec<Op> {
        let entries = self.core.paxos.read_entries(..length).unwrap_or_default();
        let op = |entry| match entry {
            LogEntry::Decided(op) | LogEntry::Undecided(op) => op,
            other => panic!("{other:?}"),
        };
        entries.into_iter().map(op).collect()
    }
}

/// Starts a group in which member 0 leads. Returns `None` without eBPF.
fn group(testbed: &Testbed) -> Option<Vec<Member>> {
    if !testbed.has_ebpf() {
        return None;
    }
    let mut members: Vec<Member> = (0..MEMBERS as u8).map(|me| Member::new(testbed, me)).collect();
    while !members[0].core.frontend.is_leader() {
        members.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| members.iter_mut().for_each(|member| member.step(None)));
    }
    members[0].propose();
    run_until_applied(&mut members);
    Some(members)
}

/// Steps the members until all have applied the whole log of `members[0]`.
fn run_until_applied(members: &mut [Member]) {
    let start = Instant::now();
    while members.iter().any(|member| member.applied() < members[0].core.paxos.get_accepted_idx()) {
        members.iter_mut().for_each(|member| member.step(None));
        let applied = members.iter().map(Member::applied);
        assert!(start.elapsed().as_secs() < 30, "the members have applied {:?}", applied.collect::<Vec<_>>());
    }
}

/// A resync must be avoided, because the leader stalls while it copies and encodes the whole missing suffix for the `AcceptSync`.
#[test]
fn lagging_follower_catches_up_without_resync() {
    let testbed = Testbed::new(MEMBERS);
    let Some(mut members) = group(&testbed) else { return };
    members[2].core.transport.freeze().unwrap();
    for _ in 0..9000 {
        members[0].propose();
        // The leader does not poll, because that runs the retransmission timer, which would exclude the follower.
        members[0].core.transport.count_acks();
        members[0].core.step().unwrap();
        members[0].core.send(true).unwrap();
        members[1].step(None);
        members[2].core.poll().unwrap();
    }
    assert_eq!(members[0].core.transport.peer_state(ReplicaId(2)), PeerState::Joined { matched: 1 });
    // Without ticks, the library cannot ask for a resync.
    run_until_applied(&mut members);
}

#[test]
fn lagging_follower_does_not_yield() {
    let testbed = Testbed::new(MEMBERS);
    let Some(mut members) = group(&testbed) else { return };
    for (entries, yields) in [(LAG_THRESHOLD_ENTRIES + 100, false), (100, true)] {
        (0..entries).for_each(|_| members[0].propose());
        run_until_applied(&mut members[..2]);
        // Another broadcast carries the commit index to the last member's kernel.
        members[0].propose();
        run_until_applied(&mut members[..2]);
        let (start, matched) = (Instant::now(), members[0].applied() as u64);
        while members[0].core.transport.peer_state(ReplicaId(2)) != (PeerState::Joined { matched }) {
            members[0].step(None);
            assert!(start.elapsed().as_secs() < 30, "member 2's kernel did not acknowledge");
        }
        members[2].step(None);
        assert_eq!(
            (members[0].core.cpu_yield.is_some(), members[2].core.cpu_yield.is_some()),
            (false, yields)
        );
    }
}

/// The followers drop the leader's messages and elect a new leader, while their kernels keep acknowledging
/// its broadcasts. Before each tick, there is an entry that only their kernel logs hold.
#[test]
fn kernel_acked_entries_survive_leader_change() {
    let testbed = Testbed::new(MEMBERS);
    let Some(mut members) = group(&testbed) else { return };
    let old_leader = Some(ReplicaId(0));
    let mut decided = 0;
    let new_leader = loop {
        let [leader, others @ ..] = &mut members[..] else { unreachable!("the group has three members") };
        let before = leader.core.paxos.get_accepted_idx();
        leader.propose();
        let start = Instant::now();
        // Only the leader runs. The entry stays undecided once the followers have promised a newer ballot.
        while leader.core.paxos.get_decided_idx() <= before && start.elapsed().as_millis() < 500 {
            leader.step(None);
        }
        decided = decided.max(leader.core.paxos.get_decided_idx());
        others.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| others.iter_mut().for_each(|member| member.step(old_leader)));
        if let Some(new_leader) = others.iter().position(|member| member.core.frontend.is_leader()) {
            break new_leader + 1;
        }
    };
    assert!(decided > 2, "{decided}");
    assert_eq!(members[new_leader].log(decided), members[0].log(decided));
}

/// The deposed leader must keep its kernel fast path disabled (its gate frozen) until its log is repaired.
/// Otherwise its kernel would mistake the new leader's entries for duplicates of its own undecided entries,
/// and acknowledge them.
#[test]
fn gate_stays_frozen_until_stale_suffix_is_replaced() {
    let testbed = Testbed::new(MEMBERS);
    let Some(mut members) = group(&testbed) else { return };
    let [deposed, others @ ..] = &mut members[..] else { unreachable!("the group has three members") };
    (0..5).for_each(|_| deposed.propose());
    let stale_length = deposed.core.paxos.get_accepted_idx();
    let start = Instant::now();
    let new_leader = loop {
        assert!(start.elapsed().as_secs() < 30, "no leader is elected");
        others.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| others.iter_mut().for_each(|member| member.step(Some(ReplicaId(0)))));
        if let Some(new_leader) = others.iter().position(|member| member.core.frontend.is_leader()) {
            break new_leader;
        }
    };
    while deposed.core.paxos.get_promise() != others[new_leader].core.paxos.get_promise() {
        assert!(start.elapsed().as_secs() < 30, "the new ballot does not arrive");
        deposed.step(None);
    }
    assert_eq!(deposed.core.paxos.get_accepted_idx(), stale_length);
    assert_eq!(deposed.core.transport.following(), None);

    members.swap(0, new_leader + 1);
    members[0].propose();
    run_until_applied(&mut members);
    let length = members[0].core.paxos.get_accepted_idx();
    assert!(length < stale_length);
    assert!(members[new_leader + 1].core.transport.following().is_some());
    assert_eq!(members[new_leader + 1].log(length), members[0].log(length));
}
