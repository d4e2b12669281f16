//! What programs tell readers, while user space and other programs go on: no answer (L14) and no tail (L16) is older than what somebody
//! knew when its question arrived.
//!
//! A CPU takes its second packet when it is done with its first one, which may be at any time.

use std::fmt::Debug;

use super::super::tests::{self, LEADER};
use super::super::{Action, Kernel, Outcome, Params, Run};
use super::{Covered, User, World, explore};
use crate::abi::Verdict;
use crate::answers::{Answer, Caller, Question, TOLD_BYTES, places};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::wire::{self, Origin};
use crate::words::{GateState, GateWord};
use zerocopy::IntoBytes;

const PLACES: u32 = 4;
const LEASE_ENDS: u64 = 10;

#[derive(Copy, Clone, Debug, Hash)]
enum Act {
    /// The table gets this version of the value.
    Write(u64),
    /// It has none any more.
    Clear,
    /// A client hears that there is this version, of this leader or of the next one.
    Tell(u64),
    /// The lease ends.
    Wait,
    /// U1.
    Freeze,
    /// Two stores of the configuration.
    SetView(u64),
    SetLeader(u32),
    /// U6: follows with the next epoch, and a log that ends in this op.
    Open(u64),
}

use Act::*;

#[derive(Clone, Hash)]
struct Ledger {
    /// The next one last.
    script: Vec<Act>,
    /// The newest version that somebody was told of, or the last op acknowledged in view 3.
    known: u64,
    /// What that was when each CPU took its packet, and whether view 3 was over.
    on_arrival: [(u64, bool); 2],
    is_over: bool,
}

/// A question, filled up to whole words.
fn question() -> Vec<u8> {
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

/// Versions differ in length, too: by that a search tells tables apart.
fn write(kernel: &mut Kernel, version: Option<u64>) {
    let question = Question::of(&question()).unwrap();
    let answer = |version: u64| [&[0; TOLD_BYTES], &version.to_le_bytes()[..version as usize]].concat();
    kernel.answers[places(question.hash(0), PLACES)[1] as usize] =
        version.and_then(|version| Answer::new(0, &question, &answer(version)));
}

impl User for Ledger {
    fn next(&self) -> Option<&(impl Debug + ?Sized)> {
        self.script.last()
    }

    fn ready(&self, kernel: &Kernel) -> bool {
        !matches!(self.script.last(), Some(Open(_))) || !kernel.gate().busy
    }

    fn act(&mut self, kernel: &mut Kernel) -> Result<(), String> {
        let gate = kernel.gate();
        match self.script.pop().expect("it was ready") {
            Write(version) => write(kernel, Some(version)),
            Clear => write(kernel, None),
            Tell(version) => self.known = version,
            Wait => kernel.control.virtual_now_ns = LEASE_ENDS,
            Freeze => {
                kernel.control.gate = GateWord { state: GateState::Frozen, ..gate }.pack();
                self.is_over = true;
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

    fn saw(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String> {
        let (known, was_over) = self.on_arrival[run.cpu() as usize];
        if let Action::Reply(frame) = &outcome.action {
            let (header, told) = wire::parse(&frame[42..]).expect("it is well-formed");
            let (view, last) = (header.view.get(), header.last.get());
            let is_old = match outcome.verdict {
                // Of a row every other word is a value.
                Verdict::TxAnswer if told.len() > TOLD_BYTES + 8 => {
                    told[TOLD_BYTES + 8..].iter().step_by(16).any(|version| u64::from(*version) < known)
                }
                Verdict::TxAnswer => u64::from(told[TOLD_BYTES]) < known,
                Verdict::TxTail if view == 3 => was_over || !(known..=2).contains(&last),
                Verdict::TxTail => last != 7,
                _ => {
                    self.known = self.known.max(last);
                    false
                }
            };
            if is_old {
                return Err(format!("C9: {known} was known; view {view}, tail {last}, answer {told:?}"));
            }
        }
        self.on_arrival[run.cpu() as usize] = (self.known, self.is_over);
        Ok(())
    }

    fn finish(&self, _: &Kernel) -> Result<(), String> {
        Ok(())
    }
}

fn search(kernel: Kernel, queues: [&[Vec<u8>]; 2], script: &[Act]) -> Result<Covered, String> {
    let script = script.iter().rev().copied().collect();
    let (ledger, mut covered) =
        (Ledger { script, known: 0, on_arrival: [(0, false); 2], is_over: false }, Covered::default());
    explore(World::queued(kernel, &queues, ledger), &mut covered)?;
    println!("{} states", covered.states);
    Ok(covered)
}

/// One CPU gets questions, the other one rows of two.
fn answers(script: &[Act], clock_unchecked: bool) -> Result<Covered, String> {
    let plain = tests::kernel(0, false);
    let mut kernel = Kernel::new(Params { answers: PLACES, ..plain.params });
    (kernel.config, kernel.control) = (plain.config, plain.control);
    (kernel.control.answer_until_ns, kernel.plants.clock_unchecked) = (LEASE_ENDS, clock_unchecked);
    let caller = Caller::new(0, kernel.config.members[1]);
    kernel.callers[caller.index(PLACES)] = caller.word(0);
    write(&mut kernel, Some(1));
    let one = from_client(&question());
    let row = from_client(&[[14 | 64 << 16, 9, 1_u64 << 62].as_bytes(), &question(), &question()].concat());
    search(kernel, [&[one.clone(), one], &[row.clone(), row]], script)
}

/// The last version is written by somebody else, once the lease has ended.
const CHANGES: [Act; 7] = [Write(2), Tell(2), Clear, Tell(3), Write(3), Wait, Tell(4)];

#[test]
fn no_answer_is_older_than_what_was_told() {
    let covered = answers(&CHANGES, false).unwrap_or_else(|story| panic!("{story}"));
    assert_eq!(covered.verdicts, [Verdict::TxAnswer, Verdict::PassMessage].into());
}

#[test]
fn p22_an_answer_after_the_lease_is_noticed() {
    assert!(answers(&CHANGES, true).is_err_and(|story| story.contains("C9: 4 was known")));
}

#[test]
fn p23_a_change_that_is_told_before_it_is_written_is_noticed() {
    assert!(answers(&[Tell(2), Write(2)], false).is_err_and(|story| story.contains("C9: 2 was known")));
}

/// One CPU logs two ops of view 3, the other one is asked in these views.
fn tails(views: [u64; 2], script: &[Act]) -> Result<Covered, String> {
    let prepares = [1, 2].map(|op| tests::prepare_frame(&tests::prepare(3, op, op), 0, b"op"));
    let asker = Origin { sender: Some(ReplicaId(2)), incarnation: 22, ..LEADER };
    let questions = views.map(|view| {
        tests::frame_between(false, 2, 1, &asker.ask_tail(View(view), 1, ReplicaSet::all(3)), &[])
    });
    search(tests::kernel(1, false), [&prepares, &questions], script)
}

#[test]
fn a_tail_is_of_its_view_and_holds_what_was_acknowledged() {
    for views in [[3, 3], [3, 4], [4, 3], [4, 4]] {
        let covered = tails(views, &[Freeze, SetView(4), SetLeader(0), Open(7)])
            .unwrap_or_else(|story| panic!("{story}"));
        assert!(
            covered.verdicts.contains(&Verdict::TxTail) && covered.verdicts.contains(&Verdict::PassRaced)
        );
    }
}

#[test]
fn a_view_that_changes_behind_an_open_gate_is_noticed() {
    assert!(tails([4, 4], &[SetView(4), Freeze, Open(7)]).is_err_and(|story| story.contains("C9")));
}
