//! The state of a scripted scenario: its packet rules, held packets, requests and stalled programs.

use std::net::SocketAddr;

use electrode::internal::abi::Kind;

use super::frame::{Frame, datagram, header, peer_message};
use super::workload::Workload;
use crate::client::session::Group;

/// The service that a scenario runs.
#[derive(Copy, Clone)]
pub struct Application {
    /// Creates the workload that supplies the state machine and checks the responses. All responses are
    /// attributed to client 0, and the workload generates no requests.
    pub workload: fn() -> Box<dyn Workload>,
    /// Encodes a write, which must contain `value` verbatim.
    pub write: fn(key: &[u8], value: &[u8]) -> Vec<u8>,
    /// Encodes any query.
    pub read: fn() -> Vec<u8>,
}

/// Selects links between replicas. `None` matches any replica.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub from: Option<usize>,
    pub to: Option<usize>,
}

/// Selects packets by their kind and the request that they carry. `None` matches any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PacketFilter {
    pub kind: Option<&'static str>,
    pub request: Option<String>,
}

/// Holds or drops the matching packets of one link.
pub(super) struct Rule {
    pub from: usize,
    pub to: usize,
    pub filter: PacketFilter,
    /// Whether packets are held instead of dropped.
    pub hold: bool,
}

/// A packet that was seen on a link.
#[derive(Clone)]
pub(super) struct CapturedPacket {
    pub from: usize,
    pub to: usize,
    pub at: u64,
    /// The incarnations of the sender and the receiver.
    pub incarnations: [u32; 2],
    pub frame: Frame,
}

/// A named request, which has its own client.
pub(super) struct NamedRequest {
    pub name: String,
    pub addr: SocketAddr,
    pub client: u64,
    pub command: Vec<u8>,
    pub answered: bool,
}

/// A breakpoint in a kernel program.
pub(super) struct Stall {
    pub filter: PacketFilter,
    pub step: String,
    pub is_hit: bool,
}

/// The state of a running scenario.
pub(super) struct ScenarioState {
    pub application: Application,
    pub group: Group,
    pub rules: Vec<Rule>,
    pub held: Vec<CapturedPacket>,
    pub seen: Vec<CapturedPacket>,
    pub requests: Vec<NamedRequest>,
    /// The breakpoints of each replica.
    pub stalls: Vec<Vec<Stall>>,
    /// Whether each replica's socket buffer is full.
    pub socket_full: Vec<bool>,
}

impl ScenarioState {
    pub(super) fn new(config: &crate::Group, keys: bool, application: Application) -> Self {
        let members = config.replicas.len();
        Self {
            application,
            group: Group::new(config).with_keys(config, keys),
            rules: Vec::new(),
            held: Vec::new(),
            seen: Vec::new(),
            requests: Vec::new(),
            stalls: (0..members).map(|_| Vec::new()).collect(),
            socket_full: vec![false; members],
        }
    }

    pub(super) fn request(&self, name: &str) -> &NamedRequest {
        self.requests
            .iter()
            .find(|request| request.name == name)
            .expect("the parser checked the request's name")
    }

    /// Returns the bytes that identify a request within a packet.
    pub(super) fn marker(name: &str) -> Vec<u8> {
        format!("<value  {name}>").into_bytes()
    }

    pub(super) fn matches(&self, filter: &PacketFilter, frame: &[u8]) -> bool {
        filter.kind.is_none_or(|kind| kind_of(frame).as_deref() == Some(kind))
            && filter.request.as_deref().is_none_or(|name| self.carries(frame, name))
    }

    /// Returns whether a packet carries a request, or acknowledges a Prepare that did.
    pub(super) fn carries(&self, frame: &[u8], name: &str) -> bool {
        let marker = Self::marker(name);
        if frame.windows(marker.len()).any(|bytes| bytes == marker) {
            return true;
        }
        let Some(ack) = header(frame).filter(|header| header.kind() == Some(Kind::PrepareOk)) else {
            return false;
        };
        self.seen.iter().any(|seen| {
            let prepare = header(&seen.frame).filter(|header| header.kind() == Some(Kind::Prepare));
            prepare.is_some_and(|prepare| (prepare.view(), prepare.last()) == (ack.view(), ack.last()))
                && seen.frame.windows(marker.len()).any(|bytes| bytes == marker)
        })
    }

    pub(super) fn last_seen(&self, from: usize, to: usize, filter: &PacketFilter) -> Option<&CapturedPacket> {
        self.seen.iter().rfind(|seen| (seen.from, seen.to) == (from, to) && self.matches(filter, &seen.frame))
    }

    pub(super) fn add_rule(&mut self, link: Link, filter: &PacketFilter, hold: bool) {
        let members = self.socket_full.len();
        for from in (0..members).filter(|from| link.from.is_none_or(|only| only == *from)) {
            for to in (0..members).filter(|to| *to != from && link.to.is_none_or(|only| only == *to)) {
                self.rules.push(Rule { from, to, filter: filter.clone(), hold });
            }
        }
    }
}

impl PacketFilter {
    /// Any packet.
    pub(super) const ANY: Self = Self { kind: None, request: None };

    /// Returns whether this filter matches every packet that `other` does.
    pub(super) fn covers(&self, other: &Self) -> bool {
        (self.kind.is_none() || self.kind == other.kind)
            && (self.request.is_none() || self.request == other.request)
    }
}

impl Link {
    pub(super) fn contains(self, from: usize, to: usize) -> bool {
        self.from.is_none_or(|only| only == from) && self.to.is_none_or(|only| only == to)
    }
}

/// Returns the name that scenarios use for a packet's kind. Scenarios do not encrypt.
fn kind_of(frame: &[u8]) -> Option<String> {
    let text = match header(frame)?.kind()? {
        Kind::Message => format!("{:?}", peer_message(datagram(frame)?)?),
        kind => format!("{kind:?}"),
    };
    // `Nack` and `NeedPrepares` both request missing ops, so scripts call both `NeedPrepares`.
    text.split(|c: char| !c.is_alphanumeric()).next().map(|kind| kind.replace("Nack", "NeedPrepares"))
}
