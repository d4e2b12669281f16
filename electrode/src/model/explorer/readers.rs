//! Checks that the kernel's cached responses (L14) and its reports of the last logged op (tails, L16) are
//! never older than what was visible when their request arrived.
//!
//! A CPU's second packet arrives when its first one finishes, so the search covers every possible arrival time.
//! In the model, `answers` is the read cache, `callers` its client allowlist, `TxAnswer` a cache hit, and
//! `plants` the planted bugs.

use std::fmt::Debug;

use super::super::tests::{self, LEADER};
use super::super::{Action, Kernel, Outcome, Params, Run};
use super::{Coverage, UserSpace, World, explore};
use crate::abi::Verdict;
use crate::read_cache::{CacheEntry, ClientHash, Query, RESPONSE_HEADER_BYTES, slots};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::wire::{self, Origin};
use crate::words::{GateState, GateWord};
use zerocopy::IntoBytes;

const SLOTS: u32 = 4;
const LEASE_EXPIRY: u64 = 10;

#[derive(Copy, Clone, Debug, Hash)]
enum UserStep {
    /// Caches this version of the value.
    Write(u64),
    /// Removes the cache entry.
    Clear,
    /// Makes this version visible to a client, as a reply from this leader or its successor would.
    Reveal(u64),
    ExpireLease,
    Freeze,
    SetView(u64),
    SetLeader(u32),
    /// Reopens the gate as a follower in the next epoch, with a log that ends at this op (U6).
    Open(u64),
}

use UserStep::*;

#[derive(Clone, Hash)]
struct Checker {
    /// The remaining steps, in reverse order.
    script: Vec<UserStep>,
    /// The lower bound for a response that is not stale: the newest version that a client has seen or, for
    /// log tails, the last op acknowledged in view 3.
    latest_visible: u64,
    /// The values of `latest_visible` and `left_view` when each CPU's packet arrived.
    on_arrival: [(u64, bool); 2],
    left_view: bool,
}

/// Returns a query, padded to whole words.
fn query() -> Vec<u8> {
    [1 | 8 << 16, 9, 1 << 63, 77_u64].as_bytes().to_vec()
}

fn from_client(message: &[u8]) -> Vec<u8> {
    let header = Origin { sender: None, incarnation: 0, ..LEADER }.message(
        View(0),
        ReplicaSet::EMPTY,
        message.len() as u16,
    );
    tests::frame_between(false, 1, 0, &header, message)
}

/// Writes or clears the cache entry. Versions differ in length, because the state hash covers only an entry's length.
fn write(kernel: &mut Kernel, version: Option<u64>) {
    let query = Query::of(&query()).unwrap();
    let response =
        |version: u64| [&[0; RESPONSE_HEADER_BYTES], &version.to_le_bytes()[..version as usize]].concat();
    kernel.answers[slots(query.hash(0), SLOTS)[1] as usize] =
        version.and_then(|version| CacheEntry::new(0, &query, &response(version)));
}

impl UserSpace for Checker {
    fn next(&self) -> Option<&(impl Debug + ?Sized)> {
        self.script.last()
    }

    fn needs_idle_gate(&self) -> bool {
        matches!(self.script.last(), Some(Open(_)))
    }

    fn step(&mut self, kernel: &mut Kernel) -> Result<(), String> {
        let gate = kernel.gate();
        match self.script.pop().expect("the script has a next step") {
            Write(version) => write(kernel, Some(version)),
            Clear => write(kernel, None),
            Reveal(version) => self.latest_visible = version,
            ExpireLease => kernel.control.virtual_now_ns = LEASE_EXPIRY,
            Freeze => {
                kernel.control.gate = GateWord { state: GateState::Frozen, ..gate }.pack();
                self.left_view = true;
            }
            SetView(view) => kernel.config.view = view,
            SetLeader(leader) => kernel.config.leader = leader,
            Open(op) => {
                let (state, epoch) = (GateState::Follow, Epoch(gate.epoch.0 + 1));
                kernel.control.gate = GateWord { state, busy: false, epoch, op: OpNumber(op) }.pack();
            }
        }
        Ok(())
    }

    fn on_outcome(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String> {
        let (latest_visible, had_left_view) = self.on_arrival[run.cpu() as usize];
        if let Action::Reply(frame) = &outcome.action {
            let (header, response) = wire::parse(&frame[42..]).expect("the reply is well-formed");
            let (view, last) = (header.view.get(), header.last.get());
            let is_stale = match outcome.verdict {
                // In a batch's response, every second word is a value.
                Verdict::TxAnswer if response.len() > RESPONSE_HEADER_BYTES + 8 => response
                    [RESPONSE_HEADER_BYTES + 8..]
                    .iter()
                    .step_by(16)
                    .any(|version| u64::from(*version) < latest_visible),
                Verdict::TxAnswer => u64::from(response[RESPONSE_HEADER_BYTES]) < latest_visible,
                Verdict::TxTail if view == 3 => had_left_view || !(latest_visible..=2).contains(&last),
                Verdict::TxTail => last != 7,
                _ => {
                    self.latest_visible = self.latest_visible.max(last);
                    false
                }
            };
            if is_stale {
                return Err(format!(
                    "C9: {latest_visible} was known; view {view}, tail {last}, response {response:?}"
                ));
            }
        }
        self.on_arrival[run.cpu() as usize] = (self.latest_visible, self.left_view);
        Ok(())
    }

    fn finish(&self, _: &Kernel) -> Result<(), String> {
        Ok(())
    }
}

fn search(kernel: Kernel, queues: [&[Vec<u8>]; 2], script: &[UserStep]) -> Result<Coverage, String> {
    let script = script.iter().rev().copied().collect();
    let (checker, mut coverage) = (
        Checker { script, latest_visible: 0, on_arrival: [(0, false); 2], left_view: false },
        Coverage::default(),
    );
    explore(World::queued(kernel, &queues, checker), &mut coverage)?;
    println!("{} states", coverage.states);
    Ok(coverage)
}

/// Explores single queries on one CPU and read batches of two on the other.
fn search_cache(script: &[UserStep], clock_unchecked: bool) -> Result<Coverage, String> {
    let base = tests::kernel(0, false);
    let mut kernel = Kernel::new(Params { answers: SLOTS, ..base.params });
    (kernel.config, kernel.control) = (base.config, base.control);
    (kernel.control.answer_until_ns, kernel.plants.clock_unchecked) = (LEASE_EXPIRY, clock_unchecked);
    let client = ClientHash::new(0, kernel.config.members[1]);
    kernel.callers[client.index(SLOTS)] = client.word(0);
    write(&mut kernel, Some(1));
    let single = from_client(&query());
    let batch = from_client(&[[14 | 64 << 16, 9, 1_u64 << 62].as_bytes(), &query(), &query()].concat());
    search(kernel, [&[single.clone(), single], &[batch.clone(), batch]], script)
}

/// A correct sequence of cache updates. Version 4 is written by another leader, after the lease has expired.
const UPDATES: [UserStep; 7] = [Write(2), Reveal(2), Clear, Reveal(3), Write(3), ExpireLease, Reveal(4)];

#[test]
fn cached_response_is_never_stale() {
    let coverage = search_cache(&UPDATES, false).unwrap_or_else(|trace| panic!("{trace}"));
    assert_eq!(coverage.verdicts, [Verdict::TxAnswer, Verdict::PassMessage].into());
}

#[test]
fn p22_response_after_lease_is_detected() {
    assert!(search_cache(&UPDATES, true).is_err_and(|trace| trace.contains("C9: 4 was known")));
}

#[test]
fn p23_reveal_before_invalidation_is_detected() {
    assert!(
        search_cache(&[Reveal(2), Write(2)], false).is_err_and(|trace| trace.contains("C9: 2 was known"))
    );
}

/// Explores two Prepares of view 3 on one CPU, and on the other a request for the last op in each of `views`.
fn search_tails(views: [u64; 2], script: &[UserStep]) -> Result<Coverage, String> {
    let prepares = [1, 2].map(|op| tests::prepare_frame(&tests::prepare(3, op, op), 0, b"op"));
    let requester = Origin { sender: Some(ReplicaId(2)), incarnation: 22, ..LEADER };
    let requests = views.map(|view| {
        tests::frame_between(false, 2, 1, &requester.ask_tail(View(view), 1, ReplicaSet::all(3)), &[])
    });
    search(tests::kernel(1, false), [&prepares, &requests], script)
}

#[test]
fn tail_covers_acked_ops_of_its_view() {
    for views in [[3, 3], [3, 4], [4, 3], [4, 4]] {
        let coverage = search_tails(views, &[Freeze, SetView(4), SetLeader(0), Open(7)])
            .unwrap_or_else(|trace| panic!("{trace}"));
        assert!(
            coverage.verdicts.contains(&Verdict::TxTail) && coverage.verdicts.contains(&Verdict::PassRaced)
        );
    }
}

#[test]
fn view_change_with_open_gate_is_detected() {
    assert!(search_tails([4, 4], &[SetView(4), Freeze, Open(7)]).is_err_and(|trace| trace.contains("C9")));
}
