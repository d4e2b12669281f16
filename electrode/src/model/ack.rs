//! The model of a leader's counting of acks (L2, L3).
//!
//! The program checks that the op was sent, and raises the sender's match index, from which user space
//! recounts (L4). It then sets the sender's bit in the round, which decides when to wake user space.
//! `kernel.plants` holds the planted bugs that a test has enabled.

use super::ingress::{self, Next, Run};
use super::{Kernel, Round, cas};
use crate::abi::Verdict;
use crate::rules::{self, QuorumStatus, RoundState};
use crate::types::{Epoch, OpNumber, ReplicaSet, View};

/// The program counter for counting one ack. `tries` is the number of compare-and-swap attempts
/// left. The ack that completes a quorum is passed to user space only if user space has requested a wake-up
/// (armed the doorbell).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Pc {
    LoadVote,
    ReadRound { vote: u64 },
    LoadAcked { round: RoundState },
    SwapAcked { round: RoundState, expected: u64, tries: u32 },
    ReadVoters { round: RoundState },
    SwapVote { round: RoundState, tries: u32 },
    LoadDoorbell,
    ClaimDoorbell { armed: u64 },
}

impl Pc {
    /// Returns whether the step changes shared memory.
    pub(super) fn writes(&self) -> bool {
        matches!(self, Pc::SwapAcked { .. } | Pc::SwapVote { .. } | Pc::ClaimDoorbell { .. })
    }

    fn next(self) -> Next {
        Ok(ingress::Pc::Vote(self))
    }
}

impl Run {
    pub(super) fn count_ack(&mut self, pc: Pc, kernel: &mut Kernel) -> Next {
        match pc {
            Pc::LoadAcked { round } => {
                let sender = usize::from(self.header().sender);
                self.merge_acked(round, kernel.control.acked[sender], kernel.params.swap_tries, kernel)
            }
            Pc::SwapAcked { round, expected, tries } => {
                let sender = usize::from(self.header().sender);
                let merged = rules::merge_max(expected, self.match_index_epoch(kernel), self.header().last());
                let merged = merged.expect("only a greater word is swapped in");
                match cas(&mut kernel.control.acked[sender], expected, merged) {
                    Ok(()) => Pc::ReadVoters { round }.next(),
                    Err(found) => self.merge_acked(round, found, tries, kernel),
                }
            }
            Pc::LoadVote => Pc::ReadRound { vote: self.round(kernel).vote }.next(),
            // These reads may race with a reuse of the slot. A reuse also changes the ack word, so the later CAS then fails (L1).
            Pc::ReadRound { vote: ack_word } => {
                let round = self.round(kernel);
                let state = RoundState {
                    vote: ack_word,
                    op: OpNumber(round.op),
                    view: View(round.view),
                    round_tag: round.round_tag,
                    voters: ReplicaSet::EMPTY,
                    threshold: 0,
                };
                if !rules::was_sent(ack_word, state.op, self.gate.epoch, self.header().last()) {
                    return Err(Verdict::DropVoteStale);
                }
                Pc::LoadAcked { round: state }.next()
            }
            Pc::ReadVoters { round: state } => {
                let round = self.round(kernel);
                let voters = ReplicaSet::from_mask(round.voters);
                let state = RoundState { voters, threshold: round.threshold, ..state };
                self.try_record_ack(state, kernel.params.swap_tries)
            }
            Pc::SwapVote { round, tries } => {
                let decision = rules::ack_decision(&round, self.gate.epoch, self.header())?;
                let skips_cas = kernel.plants.vote_by_or;
                let word = &mut self.round(kernel).vote;
                if skips_cas {
                    *word |= decision.word & !round.vote;
                } else if let Err(found) = cas(word, round.vote, decision.word) {
                    return self.try_record_ack(RoundState { vote: found, ..round }, tries);
                }
                match decision.tally {
                    QuorumStatus::Below => Err(Verdict::DropVote),
                    QuorumStatus::Above => Err(Verdict::DropVoteRepeated),
                    QuorumStatus::Completes => Pc::LoadDoorbell.next(),
                }
            }
            Pc::LoadDoorbell => match kernel.control.ring_on_quorum {
                0 => Err(Verdict::DropQuorumQuiet),
                armed => Pc::ClaimDoorbell { armed }.next(),
            },
            Pc::ClaimDoorbell { armed } => {
                let claimed = cas(&mut kernel.control.ring_on_quorum, armed, 0).is_ok();
                Err(if claimed { Verdict::PassQuorum } else { Verdict::DropQuorumQuiet })
            }
        }
    }

    fn match_index_epoch(&self, kernel: &Kernel) -> Epoch {
        // This planted bug omits the epoch from match indexes.
        if kernel.plants.untagged_maxima { Epoch(0) } else { self.gate.epoch }
    }

    fn merge_acked(&self, round: RoundState, found: u64, tries: u32, kernel: &Kernel) -> Next {
        match rules::merge_max(found, self.match_index_epoch(kernel), self.header().last()) {
            None => Pc::ReadVoters { round }.next(),
            Some(_) if tries == 0 => Err(Verdict::PassContended),
            Some(_) => Pc::SwapAcked { round, expected: found, tries: tries - 1 }.next(),
        }
    }

    /// Tries to count the ack, after checking that the ack bitmap still belongs to its round (L2).
    fn try_record_ack(&self, round: RoundState, tries: u32) -> Next {
        rules::ack_decision(&round, self.gate.epoch, self.header())?;
        if tries == 0 {
            return Err(Verdict::PassContended);
        }
        Pc::SwapVote { round, tries: tries - 1 }.next()
    }

    fn round<'k>(&self, kernel: &'k mut Kernel) -> &'k mut Round {
        kernel.round_mut(self.header().last())
    }
}
