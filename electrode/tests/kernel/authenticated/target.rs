//! The endpoint under attack, with assertions that its state is unchanged.

use std::time::{Duration, Instant};

use crate::common::attacker::{Attacker, keys, mutations};
use crate::common::group::{PORT, Recorder, kernel_count, open, user_space_count};
use crate::common::hosts::{DEADLINE, attach_xdp_stubs, fabric};
use crate::common::map_snapshot::MapSnapshot;
use crate::common::mock_peer::MockPeer;

use electrode::auth::Keys;
use electrode::config::{Backend, EndpointConfig, Hook, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::internal::PassStub;
use electrode::internal::wire::Origin;
use electrode::types::{ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Verdict, auth};
use zerocopy::IntoBytes;

/// The number of members. The attacker runs on an extra host, with index `N`.
pub const N: usize = 3;

/// A delay longer than one tick of the programs' coarse clock. Tests sleep this long so that a new heartbeat
/// gets a different timestamp.
pub const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Where incoming packets are authenticated.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum RxPath {
    Kernel(Hook),
    UserSpace,
}

pub const RX_PATHS: [RxPath; 4] = [
    RxPath::Kernel(Hook::Tc),
    RxPath::Kernel(Hook::Xdp),
    RxPath::Kernel(Hook::XdpGeneric),
    RxPath::UserSpace,
];

impl RxPath {
    pub fn configure(self, config: &mut EndpointConfig, keys: &Keys) {
        config.keys = Some(keys.clone());
        match self {
            Self::Kernel(hook) => (config.backend, config.hook) = (Backend::Ebpf, hook),
            Self::UserSpace => config.backend = Backend::Udp(UdpSend::Mmsg),
        }
    }

    /// Attaches the pass-through programs that native XDP needs on the other end of a veth pair.
    pub fn attach_xdp_stubs(self, fabric: &Fabric) -> Vec<PassStub> {
        if self == Self::Kernel(Hook::Xdp) { attach_xdp_stubs(fabric) } else { Vec::new() }
    }

    pub fn snapshot(self, fabric: &Fabric, host: usize) -> Option<MapSnapshot> {
        (self != Self::UserSpace).then(|| MapSnapshot::of(fabric.host(host)))
    }
}

pub fn for_each_path(test: impl Fn(&Fabric, RxPath)) {
    for family in [Family::V4, Family::V6] {
        for path in RX_PATHS {
            let fabric = fabric(N + 1, family);
            let _stubs = path.attach_xdp_stubs(&fabric);
            test(&fabric, path);
        }
    }
}

/// One endpoint under attack.
pub struct Target<'f> {
    pub fabric: &'f Fabric,
    pub path: RxPath,
    pub endpoint: Endpoint,
    pub seen: Recorder,
    pub host: usize,
    pub client: Origin,
}

impl<'f> Target<'f> {
    pub fn new(fabric: &'f Fabric, path: RxPath, host: usize) -> Self {
        let endpoint = open(fabric, N, host, &|c| path.configure(c, &keys(2)));
        let config_hash = auth::config_hash(0, true);
        let client = Origin { group: 1, config_hash, sender: None, incarnation: 1 };
        Self { fabric, path, endpoint, seen: Recorder::default(), host, client }
    }

    /// Returns the number of packets with this outcome, as counted by the eBPF program or by user space.
    pub fn count(&self, verdict: Verdict) -> u64 {
        let counter = if self.path == RxPath::UserSpace { user_space_count } else { kernel_count };
        counter(&self.endpoint, verdict)
    }

    /// Returns the number of incoming packets with a verdict, excluding unrelated traffic such as ARP.
    pub fn verdict_total(&self) -> u64 {
        let stats = self.endpoint.stats().unwrap();
        if self.path == RxPath::UserSpace {
            return stats.malformed + stats.refused.iter().map(|(_, n)| n).sum::<u64>();
        }
        let ignored = [Verdict::PassForeign, Verdict::Rang];
        let relevant = |(verdict, _): &&(Verdict, u64)| {
            // This range of counters is for outgoing broadcasts (`Carrier`), their clones and wake-ups
            // (`Rang`), not for incoming packets.
            !ignored.contains(verdict) && !(Verdict::Carrier..=Verdict::Rang).contains(verdict)
        };
        stats.kernel.iter().filter(relevant).map(|(_, n)| n).sum()
    }

    /// Busy-polls until `done` is true. A blocking wait would write to the BPF maps that the tests compare.
    pub fn poll_until(&mut self, what: &str, mut done: impl FnMut(&Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < DEADLINE, "{what}: {:?} {:?}", self.seen, self.endpoint.stats());
            self.seen.poll(&mut self.endpoint);
            std::thread::yield_now();
        }
        self.seen.poll(&mut self.endpoint);
    }

    /// Asserts that `attack` changes neither the BPF maps nor the state that the application sees.
    pub fn assert_no_effect(&mut self, what: &str, attack: impl FnOnce(&mut Self)) {
        let what = format!("{what}, {:?}", self.path);
        let before = self.path.snapshot(self.fabric, self.host);
        let state = |t: &Self| {
            let acked: Vec<_> = (0..N).map(|i| t.endpoint.acked(ReplicaId(i as u8))).collect();
            let seen = (t.seen.log.len(), t.seen.commit, t.seen.quorums.clone(), t.seen.gaps.clone());
            (acked, seen, t.seen.newer_views, t.endpoint.last_op(), t.endpoint.last_leader_ns())
        };
        let state_before = state(self);
        attack(self);
        self.seen.poll(&mut self.endpoint);
        assert_eq!(state(self), state_before, "{what}");
        if let Some(before) = before {
            MapSnapshot::of(self.fabric.host(self.host)).assert_unchanged(&before, &what);
        }
    }

    /// Asserts that every datagram gets `verdict` and has no effect.
    pub fn assert_rejected(
        &mut self,
        attacker: &Attacker<'_>,
        from: usize,
        datagrams: &[Vec<u8>],
        verdict: Verdict,
    ) {
        self.assert_no_effect(verdict.name(), |target| {
            let (before, messages) = (target.count(verdict), target.seen.messages.len());
            attacker.send_as(from, target.host, datagrams);
            let all = before + datagrams.len() as u64;
            target.poll_until(verdict.name(), |t| t.count(verdict) >= all);
            assert_eq!(target.count(verdict), all, "{}", verdict.name());
            assert_eq!(target.seen.messages.len(), messages);
        });
    }

    /// Asserts that user space rejects these messages of member 0 with `verdict`. The programs only pass messages on.
    pub fn assert_messages_rejected(
        &mut self,
        attacker: &Attacker<'_>,
        datagrams: &[Vec<u8>],
        verdict: Verdict,
    ) {
        self.assert_no_effect(verdict.name(), |target| {
            let all = user_space_count(&target.endpoint, verdict) + datagrams.len() as u64;
            let messages = target.seen.messages.len();
            attacker.send_as(0, target.host, datagrams);
            target.poll_until(verdict.name(), |t| user_space_count(&t.endpoint, verdict) == all);
            assert_eq!(target.seen.messages.len(), messages);
        });
    }

    /// Asserts that changing any one byte of the datagram gets it rejected.
    pub fn assert_mutations_rejected(&mut self, attacker: &Attacker<'_>, from: usize, genuine: &[u8]) {
        self.assert_no_effect("mutations", |target| {
            let (changed, before) = (mutations(genuine), target.verdict_total());
            attacker.send_as(from, target.host, &changed);
            target.poll_until("mutations", |t| t.verdict_total() >= before + changed.len() as u64);
        });
    }

    /// Asserts that the frames have no effect. Some frames increment no counter, so a client message is sent
    /// last to detect when all have been processed.
    pub fn assert_frames_ignored(&mut self, what: &str, attacker: &Attacker<'_>, mut frames: Vec<Vec<u8>>) {
        let marker = format!("{what}: the end").into_bytes();
        let header = self.client.message(View(0), ReplicaSet::EMPTY, marker.len() as u16);
        frames.push(attacker.spoof(N, self.host, &[header.as_bytes(), &marker].concat()));
        self.assert_no_effect(what, |target| {
            target.seen.messages.clear();
            attacker.send(&frames);
            target.poll_until("the marker", |t| t.seen.messages.contains(&marker));
        });
    }
}

pub fn keyed_peer(fabric: &Fabric, i: usize) -> MockPeer {
    MockPeer::new(fabric, i).with_keys(&keys(2))
}

/// Returns a peer that builds `member`'s datagrams with key `id`. It never sends, so its address does not matter.
pub fn forger(fabric: &Fabric, member: usize, id: u32) -> MockPeer {
    let port = PORT + 1 + member as u16;
    MockPeer::with_socket(crate::common::mock_peer::socket(fabric.host(N), port), member).with_keys(&keys(id))
}
