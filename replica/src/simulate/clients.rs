//! The state of the simulated clients, each a session with one request in flight.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::fault_profile::FaultProfile;
use super::workload::Workload;
use crate::client::read_batch::ReadBatcher;
use crate::client::session::{Group, Session};

pub(super) struct Client {
    pub addr: SocketAddr,
    pub session: Session,
    pub read_batcher: ReadBatcher,
    /// The number of requests still to send.
    pub remaining: u32,
    pub command: Vec<u8>,
    /// The session and number of the current request, and its first datagrams.
    pub request: (u64, u64),
    pub datagrams: Vec<Vec<u8>>,
    /// The highest op that any client had seen in a response when the request started.
    pub observed_op_at_start: usize,
    /// Whether a member has found the volumes full since the request started.
    pub met_full_volumes: bool,
}

impl Client {
    pub(crate) fn record_request(&mut self) {
        self.request = (self.session.id(), self.session.request());
        self.datagrams = self.session.packets().map(<[u8]>::to_vec).collect();
    }
}

/// All clients, and the outcomes that they observed.
pub(super) struct Clients {
    /// Holds the client key, which the operator's clients share.
    pub group: Group,
    /// The `Instant` that stands for virtual time zero.
    pub origin: Instant,
    pub all: Vec<Client>,
    /// Session IDs are sequential, so that a seed is reproducible.
    next_id: u64,
    pub workload: Box<dyn Workload>,
    pub responses: u64,
    pub not_applied: BTreeSet<(u64, u64)>,
    /// The highest op that any client has seen in a response.
    pub observed_op: usize,
}

impl Clients {
    pub(super) fn new(
        profile: &FaultProfile,
        config: &crate::Group,
        rng: &mut Rng,
        workload: Box<dyn Workload>,
    ) -> Self {
        let mut clients = Self {
            group: Group::new(config),
            origin: Instant::now(),
            all: Vec::new(),
            next_id: 1,
            workload,
            responses: 0,
            not_applied: BTreeSet::new(),
            observed_op: 0,
        };
        for index in 0..profile.clients {
            let session = clients.session(rng.usize(0..profile.members));
            let addr = ([10, 1, 0, index as u8 + 1], 9000).into();
            clients.all.push(Client {
                addr,
                session,
                read_batcher: ReadBatcher::with_id(index as u64),
                remaining: u32::MAX,
                met_full_volumes: false,
                command: Vec::new(),
                request: (0, 0),
                datagrams: Vec::new(),
                observed_op_at_start: 0,
            });
        }
        clients
    }

    pub(super) fn session(&mut self, target: usize) -> Session {
        self.next_id += 1;
        Session::with_id(self.next_id, target).with_discovery()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the index of the client with this address.
    pub(super) fn index_of(&self, addr: SocketAddr) -> Option<usize> {
        self.all.iter().position(|client| client.addr == addr)
    }

    /// Makes each client stop after `requests` more requests.
    pub(super) fn finish(&mut self, requests: u32) {
        // From now on every request must succeed, including those in flight (B4).
        self.group = self.group.clone().with_timeout(Duration::from_secs(60));
        for client in &mut self.all {
            client.remaining = requests;
        }
    }

    /// Returns whether all clients have completed all their requests.
    pub(super) fn done(&self) -> bool {
        self.all.iter().all(|client| client.remaining == 0 && !client.session.is_busy())
    }

    pub(super) fn instant(&self, now: u64) -> Instant {
        self.origin + Duration::from_nanos(now)
    }
}
