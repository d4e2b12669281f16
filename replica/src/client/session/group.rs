//! What a client knows of the group, and the datagrams that it speaks.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use electrode::abi::{HEADER_BYTES, Header};
use electrode::auth::{self, Key};
use electrode::types::{ReplicaSet, View};
use electrode::wire::{self, Origin};
use zerocopy::IntoBytes;

use super::addresses::Addresses;
use super::credential::Credential;
use super::discovery::Sweeps;
use super::flow::Paths;
use crate::config::ClusterConfig;
use crate::config::key_file::{KeyFile, KeyFileError};
use crate::core::large;
use crate::wire::message::{self, ClientReply, ClientRequest, GetCopy, Packet};
use crate::wire::place::Places;

/// A payload that any network holds: IPv6 has packets of 1280 bytes everywhere, IPv4 nearly so.
pub(crate) const SHORT_BYTES: usize = 1280 - 40 - 8 - HEADER_BYTES;

/// What a client knows of the group.
#[derive(Clone, Debug)]
pub struct Group {
    origin: Origin,
    members: Addresses,
    /// What they follow from: the configuration, and the log.
    sources: Arc<Mutex<(Vec<SocketAddr>, Places)>>,
    payload_bytes_max: usize,
    command_bytes_max: usize,
    retry: Duration,
    timeout: Duration,
    from: Option<SocketAddr>,
    voters: usize,
    /// Whom reads ask first, whoever leads.
    reads_at: Option<usize>,
    /// What all clones ask with.
    key: Credential,
    sweeps: Arc<Mutex<Sweeps>>,
    paths: Arc<Mutex<Paths>>,
    /// The mask of the members that are known to be removed for good.
    removed: Arc<AtomicU32>,
}

/// A command that no replica can take.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request of {bytes} bytes exceeds the group's limit of {max}; use a shorter key or value")]
pub struct CommandTooLong {
    /// Its length.
    pub bytes: usize,
    /// The longest possible.
    pub max: usize,
}

impl Group {
    /// The group of a configuration.
    pub fn new(config: &ClusterConfig) -> Self {
        Self {
            origin: Origin {
                group: config.group,
                config_hash: config.wire_hash(),
                sender: None,
                incarnation: 0,
            },
            members: Addresses::new(config.replicas.clone()),
            sources: Arc::new(Mutex::new((config.replicas.clone(), Places::default()))),
            payload_bytes_max: config.payload_bytes_max as usize,
            command_bytes_max: large::command_bytes_max(
                message::part_bytes_max(config.payload_bytes_max as usize),
                config.window_ops(),
            ),
            retry: config.timeouts.client_retry(),
            timeout: config.timeouts.request_timeout(),
            from: None,
            voters: config.voters(),
            reads_at: None,
            key: Credential::default(),
            sweeps: Arc::default(),
            paths: Arc::default(),
            removed: Arc::default(),
        }
    }

    /// The same, with the key that its clients need if the configuration names one.
    pub fn with_key_of(config: &ClusterConfig) -> Result<Self, KeyFileError> {
        let group = Self::new(config);
        if let Some(path) = &config.client_key_file {
            group.hold(KeyFile::load(path)?.keys().sends_with());
        }
        Ok(group)
    }

    /// Clients ask with this key from now on.
    pub(crate) fn hold(&self, key: &Key) {
        self.key.set(key);
    }

    pub(super) fn encrypts(&self) -> bool {
        self.key.encrypts()
    }

    /// The same group for sessions whose payloads the caller puts into datagrams of its own.
    pub(crate) fn without_key(self) -> Self {
        Self { key: Credential::default(), ..self }
    }

    /// The same group for clients beside a member, who send from its address: a host may have routes that go by who sends.
    #[must_use]
    pub fn beside(mut self, member: usize) -> Self {
        self.from = self.members().get(member).copied();
        self
    }

    /// The same group for clients whose reads go to `member` first, whoever leads. It answers them if it has
    /// [`follower_reads`](ClusterConfig::follower_reads).
    #[must_use]
    pub fn reading_at(self, member: Option<usize>) -> Self {
        Self { reads_at: member, ..self }
    }

    pub(super) fn sweeps(&self) -> MutexGuard<'_, Sweeps> {
        self.sweeps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn paths(&self) -> MutexGuard<'_, Paths> {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn reads_at(&self) -> Option<usize> {
        self.reads_at
    }

    /// The address from which a client asks, whatever its port, if that matters.
    pub fn from(&self) -> Option<IpAddr> {
        self.from.map(|member| member.ip())
    }

    /// The same group, which has keys, or none: clients hold no key of members, but the hash says that there is one.
    #[must_use]
    pub fn with_keys(mut self, config: &ClusterConfig, has_keys: bool) -> Self {
        self.origin.config_hash = auth::config_hash(config.config_hash(), has_keys);
        self
    }

    /// The same group with another time after which a request is given up.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Addresses of the members, by index.
    pub fn members(&self) -> &[SocketAddr] {
        self.members.get()
    }

    /// The members, except those that are known to be removed for good.
    pub fn active(&self) -> ReplicaSet {
        ReplicaSet::all(self.members().len())
            .difference(ReplicaSet::from_mask(self.removed.load(Ordering::Relaxed)))
    }

    pub(crate) fn mark_removed(&self, members: ReplicaSet) {
        self.removed.fetch_or(members.mask(), Ordering::Relaxed);
    }

    /// Members that voted when the group began: the first ones.
    pub fn voters(&self) -> usize {
        self.voters
    }

    /// Members that have moved are asked at their new addresses, by all clones of this group.
    pub(crate) fn follow(&self, listed: &[SocketAddr], places: &Places) {
        let (file, log) = &mut *self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        listed.clone_into(file);
        log.learn(places.iter());
        self.members.change(&log.locate(file));
        self.mark_removed(log.removed());
    }

    /// The same for what a member says of where the log has put them.
    pub(crate) fn learn(&self, said: &[u8]) {
        let (file, log) = &mut *self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if Places::parse(said).is_some_and(|places| log.learn(places.iter())) {
            self.members.change(&log.locate(file));
            self.mark_removed(log.removed());
        }
    }

    /// When a request is given up.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// When a request without an answer is sent again for the first time, unless the measured round trip is longer.
    pub fn retry(&self) -> Duration {
        self.retry
    }

    /// Longest command.
    pub fn command_bytes_max(&self) -> usize {
        self.command_bytes_max
    }

    /// Longest command that travels in one datagram and takes one op.
    pub fn part_bytes_max(&self) -> usize {
        message::part_bytes_max(self.payload_bytes_max)
    }

    /// Refuses a command that is too long before anything is sent.
    pub fn check(&self, command: &[u8]) -> Result<(), CommandTooLong> {
        let max = self.command_bytes_max();
        if command.len() > max { Err(CommandTooLong { bytes: command.len(), max }) } else { Ok(()) }
    }

    /// Writes a datagram into `out`: header, then what `body` appends.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
        out.clear();
        self.append(out, false, body);
    }

    /// Appends a datagram to `out`. `is_local`: it stays in this process.
    pub(super) fn append(&self, out: &mut Vec<u8>, is_local: bool, body: impl FnOnce(&mut Vec<u8>)) {
        self.key.seal(self.append_unsealed(out, body), is_local);
    }

    fn append_unsealed<'a>(&self, out: &'a mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) -> &'a mut [u8] {
        let start = out.len();
        out.resize(start + HEADER_BYTES, 0);
        body(out);
        let payload_bytes = (out.len() - start - HEADER_BYTES) as u16;
        let header = self.origin.message(View(0), ReplicaSet::EMPTY, payload_bytes);
        out[start..start + HEADER_BYTES].copy_from_slice(header.as_bytes());
        &mut out[start..]
    }

    /// Writes the datagram of a payload into `out`.
    pub(crate) fn encode_payload(&self, payload: &[u8], out: &mut Vec<u8>) {
        self.encode(out, |out| out.extend_from_slice(payload));
    }

    /// What a datagram holds; a short one passes every network.
    pub(crate) fn payload_bytes(&self, short: bool) -> usize {
        if short { self.payload_bytes_max.min(SHORT_BYTES) } else { self.payload_bytes_max }
    }

    /// Writes a request's datagram into `out`. The command was checked.
    pub fn encode_request(&self, request: &ClientRequest<'_>, out: &mut Vec<u8>) {
        self.prepare_request(request, out);
        self.key.seal(out, false);
    }

    /// Like [`Self::encode_request`], but leaves the key to [`Self::seal_copy`].
    pub(super) fn prepare_request(&self, request: &ClientRequest<'_>, out: &mut Vec<u8>) {
        out.clear();
        self.append_unsealed(out, |out| {
            request.encode(out).expect("a checked command is shorter than 64 KiB");
        });
    }

    /// Writes an authenticated or encrypted copy of a datagram into `out`, if there is a key.
    pub(super) fn seal_copy(&self, datagram: &[u8], is_local: bool, out: &mut Vec<u8>) {
        out.clear();
        if self.key.exists() {
            datagram.clone_into(out);
            self.key.seal(out, is_local);
        }
    }

    /// Writes a status request's datagram into `out`: as long as a datagram may be, for so may the reply.
    pub fn encode_status_request(&self, nonce: u64, out: &mut Vec<u8>) {
        let bytes = self.payload_bytes_max;
        self.encode(out, |out| message::encode_status_request(nonce, bytes, out));
    }

    /// The same, no longer than what every network holds, for members that a long one does not reach. The reply may leave its
    /// counters out.
    pub fn encode_short_status_request(&self, nonce: u64, out: &mut Vec<u8>) {
        let bytes = self.payload_bytes(true);
        self.encode(out, |out| message::encode_status_request(nonce, bytes, out));
    }

    /// Writes the datagram that asks for a part of the state into `out`: as long as a datagram may be.
    pub(crate) fn encode_get_copy(&self, question: GetCopy, out: &mut Vec<u8>) {
        let question = GetCopy { bytes: self.payload_bytes_max, ..question };
        self.encode(out, |out| question.encode(out));
    }

    /// Decrypts a received datagram in place, if the client key encrypts. The result is empty if the datagram is not authentic.
    pub fn decrypt<'a>(&self, datagram: &'a mut [u8]) -> &'a [u8] {
        if self.key.open(datagram, false) { datagram } else { &[] }
    }

    /// Like [`Self::decrypt`], but also for datagrams of other clients, such as members that have not started.
    pub(crate) fn decrypt_any<'a>(&self, datagram: &'a mut [u8]) -> &'a [u8] {
        if self.key.open(datagram, true) { datagram } else { &[] }
    }

    /// The application's part of a [decrypted](Self::decrypt) datagram of this group; `None` for anything else.
    pub fn parse<'a>(&self, datagram: &'a [u8]) -> Option<Packet<'a>> {
        self.parse_whole(datagram).map(|(_, packet)| packet)
    }

    /// The same with its header.
    pub(crate) fn parse_whole<'a>(&self, datagram: &'a [u8]) -> Option<(&'a Header, Packet<'a>)> {
        let (header, payload) = wire::parse(datagram).ok()?;
        if self.is_own(header) { Some((header, Packet::parse(payload).ok()?)) } else { None }
    }

    /// The member that a datagram of this group names as its sender. Headers are neither encrypted nor verified here.
    pub(crate) fn claimed_sender(&self, datagram: &[u8]) -> Option<electrode::types::ReplicaId> {
        wire::parse(datagram).ok().filter(|(header, _)| self.is_own(header))?.0.sender()
    }

    fn is_own(&self, header: &Header) -> bool {
        header.group.get() == self.origin.group && header.config_hash.get() == self.origin.config_hash
    }

    /// The client reply in a datagram of this group.
    pub fn parse_reply<'a>(&self, datagram: &'a [u8]) -> Option<ClientReply<'a>> {
        match self.parse(datagram)? {
            Packet::Reply(reply) => Some(reply),
            _ => None,
        }
    }
}
