//! Checks the clients' responses against an independent replay of the committed log (invariant C9). The
//! replay shares no code with the replica.
//!
//! `Response::after` is the highest op that any client had observed when the request was sent.
//! `Committed::part` and `Committed::parts` are the index and the count of a large command's fragments.

use std::collections::BTreeMap;

use electrode_replica::internal::simulate::workload::Response;
use electrode_replica::internal::simulate::{Checked, Committed, Violation};

/// An op, and the value that a key has from that op on.
type Version = (usize, Option<Vec<u8>>);

/// A reference execution of the committed log.
#[derive(Debug, Default)]
pub(in super::super) struct Replay {
    applied: usize,
    /// The fragments of the command that is being reassembled.
    fragments: Vec<Committed>,
    /// The op number and result of each executed request, by client ID and request number.
    executed: BTreeMap<(u64, u64), (usize, Vec<u8>)>,
    /// All versions of each key.
    history: BTreeMap<Vec<u8>, Vec<Version>>,
    /// The ops of all `Watch` commands.
    watches: Vec<usize>,
    /// Responses that no committed op accounts for yet. They are checked again against the final log.
    deferred: Vec<Response>,
}

impl Replay {
    /// Executes the newly committed ops.
    fn advance(&mut self, log: &[Committed]) {
        for op in &log[self.applied..] {
            self.applied += 1;
            let Some(command) = self.reassemble(op) else { continue };
            if op.client == 0 || self.executed.contains_key(&(op.client, op.request)) {
                continue;
            }
            // The TTL checker (C14) covers expiring keys. No other command touches them.
            if super::ttl::expiring_key(&command).is_some() {
                continue;
            }
            let result = self.execute(&command);
            self.executed.insert((op.client, op.request), (self.applied, result));
        }
    }

    /// Returns the command that completes at this op. A fragmented command is executed only if its fragments are consecutive ops.
    pub(in super::super) fn reassemble(&mut self, op: &Committed) -> Option<Vec<u8>> {
        let fragments = std::mem::take(&mut self.fragments);
        if op.parts == 0 {
            return Some(op.command.clone());
        }
        let in_progress = fragments.first().map(|first| (first.client, first.request, first.parts));
        if op.part == 0 {
            self.fragments.push(op.clone());
        } else if in_progress == Some((op.client, op.request, op.parts))
            && fragments.len() == usize::from(op.part)
        {
            self.fragments = fragments;
            self.fragments.push(op.clone());
        }
        let is_complete = self.fragments.len() == usize::from(op.parts);
        is_complete.then(|| self.fragments.iter().flat_map(|op| op.command.iter().copied()).collect())
    }

    /// Checks a response, and returns the op at which the request took effect. If no committed op accounts
    /// for the response yet, defers the check and returns `response.after`.
    pub(in super::super) fn check_response(
        &mut self,
        log: &[Committed],
        response: Response,
    ) -> Result<usize, Violation> {
        self.advance(log);
        match self.linearization_point(&response)? {
            Some(op) => Ok(op),
            None => {
                let after = response.after;
                self.deferred.push(response);
                Ok(after)
            }
        }
    }

    /// Checks that the final log explains every response.
    pub(in super::super) fn finish(&mut self, log: &[Committed]) -> Checked {
        self.advance(log);
        for response in std::mem::take(&mut self.deferred) {
            if self.linearization_point(&response)?.is_none() {
                let Response { client, request, result, after, .. } = response;
                return violation(format!(
                    "request {client}/{request}, asked after op {after}, was answered {result:x?}; nothing in the \
                     committed log gives that"
                ));
            }
        }
        Ok(())
    }

    /// Returns the op at which a request took effect, if the log has one. For a write, that is its own op.
    /// For a read, it is the first op from `response.after` on at which the key had the returned value.
    fn linearization_point(&self, response: &Response) -> Result<Option<usize>, Violation> {
        let Response { client, request, command, result, after } = response;
        if let Some((op, expected)) = self.executed.get(&(*client, *request)) {
            if expected != result {
                return violation(format!(
                    "request {client}/{request}, op {op}, was answered {result:x?}; replay gives {expected:x?}"
                ));
            }
            if op <= after {
                return violation(format!(
                    "request {client}/{request} is op {op}; it was asked after op {after} had been answered"
                ));
            }
            return Ok(Some(*op));
        }
        if command[0] != GET {
            return Ok(None);
        }
        let (key, _) = split(command);
        let none = [(0, None)];
        let history = self.history.get(key).map_or(&none[..], Vec::as_slice);
        // A read may return the value at op `after`, or any later one.
        let from = history.iter().rposition(|(op, _)| op <= after).unwrap_or(0);
        let matches_result = |(_, value): &&Version| value_result(value.as_deref()) == *result;
        Ok(history[from..].iter().find(matches_result).map(|(op, _)| *op.max(after)))
    }

    /// Executes a command of the simulated workload, decoding the wire format independently.
    fn execute(&mut self, command: &[u8]) -> Vec<u8> {
        match command[0] {
            WATCH => {
                self.watches.push(self.applied);
                [&[4], &self.watches.len().to_le_bytes()[..]].concat()
            }
            IF_UNCHANGED => {
                // The encoding has one watched key (its hash and watch number) and a list with one command.
                let (watched, many) = split(command);
                let number = watched[8..].try_into().map_or(0, usize::from_le_bytes);
                let last = self.history.get(&b"n"[..]).and_then(|history| history.last());
                if last.is_some_and(|(op, _)| *op > self.watches[number - 1]) {
                    return vec![0];
                }
                let result = self.write(&many[10..]);
                [&[7], &(result.len() as u32).to_le_bytes()[..], &result].concat()
            }
            _ => self.write(command),
        }
    }

    fn write(&mut self, command: &[u8]) -> Vec<u8> {
        let (key, operand) = split(command);
        let history = self.history.entry(key.to_vec()).or_insert_with(|| vec![(0, None)]);
        let old = history.last().and_then(|(_, value)| value.clone());
        let (new, result) = match command[0] {
            SET => (Some(operand.to_vec()), vec![1]),
            DEL => (None, vec![u8::from(old.is_some())]),
            INCR_BY => {
                let delta = operand.try_into().map_or(0, i64::from_le_bytes);
                let number = old.as_deref().map_or("0", |text| std::str::from_utf8(text).unwrap_or("?"));
                let sum = number.parse::<i64>().expect("only numbers are under this key") + delta;
                (Some(sum.to_string().into_bytes()), [&[4], &sum.to_le_bytes()[..]].concat())
            }
            other => unreachable!("the workload does not use operation {other}"),
        };
        history.push((self.applied, new));
        result
    }
}

const GET: u8 = 1;
const SET: u8 = 2;
const DEL: u8 = 3;
const INCR_BY: u8 = 8;
const WATCH: u8 = 16;
const IF_UNCHANGED: u8 = 17;

/// Splits a command into its key and operand. The encoding is `[op u8][flags u8][key_bytes u32][key][operand]`.
fn split(command: &[u8]) -> (&[u8], &[u8]) {
    let key_bytes = command[2..6].try_into().map_or(0, u32::from_le_bytes);
    command[6..].split_at(key_bytes as usize)
}

fn value_result(value: Option<&[u8]>) -> Vec<u8> {
    value.map_or(vec![0], |value| [&[2], value].concat())
}

fn violation<T>(what: String) -> Result<T, Violation> {
    Err(Violation::new("C9", 0, what))
}
