//! Decides which clients take the client path (F14).

use std::net::SocketAddr;

use crate::backend::client_path::{CLIENTS, ClientPrograms, Mac};
use crate::clock::COARSE_LAG_NS;
use crate::read_cache::{ClientHash, mix};

/// An admission lasts for at most a second, also on the programs' coarse clock.
const ADMISSION_NS: u64 = 1_000_000_000 - COARSE_LAG_NS;
/// A client that loses a reply after n earlier failures keeps to the socket for 2^n - 1 further admissions.
const FAILURES_MAX: u8 = 5;
/// The number of a client's latest requests among which a retry is recognised.
const FINGERPRINTS: usize = 4;

#[derive(Clone)]
struct Client {
    address: SocketAddr,
    /// Until then, the entry is neither renewed nor given to another client.
    until_ns: u64,
    /// Whether the program has sent a reply in this admission, and no retry has followed.
    has_bypassed: bool,
    /// The number of admissions in a row that a retry has ended.
    failures: u8,
    fingerprints: [u32; FINGERPRINTS],
}

pub(super) struct Admissions {
    seed: u64,
    clients: Vec<Option<Client>>,
}

impl Admissions {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, clients: vec![None; CLIENTS as usize] }
    }

    /// Records that an authentic request has come through the stack.
    pub(crate) fn admit(&mut self, programs: &mut dyn ClientPrograms, now: u64, address: SocketAddr) {
        let hash = ClientHash::new(self.seed, address);
        let entry = &mut self.clients[hash.index(CLIENTS)];
        if entry.as_ref().is_none_or(|client| now >= client.until_ns) && programs.own_mac().is_some() {
            let unproven = entry.take().filter(|client| client.address == address && !client.has_bypassed);
            let (until_ns, failures) = (now + ADMISSION_NS, unproven.map_or(0, |client| client.failures));
            *entry = Some(Client {
                address,
                until_ns,
                has_bypassed: false,
                failures,
                fingerprints: [0; FINGERPRINTS],
            });
            programs.admit(hash, until_ns);
        }
    }

    /// Records a request, and returns whether it repeats one of its client's latest.
    pub(crate) fn is_retry(&mut self, from: SocketAddr, request: &[u8]) -> bool {
        let hash = ClientHash::new(self.seed, from);
        let (fingerprint, index) = (fingerprint(hash.0, request) as u32, hash.index(CLIENTS));
        let Some(client) = self.clients[index].as_mut().filter(|client| client.address == from) else {
            return false;
        };
        let is_retry = client.fingerprints.contains(&fingerprint);
        if !is_retry {
            client.fingerprints.copy_within(..FINGERPRINTS - 1, 1);
            client.fingerprints[0] = fingerprint;
        }
        is_retry
    }

    /// Returns a client to the socket if the program has sent it a reply, which may have vanished. Returns whether it did.
    pub(crate) fn on_retry(&mut self, programs: &mut dyn ClientPrograms, now: u64, from: SocketAddr) -> bool {
        let index = ClientHash::new(self.seed, from).index(CLIENTS);
        let client = self.clients[index].as_mut();
        let Some(client) = client.filter(|client| client.address == from && client.has_bypassed) else {
            return false;
        };
        client.has_bypassed = false;
        client.until_ns = client.until_ns.max(now) + ADMISSION_NS * ((1 << client.failures) - 1);
        client.failures = (client.failures + 1).min(FAILURES_MAX);
        programs.revoke(index);
        true
    }

    /// Returns the index and next hop of an admitted client.
    pub(crate) fn find(
        &self,
        programs: &dyn ClientPrograms,
        now: u64,
        address: SocketAddr,
    ) -> Option<(usize, Mac)> {
        let index = ClientHash::new(self.seed, address).index(CLIENTS);
        self.clients[index].as_ref().filter(|client| client.address == address && now < client.until_ns)?;
        Some((index, programs.next_hop(index)?))
    }

    pub(crate) fn on_reply_sent(&mut self, index: usize) {
        self.clients[index].iter_mut().for_each(|client| client.has_bypassed = true);
    }
}

/// Hashes a request without bytes 4 and 5, in which `struct elec_query_hdr` numbers the attempts.
fn fingerprint(seed: u64, request: &[u8]) -> u64 {
    let add = |hash: u64, word: u64| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = request.as_chunks();
    let mut words = words.iter().map(|word| u64::from_le_bytes(*word));
    let first = words.next().unwrap_or(0) & 0xffff_0000_ffff_ffff;
    mix(words.fold(add(seed, first), add), rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte)))
}
