//! Nodes in one process, which take turns when the test says so: what their kernels do meanwhile is nobody's turn.

use electrode::config::{Backend, EndpointConfig};
use electrode::words::GateState;

use super::*;
use crate::omni::fast::RESEND;
use crate::site::Site;

const MEMBERS: usize = 3;

struct Member {
    core: Core,
    endpoint: Endpoint,
    /// The time, if it stands still.
    now: Option<Instant>,
}

impl Member {
    fn new(site: &Site, me: u8) -> Self {
        let mut config = EndpointConfig::new(site.members(), ReplicaId(me));
        config.backend = Backend::Ebpf;
        let endpoint = site.open(config).unwrap();
        let cluster = ClusterConfig {
            configuration_id: 1,
            nodes: (1..=MEMBERS as u64).collect(),
            ..Default::default()
        };
        let leader_priority = u32::from(me == 0);
        let server = ServerConfig {
            pid: u64::from(me) + 1,
            election_tick_timeout: 3,
            leader_priority,
            ..Default::default()
        };
        let room = endpoint.payload_bytes_max();
        let core = Core::new(ReplicaId(me), MEMBERS, room, true, cluster, server).unwrap();
        Self { core, endpoint, now: None }
    }

    fn propose(&mut self) {
        let request = self.core.paxos.get_accepted_idx() as u64;
        self.core.propose(Op { client: 7, request, command: Bytes::from_static(b"entry") });
    }

    fn tick(&mut self) {
        self.core.tick(&mut self.endpoint).unwrap();
    }

    /// Takes what has arrived, but for messages of `unheard`, and sends what there is to say.
    fn turn(&mut self, unheard: Option<ReplicaId>) {
        let Self { core, endpoint, now } = self;
        let mut take = |event: Event<'_>| match event {
            Event::Message { sender: Some(sender), .. } if Some(sender) == unheard => {}
            // Behind the tag of messages between members.
            Event::Message { sender: Some(sender), payload, .. } => core.on_peer(sender, &payload[1..]),
            event => core.on_event(&event),
        };
        endpoint.elec_poll_message(256, &mut take).unwrap();
        core.settle(endpoint).unwrap();
        core.send(endpoint, true, now.unwrap_or_else(Instant::now)).unwrap();
        endpoint.flush().unwrap();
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

/// Members of which the first leads; `None` without eBPF.
fn group(site: &Site) -> Option<Vec<Member>> {
    if !site.has_ebpf() {
        return None;
    }
    let mut members: Vec<Member> = (0..MEMBERS as u8).map(|me| Member::new(site, me)).collect();
    while !members[0].core.leads() {
        members.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| members.iter_mut().for_each(|member| member.turn(None)));
    }
    Some(members)
}

/// They take turns until all have applied what the first of them holds.
fn decide(members: &mut [Member]) {
    let since = Instant::now();
    while members.iter().any(|member| member.core.applied < members[0].core.paxos.get_accepted_idx()) {
        members.iter_mut().for_each(|member| member.turn(None));
        assert!(since.elapsed().as_secs() < 30, "only {} are decided", members[0].core.applied);
    }
}

#[test]
fn what_everybody_has_lost_is_made_up_for_after_one_timeout() {
    let site = Site::new(MEMBERS);
    let Some(mut members) = group(&site) else { return };
    decide(&mut members);
    let [leader, others @ ..] = &mut members[..] else { unreachable!("three") };
    let began = Instant::now();
    leader.now = Some(began);
    for other in &mut *others {
        other.endpoint.gate().freeze(&mut |_| {}).unwrap();
    }
    for _ in 0..200 {
        leader.propose();
        leader.turn(None);
        for other in &mut *others {
            other.endpoint.elec_poll_message(256, &mut |_| {}).unwrap();
        }
    }
    others.iter_mut().for_each(Member::tick);
    assert!(leader.core.applied < 100, "{} are decided", leader.core.applied);
    assert!(leader.core.resend_at().is_some_and(|at| at <= began + RESEND));
    leader.now = Some(began + RESEND);
    decide(&mut members);
}

#[test]
fn a_follower_that_falls_behind_keeps_its_cpu() {
    let site = Site::new(MEMBERS);
    let Some(mut members) = group(&site) else { return };
    decide(&mut members);
    for (entries, offers) in [(BEHIND_ENTRIES + 100, false), (100, true)] {
        (0..entries).for_each(|_| members[0].propose());
        decide(&mut members[..2]);
        // One more tells the last member's kernel what is decided.
        members[0].propose();
        decide(&mut members[..2]);
        let since = Instant::now();
        while members[0].endpoint.acked(ReplicaId(2)).0 < members[0].core.applied as u64 {
            assert!(since.elapsed().as_secs() < 30, "its kernel does not acknowledge");
        }
        members[2].turn(None);
        assert_eq!((members[0].core.turn.is_some(), members[2].core.turn.is_some()), (false, offers));
    }
}

/// The others do not hear their leader and elect another one, while their kernels go on acknowledging what it sends. Each time that
/// they may elect somebody there is an entry that only their kernels know of.
#[test]
fn what_kernels_have_acknowledged_is_the_next_leaders() {
    let site = Site::new(MEMBERS);
    let Some(mut members) = group(&site) else { return };
    let old = Some(ReplicaId(0));
    let mut decided = 0;
    let next = loop {
        let [leader, others @ ..] = &mut members[..] else { unreachable!("three") };
        let before = leader.core.paxos.get_accepted_idx();
        leader.propose();
        let since = Instant::now();
        // Nobody else has a turn. Once they have promised to follow another one it is decided no more.
        while leader.core.paxos.get_decided_idx() <= before && since.elapsed().as_millis() < 500 {
            leader.turn(None);
        }
        decided = decided.max(leader.core.paxos.get_decided_idx());
        others.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| others.iter_mut().for_each(|member| member.turn(old)));
        if let Some(next) = others.iter().position(|member| member.core.leads()) {
            break next + 1;
        }
    };
    assert!(decided > 2, "{decided}");
    assert_eq!(members[next].log(decided), members[0].log(decided));
}

/// An open gate would acknowledge the new leader's entries as duplicates of the deposed leader's undecided ones.
#[test]
fn the_gate_stays_frozen_until_a_stale_suffix_is_replaced() {
    let site = Site::new(MEMBERS);
    let Some(mut members) = group(&site) else { return };
    decide(&mut members);
    let [deposed, others @ ..] = &mut members[..] else { unreachable!("three") };
    (0..5).for_each(|_| deposed.propose());
    let stale_length = deposed.core.paxos.get_accepted_idx();
    let since = Instant::now();
    let next = loop {
        assert!(since.elapsed().as_secs() < 30, "no leader is elected");
        others.iter_mut().for_each(Member::tick);
        (0..10).for_each(|_| others.iter_mut().for_each(|member| member.turn(Some(ReplicaId(0)))));
        if let Some(next) = others.iter().position(|member| member.core.leads()) {
            break next;
        }
    };
    while deposed.core.paxos.get_promise() != others[next].core.paxos.get_promise() {
        assert!(since.elapsed().as_secs() < 30, "the new ballot does not arrive");
        deposed.turn(None);
    }
    assert_eq!(deposed.core.paxos.get_accepted_idx(), stale_length);
    assert_eq!(deposed.endpoint.gate().state(), GateState::Frozen);

    members.swap(0, next + 1);
    decide(&mut members);
    let length = members[0].core.paxos.get_accepted_idx();
    assert!(length < stale_length);
    assert_eq!(members[next + 1].endpoint.held(), OpNumber(length as u64));
    assert_eq!(members[next + 1].log(length), members[0].log(length));
}
