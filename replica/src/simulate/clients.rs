//! Clients: a few sessions with one request at a time, retried through whatever happens.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::weather::Weather;
use super::workload::Workload;
use crate::client::rows::Rows;
use crate::client::session::{Group, Session};
use crate::config::ClusterConfig;

/// One of them.
pub(super) struct Client {
    pub addr: SocketAddr,
    pub session: Session,
    pub rows: Rows,
    /// Requests that are still to be made.
    pub left: u32,
    pub command: Vec<u8>,
    /// The session and number of the current request, and its first datagrams.
    pub request: (u64, u64),
    pub datagrams: Vec<Vec<u8>>,
    /// Last op known to be answered when the request was made.
    pub after: usize,
}

impl Client {
    pub fn record_request(&mut self) {
        self.request = (self.session.id(), self.session.request());
        self.datagrams = self.session.packets().map(<[u8]>::to_vec).collect();
    }
}

/// All of them, and what they saw.
pub(super) struct Clients {
    pub group: Group,
    /// Sessions speak in instants: this is time zero, and only differences matter.
    pub origin: Instant,
    pub all: Vec<Client>,
    /// Session ids are counted, not random: a seed replays.
    next_id: u64,
    pub workload: Box<dyn Workload>,
    pub answers: u64,
    pub not_applied: BTreeSet<(u64, u64)>,
    /// Highest op whose answer was seen.
    pub answered_op: usize,
}

impl Clients {
    pub(super) fn new(
        weather: &Weather,
        config: &ClusterConfig,
        rng: &mut Rng,
        workload: Box<dyn Workload>,
    ) -> Self {
        let mut clients = Self {
            group: Group::new(config).with_keys(config, weather.authenticated),
            origin: Instant::now(),
            all: Vec::new(),
            next_id: 1,
            workload,
            answers: 0,
            not_applied: BTreeSet::new(),
            answered_op: 0,
        };
        for index in 0..weather.clients {
            let session = clients.session(rng.usize(0..weather.members));
            let addr = ([10, 1, 0, index as u8 + 1], 9000).into();
            clients.all.push(Client {
                addr,
                session,
                rows: Rows::with_id(index as u64),
                left: u32::MAX,
                command: Vec::new(),
                request: (0, 0),
                datagrams: Vec::new(),
                after: 0,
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

    /// Whose address this is.
    pub(super) fn at(&self, addr: SocketAddr) -> Option<usize> {
        self.all.iter().position(|client| client.addr == addr)
    }

    /// Everybody makes `requests` more and stops.
    pub(super) fn finish(&mut self, requests: u32) {
        // From now on every request has to be served, those of before too (B4).
        self.group = self.group.clone().with_timeout(Duration::from_secs(60));
        for client in &mut self.all {
            client.left = requests;
        }
    }

    /// Whether all requests were answered, and none is left to be made.
    pub(super) fn done(&self) -> bool {
        self.all.iter().all(|client| client.left == 0 && !client.session.is_busy())
    }

    pub(super) fn instant(&self, now: u64) -> Instant {
        self.origin + Duration::from_nanos(now)
    }
}
