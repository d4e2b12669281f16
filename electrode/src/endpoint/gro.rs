//! Decides whether the socket takes merged packets (`UDP_GRO`).
//!
//! GRO lowers the cost of clients that have many requests in flight on one socket. It raises the cost of all others,
//! because the device holds each packet back in case another follows.
//!
//! A device merges packets before TC, where the program can send only one reply per packet. Merging would keep a follower
//! from logging in the kernel, and a leader from serving cached reads. The program counts merged acks (F12).

use super::Endpoint;
use crate::abi::Verdict;
use crate::config::Hook;
use crate::net::{Interface, has_gro};
use crate::words::GateState;

/// A leader decides again whenever user space has received this many messages.
const WINDOW_MESSAGES: u64 = 1024;
/// GRO pays if one in this many datagrams has the same source as its predecessor.
const DATAGRAMS_PER_REPEAT: u64 = 16;
/// The read cache takes precedence if it answers one packet, often a batch of reads, for this many messages.
const MESSAGES_PER_HIT: u64 = 16;
/// A merged read never hits. After this many windows with GRO, a cache that has entries therefore gets one without.
const TRIAL_WINDOWS: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Gro {
    /// Whether the setting depends on the role and the traffic.
    adapts: bool,
    /// Whether the device merges packets ahead of the TC program.
    precedes_program: bool,
    /// The counts at the start of the window.
    messages: u64,
    hits: u64,
    datagrams: u64,
    repeats: u64,
    /// The number of consecutive windows with GRO.
    windows: u32,
}

impl Endpoint {
    /// Enables GRO if it cannot merge packets ahead of a program. Native XDP runs before GRO.
    pub(super) fn set_up_gro(&mut self, interface: &Interface) {
        let merges = has_gro(&interface.name);
        let is_harmless = matches!(self.choice.hook, "none" | "xdp") || !merges;
        self.gro.precedes_program = !is_harmless && self.choice.hook == Hook::Tc.name();
        self.gro.adapts = merges && (is_harmless || self.gro.precedes_program);
        self.group_socket.iter_mut().chain([&mut self.socket]).for_each(|socket| socket.set_gro(is_harmless));
    }

    /// Lets a leader use GRO while its datagrams can merge, unless that would idle a busy read cache.
    pub(super) fn adapt_gro(&mut self) {
        if !self.gro.adapts {
            return;
        }
        if self.gate.state() != GateState::Lead {
            return self.socket.set_gro(!self.gro.precedes_program || !self.logs_in_kernel());
        }
        let messages = self.stats.heard.outside + self.stats.heard.messages;
        if messages < self.gro.messages + WINDOW_MESSAGES {
            return;
        }
        let (mut hits, mut needs_cache) = (self.gro.hits, false);
        if self.gro.precedes_program && self.read_cache().is_some_and(|cache| !cache.is_empty()) {
            let verdicts = self.fast_path.verdicts().unwrap_or_default();
            hits = verdicts
                .iter()
                .find(|(verdict, _)| *verdict == Verdict::TxAnswer)
                .map_or(hits, |(_, hits)| *hits);
            needs_cache = self.gro.windows >= TRIAL_WINDOWS
                || (hits - self.gro.hits) * MESSAGES_PER_HIT >= messages - self.gro.messages;
        }
        let (datagrams, repeats) = (self.socket.stats().received, self.socket.repeated_sources());
        let can_merge = (repeats - self.gro.repeats) * DATAGRAMS_PER_REPEAT > datagrams - self.gro.datagrams;
        let is_enabled = can_merge && !needs_cache;
        self.socket.set_gro(is_enabled);
        let windows = if is_enabled { self.gro.windows.saturating_add(1) } else { 0 };
        self.gro = Gro { messages, hits, datagrams, repeats, windows, ..self.gro };
    }
}
