//! The state of a scripted scenario: its packet rules, held packets, requests and stalled programs.

use std::net::SocketAddr;

use electrode::abi::Kind;

use super::frame::{Frame, header, peer_message};
use super::workload::Workload;
use crate::client::session::Group;
use crate::config::ClusterConfig;

/// The service that a scenario runs.
#[derive(Copy, Clone)]
pub struct Application {
    /// Supplies the state machine and checks the responses, all as those of client 0. It generates no requests.
    pub workload: fn() -> Box<dyn Workload>,
    /// Encodes a write, which must contain `value` verbatim.
    pub write: fn(key: &[u8], value: &[u8]) -> Vec<u8>,
}

/// Links between replicas; `None`: any.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub from: Option<usize>,
    pub to: Option<usize>,
}

/// Packets on a link: of a kind, carrying a request; `None`: any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct What {
    pub kind: Option<&'static str>,
    pub request: Option<String>,
}

/// What becomes of packets that match.
pub(super) struct Rule {
    pub from: usize,
    pub to: usize,
    pub what: What,
    /// Kept back; otherwise lost.
    pub hold: bool,
}

/// A packet that was seen on a link.
#[derive(Clone)]
pub(super) struct Packed {
    pub from: usize,
    pub to: usize,
    pub at: u64,
    /// Lives of sender and receiver then.
    pub lives: [u32; 2],
    pub frame: Frame,
}

/// A client with its only request.
pub(super) struct Asked {
    pub name: String,
    pub addr: SocketAddr,
    pub client: u64,
    pub command: Vec<u8>,
    pub answered: bool,
}

/// A program that shall stop, or has.
pub(super) struct Stall {
    pub what: What,
    pub step: String,
    pub stopped: bool,
}

/// The state of a story in the world.
pub(super) struct Stage {
    pub application: Application,
    pub group: Group,
    pub rules: Vec<Rule>,
    pub held: Vec<Packed>,
    pub seen: Vec<Packed>,
    pub asked: Vec<Asked>,
    /// By replica.
    pub stalls: Vec<Vec<Stall>>,
    /// Sockets without room.
    pub full: Vec<bool>,
}

impl Stage {
    pub(super) fn new(config: &ClusterConfig, keys: bool, application: Application) -> Self {
        let members = config.replicas.len();
        Self {
            application,
            group: Group::new(config).with_keys(config, keys),
            rules: Vec::new(),
            held: Vec::new(),
            seen: Vec::new(),
            asked: Vec::new(),
            stalls: (0..members).map(|_| Vec::new()).collect(),
            full: vec![false; members],
        }
    }

    pub(super) fn asked(&self, name: &str) -> &Asked {
        self.asked.iter().find(|asked| asked.name == name).expect("the script knows its requests")
    }

    /// What stands in every packet that carries this request.
    pub(super) fn mark(name: &str) -> Vec<u8> {
        format!("<story {name}>").into_bytes()
    }

    /// Whether a frame on this link is one of these.
    pub(super) fn is(&self, what: &What, frame: &[u8]) -> bool {
        what.kind.is_none_or(|kind| kind_of(frame).as_deref() == Some(kind))
            && what.request.as_deref().is_none_or(|name| self.carries(frame, name))
    }

    /// Whether a packet carries a request, or is the answer to one that did.
    pub(super) fn carries(&self, frame: &[u8], name: &str) -> bool {
        let mark = Self::mark(name);
        if frame.windows(mark.len()).any(|bytes| bytes == mark) {
            return true;
        }
        let Some(ack) = header(frame).filter(|header| header.kind() == Some(Kind::PrepareOk)) else {
            return false;
        };
        self.seen.iter().any(|seen| {
            let prepare = header(&seen.frame).filter(|header| header.kind() == Some(Kind::Prepare));
            prepare.is_some_and(|prepare| (prepare.view(), prepare.last()) == (ack.view(), ack.last()))
                && seen.frame.windows(mark.len()).any(|bytes| bytes == mark)
        })
    }

    pub(super) fn last_seen(&self, from: usize, to: usize, what: &What) -> Option<&Packed> {
        self.seen.iter().rfind(|seen| (seen.from, seen.to) == (from, to) && self.is(what, &seen.frame))
    }

    pub(super) fn rule(&mut self, link: Link, what: &What, hold: bool) {
        let members = self.full.len();
        for from in (0..members).filter(|from| link.from.is_none_or(|only| only == *from)) {
            for to in (0..members).filter(|to| *to != from && link.to.is_none_or(|only| only == *to)) {
                self.rules.push(Rule { from, to, what: what.clone(), hold });
            }
        }
    }
}

impl What {
    /// Any packet.
    pub(super) const ANY: Self = Self { kind: None, request: None };

    /// Whether all that is `other` is this, too.
    pub(super) fn covers(&self, other: &Self) -> bool {
        (self.kind.is_none() || self.kind == other.kind)
            && (self.request.is_none() || self.request == other.request)
    }
}

impl Link {
    pub(super) fn has(self, from: usize, to: usize) -> bool {
        self.from.is_none_or(|only| only == from) && self.to.is_none_or(|only| only == to)
    }
}

/// The kind of a packet, as stories call it.
fn kind_of(frame: &[u8]) -> Option<String> {
    let text = match header(frame)?.kind()? {
        Kind::Message => format!("{:?}", peer_message(frame)?),
        kind => format!("{kind:?}"),
    };
    // Scenarios have one name for both requests for missing ops.
    text.split(|c: char| !c.is_alphanumeric()).next().map(|kind| kind.replace("Nack", "NeedPrepares"))
}
