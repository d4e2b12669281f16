//! Checks that cached responses (L14) and log tails (L16) are never older than what was visible when their request arrived.
//!
//! A CPU's second packet arrives when its first one finishes, which the search places at every possible time.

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
    /// Reveals this version to a client, through this leader or the next.
    Reveal(u64),
    ExpireLease,
    Freeze,
    SetView(u64),
    SetLeader(u32),
    /// U6: follows with the next epoch, and a log that ends in this op.
    Open(u64),
}

use UserStep::*;

#[derive(Clone, Hash)]
struct Checker {
    /// The remaining steps, in reverse order.
    script: Vec<UserStep>,
    /// The newest revealed version, or the last op acknowledged in view 3.
    known: u64,
    /// The values of `known` and `left_view` when each CPU's packet arrived.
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

    fn ready(&self, kernel: &Kernel) -> bool {
        !matches!(self.script.last(), Some(Open(_))) || !kernel.gate().busy
    }

    fn step(&mut self, kernel: &mut Kernel) -> Result<(), String> {
        let gate = kernel.gate();
        match self.script.pop().expect("the script has a next step") {
            Write(version) => write(kernel, Some(version)),
            Clear => write(kernel, None),
            Reveal(version) => self.known = version,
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
        let (known, had_left_view) = self.on_arrival[run.cpu() as usize];
        if let Action::Reply(frame) = &outcome.action {
            let (header, response) = wire::parse(&frame[42..]).expect("the reply is well-formed");
            let (view, last) = (header.view.get(), header.last.get());
            let is_stale = match outcome.verdict {
                // In a batch's response, every second word is a value.
                Verdict::TxAnswer if response.len() > RESPONSE_HEADER_BYTES + 8 => response
                    [RESPONSE_HEADER_BYTES + 8..]
                    .iter()
                    .step_by(16)
                    .any(|version| u64::from(*version) < known),
                Verdict::TxAnswer => u64::from(response[RESPONSE_HEADER_BYTES]) < known,
                Verdict::TxTail if view == 3 => had_left_view || !(known..=2).contains(&last),
                Verdict::TxTail => last != 7,
                _ => {
                    self.known = self.known.max(last);
                    false
                }
            };
            if is_stale {
                return Err(format!(
                    "C9: {known} was known; view {view}, tail {last}, response {response:?}"
                ));
            }
        }
        self.on_arrival[run.cpu() as usize] = (self.known, self.left_view);
        Ok(())
    }

    fn finish(&self, _: &Kernel) -> Result<(), String> {
        Ok(())
    }
}

fn search(kernel: Kernel, queues: [&[Vec<u8>]; 2], script: &[UserStep]) -> Result<Coverage, String> {
    let script = script.iter().rev().copied().collect();
    let (checker, mut covered) =
        (Checker { script, known: 0, on_arrival: [(0, false); 2], left_view: false }, Coverage::default());
    explore(World::queued(kernel, &queues, checker), &mut covered)?;
    println!("{} states", covered.states);
    Ok(covered)
}

/// Explores single queries on one CPU and read batches of two on the other.
fn search_cache(script: &[UserStep], clock_unchecked: bool) -> Result<Coverage, String> {
    let plain = tests::kernel(0, false);
    let mut kernel = Kernel::new(Params { answers: SLOTS, ..plain.params });
    (kernel.config, kernel.control) = (plain.config, plain.control);
    (kernel.control.answer_until_ns, kernel.plants.clock_unchecked) = (LEASE_EXPIRY, clock_unchecked);
    let client = ClientHash::new(0, kernel.config.members[1]);
    kernel.callers[client.index(SLOTS)] = client.word(0);
    write(&mut kernel, Some(1));
    let single = from_client(&query());
    let batch = from_client(&[[14 | 64 << 16, 9, 1_u64 << 62].as_bytes(), &query(), &query()].concat());
    search(kernel, [&[single.clone(), single], &[batch.clone(), batch]], script)
}

/// Another leader writes the last version, after the lease has expired.
const UPDATES: [UserStep; 7] = [Write(2), Reveal(2), Clear, Reveal(3), Write(3), ExpireLease, Reveal(4)];

#[test]
fn cached_response_is_never_stale() {
    let covered = search_cache(&UPDATES, false).unwrap_or_else(|trace| panic!("{trace}"));
    assert_eq!(covered.verdicts, [Verdict::TxAnswer, Verdict::PassMessage].into());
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

/// Explores two Prepares of view 3 on one CPU, and AskTails of `views` on the other.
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
        let covered = search_tails(views, &[Freeze, SetView(4), SetLeader(0), Open(7)])
            .unwrap_or_else(|trace| panic!("{trace}"));
        assert!(
            covered.verdicts.contains(&Verdict::TxTail) && covered.verdicts.contains(&Verdict::PassRaced)
        );
    }
}

#[test]
fn view_change_with_open_gate_is_detected() {
    assert!(search_tails([4, 4], &[SetView(4), Freeze, Open(7)]).is_err_and(|trace| trace.contains("C9")));
}
