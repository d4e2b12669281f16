//! Replays the committed log on one state machine, and checks that the clients' history is linearizable in the log's order.
//!
//! A call is *matched* once the replay has found its linearization point. It is *open*, and so may be
//! matched, once all calls that completed before it began are matched. A write must be open when its op is
//! replayed, and must have received that op's response. An open read is matched at the first state that
//! produces its response. No backtracking is needed, because matching a read early never makes another call
//! fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use electrode::types::OpNumber;

use super::catch;
use super::watchers::Watchers;
use crate::core::large::Partial;
use crate::core::service::Service;
use crate::machine::read_time::with_read_time;
use crate::machine::{Factory, RequestKind, StateMachine};
use crate::simulate::Committed;
use crate::simulate::workload::{CLIENT_SESSIONS_MAX, Response};
use crate::wire::batch::BatchEntry;

/// Marks the violations whose text is written for the user.
pub(super) const CHECKER: &str = "application";
const COMMANDS_SHOWN: usize = 8;
const CHARS_SHOWN: usize = 200;
/// An offset that exceeds the error of any member's estimate of the cluster time.
const LATER_MS: u64 = 3_600_001;
const CAUSES: &str = "Is the state machine deterministic, and does its snapshot hold every field?";

pub(super) type Invariant<S> = Arc<dyn Fn(&S) + Send + Sync>;

/// The state machine under test.
pub(super) struct Subject<M> {
    pub factory: Factory<M>,
    pub invariant: Invariant<M>,
    /// Formats a command, a query or a response.
    pub format: fn(&[u8]) -> String,
}

impl<M> Subject<M> {
    pub(super) fn show(&self, bytes: &[u8]) -> String {
        let mut text = (self.format)(bytes);
        if let Some((end, _)) = text.char_indices().nth(CHARS_SHOWN) {
            text.replace_range(end.., "...");
        }
        text
    }
}

/// A completed request.
pub(super) struct Call {
    pub kind: RequestKind,
    /// How many calls had completed when it began.
    pub predecessors: usize,
    pub response: Response,
}

pub(super) struct Replay<'a, M> {
    subject: &'a Subject<M>,
    service: Service<M>,
    op: u64,
    /// Reassembles commands that span several ops.
    partial: Partial,
    /// The calls in order of completion. The next four fields hold indices into this.
    calls: &'a [Call],
    by_request: BTreeMap<(u64, u64), usize>,
    unmatched: BTreeSet<usize>,
    /// The calls that are not open yet, in the order in which they began.
    waiting: VecDeque<usize>,
    /// The unmatched open reads, with the op at which each became open and the replay's response there.
    open_reads: BTreeMap<usize, (u64, Vec<u8>)>,
    last_commands: VecDeque<(u64, Vec<u8>)>,
    watchers: Watchers<'a, M>,
}

impl<'a, M: StateMachine> Replay<'a, M> {
    pub(super) fn new(subject: &'a Subject<M>, calls: &'a [Call], watchers: &'a [(u64, Vec<u8>)]) -> Self {
        let mut waiting = Vec::from_iter(0..calls.len());
        waiting.sort_by_key(|index| calls[*index].predecessors);
        Self {
            subject,
            service: Service::of(subject.factory.make(), CLIENT_SESSIONS_MAX),
            op: 0,
            partial: Partial::default(),
            calls,
            by_request: calls
                .iter()
                .map(|call| (call.response.client, call.response.request))
                .zip(0..)
                .collect(),
            unmatched: (0..calls.len()).collect(),
            waiting: waiting.into(),
            open_reads: BTreeMap::new(),
            last_commands: VecDeque::new(),
            watchers: Watchers::new(subject, watchers),
        }
    }

    /// Replays `log` up to the first failure. Unmatched calls are not an error here, because the log of an
    /// aborted run is incomplete.
    pub(super) fn run(&mut self, log: &[Committed]) -> Result<(), String> {
        let replayed = catch(|| {
            self.check_state()?;
            for op in log {
                self.apply(op)?;
                self.check_state()?;
                if self.op.is_power_of_two() {
                    self.check_snapshot()?;
                }
            }
            self.check_snapshot()
        });
        replayed.map_err(|panic| format!("at op {}, the state machine {panic}", self.op))?
    }

    fn apply(&mut self, committed: &Committed) -> Result<(), String> {
        let Committed { time_ms, follows_outage, client, request, ref command, part, parts, .. } = *committed;
        let entry = BatchEntry { part, parts, ..BatchEntry::whole(client, request, command) };
        self.op += 1;
        let op = self.op;
        if let Some(command) = self.partial.join(&entry).filter(|_| client != 0) {
            if self.last_commands.len() == COMMANDS_SHOWN {
                self.last_commands.pop_front();
            }
            self.last_commands.push_back((op, command.to_vec()));
        }
        self.service.follows_outage = follows_outage;
        let result = self.service.execute(OpNumber(op), time_ms, entry);
        let result = result.map_err(|halt| format!("at op {op}, the state machine halted: {halt}"))?;
        let (Some(expected), Some(&index)) =
            (result.map(<[u8]>::to_vec), self.by_request.get(&(client, request)))
        else {
            return Ok(());
        };
        let call = &self.calls[index];
        self.require_matched(call.predecessors)?;
        if call.response.result != expected {
            return Err(format!("the command {}. {CAUSES}", self.mismatch(call, op, &expected)));
        }
        self.unmatched.remove(&index);
        Ok(())
    }

    fn check_state(&mut self) -> Result<(), String> {
        catch(|| (self.subject.invariant)(self.service.machine()))
            .map_err(|panic| format!("after op {}, the invariant {panic}", self.op))?;
        self.watchers.check(&mut self.service, self.op)?;
        for index in Vec::from_iter(self.open_reads.keys().copied()) {
            self.match_read(index);
        }
        while let Some(&index) = self.waiting.front()
            && self.first_unmatched(self.calls[index].predecessors).is_none()
        {
            self.waiting.pop_front();
            let Call { kind, response, .. } = &self.calls[index];
            // A state machine can treat a write as a read.
            if *kind == RequestKind::Read
                || self.service.machine().check(&response.command, *kind) == Some(RequestKind::Read)
            {
                self.match_read(index);
            }
        }
        Ok(())
    }

    fn match_read(&mut self, index: usize) {
        let response = &self.calls[index].response;
        let read = |later_ms| {
            let mut result = Vec::new();
            self.service.machine().read_at_time(
                &response.command,
                self.service.clock_ms() + later_ms,
                &mut result,
            );
            result
        };
        let (expected, has_used_time) = with_read_time(self.service.clock_ms(), || read(0));
        // Accept any response that depends on the time, because it is unknown when the member ran the query.
        let depends_on_time = || has_used_time || read(LATER_MS) != expected && read(0) == expected;
        if expected == response.result || depends_on_time() {
            self.open_reads.remove(&index);
            self.unmatched.remove(&index);
        } else {
            self.open_reads.entry(index).or_insert((self.op, expected));
        }
    }

    fn check_snapshot(&self) -> Result<(), String> {
        let snapshot = format!("the snapshot of op {}", self.op);
        let bytes = self
            .service
            .snapshot(OpNumber(self.op))
            .try_encode()
            .map_err(|error| format!("{snapshot} cannot be encoded: {error}"))?;
        let (restored, _) = Service::restore_into(self.subject.factory.make(), &bytes, CLIENT_SESSIONS_MAX)
            .map_err(|error| format!("{snapshot} cannot be restored: {error}"))?;
        self.watchers.compare(self.service.machine(), restored.machine(), &snapshot)?;
        catch(|| (self.subject.invariant)(restored.machine()))
            .map_err(|panic| format!("after restoring {snapshot}, the invariant {panic}"))
    }

    fn first_unmatched(&self, count: usize) -> Option<usize> {
        self.unmatched.first().copied().filter(|index| *index < count)
    }

    /// Fails unless the first `count` calls are matched.
    pub(super) fn require_matched(&self, count: usize) -> Result<(), String> {
        let Some(index) = self.first_unmatched(count) else { return Ok(()) };
        let call = &self.calls[index];
        Err(match self.open_reads.get(&index) {
            Some((op, expected)) => format!(
                "the query {}. {CAUSES} Does `invalidations` list every cache key?",
                self.mismatch(call, *op, expected)
            ),
            None => format!(
                "the command {} completed, but is not in the log up to op {}",
                self.subject.show(&call.response.command),
                self.op
            ),
        })
    }

    fn mismatch(&self, call: &Call, op: u64, expected: &[u8]) -> String {
        let [request, result, expected] =
            [&call.response.command, &call.response.result, expected].map(|bytes| self.subject.show(bytes));
        format!("{request} returned {result}, but a sequential replay returns {expected} at op {op}")
    }

    /// Returns the lines to append to a failure message.
    pub(super) fn last_commands(&self) -> String {
        self.last_commands
            .iter()
            .map(|(op, command)| format!("\n  op {op}: {}", self.subject.show(command)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{At, Halt, Image, RestoreError};

    #[derive(Default)]
    struct Counter(u8);

    impl StateMachine for Counter {
        fn apply(&mut self, _: &[u8], _: At, response: &mut Vec<u8>) -> Result<(), Halt> {
            self.0 += 1;
            response.push(self.0);
            Ok(())
        }
        fn read(&self, _: &[u8], response: &mut Vec<u8>) {
            response.push(self.0);
        }
        fn image(&self) -> Image {
            Image::new(0, |_| Ok(()))
        }
        fn restore(&mut self, _: u32, _: &mut dyn std::io::Read) -> Result<(), RestoreError> {
            Ok(())
        }
    }

    fn write(client: u64, result: u8, predecessors: usize) -> Call {
        let response = Response { client, request: 1, command: vec![0], result: vec![result], after: 0 };
        Call { kind: RequestKind::Write, predecessors, response }
    }

    fn read(result: u8, predecessors: usize) -> Call {
        Call { kind: RequestKind::Read, ..write(9, result, predecessors) }
    }

    /// The log has the write of client 1, its retry, and the write of client 2.
    fn accepts(calls: &[Call]) -> bool {
        let log = [1, 1, 2].map(|client| Committed {
            value: 0,
            time_ms: 0,
            follows_outage: false,
            client,
            request: 1,
            command: vec![0],
            part: 0,
            parts: 0,
        });
        let subject = Subject::<Counter> {
            factory: Factory::default(),
            invariant: Arc::new(|_| {}),
            format: |_| String::new(),
        };
        let mut replay = Replay::new(&subject, calls, &[]);
        replay.run(&log).and_then(|()| replay.require_matched(calls.len())).is_ok()
    }

    #[test]
    fn only_linearizable_histories_pass() {
        assert!(accepts(&[read(0, 0), write(1, 1, 1), read(1, 2), read(1, 3), write(2, 2, 4)]));
        assert!(accepts(&[write(2, 2, 0), read(2, 0), read(0, 0), write(1, 1, 0)]), "concurrent calls");
        assert!(!accepts(&[write(2, 3, 0)]), "a retry was applied");
        assert!(!accepts(&[write(3, 1, 0)]), "a lost write");
        assert!(!accepts(&[write(2, 2, 0), write(1, 1, 1)]), "reordered writes");
        assert!(!accepts(&[write(1, 1, 0), read(0, 1)]), "a stale read");
        assert!(!accepts(&[read(2, 0), read(1, 1)]), "reads go back");
        assert!(!accepts(&[read(1, 0), write(1, 1, 1)]), "a read of a future write");
    }
}
