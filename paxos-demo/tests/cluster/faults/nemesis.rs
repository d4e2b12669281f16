//! Injects a seeded random sequence of faults.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use electrode::fabric::LinkFaults;

use super::Site;
use crate::harness::*;

/// A kind of fault. Listing one twice doubles its probability.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// kill -9 of the leader, and a restart.
    KillLeader,
    /// kill -9 of a random replica, and a restart.
    KillAny,
    /// kill -9 of the largest minority at once.
    KillMinority,
    /// SIGSTOP and SIGCONT of the leader.
    PauseLeader,
    /// SIGSTOP and SIGCONT of a follower. Its kernel programs keep running.
    PauseFollower,
    /// Drops all packets from the leader to its peers.
    MuteLeader,
    /// Drops all packets from the peers to the leader.
    DeafLeader,
    /// Partitions a minority.
    Partition,
    /// Cuts one direction of one link.
    CutOne,
    /// Loss, duplication and delay on all links.
    Noise,
}

pub struct Nemesis {
    kinds: &'static [Fault],
    rng: fastrand::Rng,
    started: Instant,
    /// The faults of all links that are not cut.
    noise: LinkFaults,
}

impl Nemesis {
    pub fn new(kinds: &'static [Fault], seed: u64) -> Self {
        Self {
            kinds,
            rng: fastrand::Rng::with_seed(seed),
            started: Instant::now(),
            noise: LinkFaults::default(),
        }
    }

    /// Injects faults for `duration`, then heals the network.
    pub(super) fn run(&mut self, site: &mut Site, duration: Duration) {
        while self.started.elapsed() < duration {
            let kind = self.kinds[self.rng.usize(0..self.kinds.len())];
            self.inject(site, kind);
            self.sleep(50..=400);
        }
        site.faults.heal().unwrap();
    }

    fn inject(&mut self, site: &mut Site, kind: Fault) {
        println!("{:7.3} {kind:?}", self.started.elapsed().as_secs_f64());
        let count = site.replicas();
        let leader = poll_leader(&site.cluster).unwrap_or_else(|| self.rng.usize(0..count));
        let random_replica = self.rng.usize(0..count);
        let follower = (leader + self.rng.usize(1..count)) % count;
        match kind {
            Fault::KillLeader => self.kill(site, &[leader]),
            Fault::KillAny => self.kill(site, &[random_replica]),
            Fault::KillMinority => {
                let mut ids: Vec<usize> = (0..count).collect();
                self.rng.shuffle(&mut ids);
                self.kill(site, &ids[..(count - 1) / 2]);
            }
            Fault::PauseLeader => self.pause(site, leader),
            Fault::PauseFollower => self.pause(site, follower),
            Fault::MuteLeader => self.cut(site, &[leader], true, false),
            Fault::DeafLeader => self.cut(site, &[leader], false, true),
            Fault::Partition => {
                let mut ids: Vec<usize> = (0..count).collect();
                self.rng.shuffle(&mut ids);
                // Half of the time, isolate the leader, which then is stale without knowing it.
                if self.rng.bool() {
                    ids.retain(|id| *id != leader);
                    ids.insert(0, leader);
                }
                let minority = self.rng.usize(1..=(count - 1) / 2);
                self.cut(site, &ids[..minority], true, true);
            }
            Fault::CutOne => {
                site.faults.cut(leader, follower).unwrap();
                self.sleep(100..=1200);
                site.faults.set(leader, follower, &self.noise).unwrap();
            }
            Fault::Noise => self.change_noise(site),
        }
    }

    /// Picks new background faults for all links, including the clients'. One time in three, it picks none.
    fn change_noise(&mut self, site: &mut Site) {
        self.noise = LinkFaults::default();
        if self.rng.u32(0..3) > 0 {
            self.noise.loss = self.rng.f64() * 0.15;
            self.noise.duplication = self.rng.f64() * 0.1;
            self.noise.delay = self.rng.f64() * 0.3;
        }
        println!("        {:?}", self.noise);
        site.faults.set_delay(Duration::ZERO..=Duration::from_millis(self.rng.u64(1..20)));
        site.faults.set_all(&self.noise).unwrap();
        self.sleep(100..=800);
    }

    /// Waits for earlier recoveries first: in `memory` mode, only a minority may be down or recovering.
    fn kill(&mut self, site: &mut Site, ids: &[usize]) {
        await_serving(&mut site.cluster, |_| true);
        for id in ids {
            site.cluster.kill(*id).unwrap();
        }
        self.sleep(0..=800);
        for id in ids {
            site.cluster.restart(*id).unwrap();
        }
    }

    fn pause(&mut self, site: &mut Site, id: usize) {
        let Some(pid) = site.cluster.pid(id) else { return };
        signal(pid, libc::SIGSTOP);
        self.sleep(100..=1200);
        signal(pid, libc::SIGCONT);
    }

    fn cut(&mut self, site: &mut Site, side: &[usize], outbound: bool, inbound: bool) {
        for &a in side {
            for b in (0..site.replicas()).filter(|b| !side.contains(b)) {
                if outbound {
                    site.faults.cut(a, b).unwrap();
                }
                if inbound {
                    site.faults.cut(b, a).unwrap();
                }
            }
        }
        self.sleep(200..=1500);
        site.faults.set_all(&self.noise).unwrap();
    }

    fn sleep(&mut self, range_ms: RangeInclusive<u64>) {
        std::thread::sleep(Duration::from_millis(self.rng.u64(range_ms)));
    }
}
