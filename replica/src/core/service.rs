//! Everything that applying the log changes: the machine, the client table, a command of which more parts are to
//! come, and the history hash. Replicas that applied the same ops hold equal services; a [`Snapshot`] is a copy of one.

use crate::core::client_table::{ClientTable, Lookup};
use crate::core::large::Partial;
use crate::core::snapshot::{self, Restored, Snapshot, SnapshotError};
use crate::core::trail::Trail;
use crate::digest::{Chain, Digest};
use crate::machine::{
    ANSWER_BYTES_MAX, At, Changes, Ground, Halt, Image, LONG_ANSWER_BYTES_MAX, StateMachine, begin_op,
    guarded,
};
use crate::on_disk::{MachineError, OnDisk};
use crate::wire::batch::BatchEntry;
use crate::wire::cancellation::Cancellation;
use crate::wire::place::Places;
use crate::wire::voters::Electorate;
use electrode::types::OpNumber;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The replicated state.
#[derive(Debug)]
pub struct Service<M> {
    machine: M,
    clock_ms: u64,
    clients: ClientTable,
    partial: Partial,
    history: Chain,
    trail: Trail,
    /// Who votes, if an op ever said so.
    voters: Option<Electorate>,
    places: Places,
    /// What was changed, where somebody wants to know.
    changes: Option<Changes>,
}

impl<M: StateMachine + Default> Service<M> {
    /// The state before op 1.
    pub fn new(client_sessions_max: usize) -> Self {
        Self::of(M::default(), client_sessions_max)
    }

    /// [`Self::restore_into`] a machine as it is by default.
    pub fn restore(bytes: &[u8], client_sessions_max: usize) -> Result<(Self, OpNumber), SnapshotError> {
        Self::restore_into(M::default(), bytes, client_sessions_max)
    }
}

impl<M: StateMachine> Service<M> {
    /// The state before op 1, of a machine as it is then.
    pub fn of(machine: M, client_sessions_max: usize) -> Self {
        let history = Chain::default();
        Self {
            trail: Trail::new(OpNumber(0), fingerprint(history, &machine)),
            machine,
            clock_ms: 0,
            clients: ClientTable::new(client_sessions_max),
            partial: Partial::default(),
            history,
            voters: None,
            places: Places::default(),
            changes: None,
        }
    }

    /// [`Self::execute`] on a machine that reads every command.
    ///
    /// # Panics
    /// If it does not.
    pub fn apply(&mut self, op: OpNumber, time_ms: u64, entry: BatchEntry<'_>) -> Option<&[u8]> {
        self.execute(op, time_ms, entry).expect("the machine reads every command")
    }

    /// Applies one committed op of a batch of `time_ms` and returns its result. A request that was executed
    /// before (a view change can put it into the log twice) is not executed again; then there is no result.
    /// Nor has a no-op one, nor a part of a command before the last.
    pub fn execute(
        &mut self,
        op: OpNumber,
        time_ms: u64,
        entry: BatchEntry<'_>,
    ) -> Result<Option<&[u8]>, Halt> {
        self.clock_ms = self.clock_ms.max(time_ms);
        let at = At::new(op.0, self.clock_ms);
        let Self { machine, clients, partial, changes, .. } = self;
        if begin_op(machine, at)
            && let Some(changes) = changes
        {
            changes.everything();
        }
        if let Some(cancellation) = Cancellation::parse(&entry) {
            clients.cancel(cancellation);
        }
        let (voters, place, mut done) = (entry.voters(), entry.place(), Ok(()));
        let result = match partial.join(&entry) {
            Some(command) if !entry.is_no_op() && voters.is_none() && place.is_none() => {
                clients.commit(entry.client, entry.request, |answer| {
                    if let Some(changes) = changes
                        && catch_unwind(AssertUnwindSafe(|| machine.changes(command, changes))).is_err()
                    {
                        changes.everything();
                    }
                    done = machine.apply(command, at, answer);
                    if answer.len() > ANSWER_BYTES_MAX
                        && answer.len() > machine.answer_bytes_max().min(LONG_ANSWER_BYTES_MAX)
                    {
                        *answer = Vec::new();
                    }
                })
            }
            _ => None,
        };
        done?;
        if let Some(voters) = voters {
            self.voters = Some(Electorate::new(op, voters));
        }
        self.places.learn(&place);
        if entry == BatchEntry::RESTART_HISTORY {
            self.history = Chain::default();
        }
        self.history = self
            .history
            .word(op.0)
            .word(self.clock_ms)
            .word(entry.client)
            .word(entry.request)
            .word(u64::from(entry.part) << 16 | u64::from(entry.parts))
            .bytes(entry.command)
            .word(u64::from(result.is_some()))
            // A long response counts as empty, so that members with different limits agree.
            .bytes(result.filter(|result| result.len() <= ANSWER_BYTES_MAX).unwrap_or_default());
        self.trail.push(op, fingerprint(self.history, machine));
        Ok(result)
    }

    /// Answers a question on the state as it is now: appends the answer to `result`.
    pub fn read(&self, command: &[u8], result: &mut Vec<u8>) {
        self.machine.read(command, result);
    }

    /// [`Self::read`], but a panic of the machine is the question's: `false`, and nothing else comes of it.
    pub(crate) fn try_read(&self, command: &[u8], result: &mut Vec<u8>) -> bool {
        catch_unwind(AssertUnwindSafe(|| self.read(command, result))).is_ok()
    }

    /// Runs a query at an estimate of the cluster time. Returns false if the machine panics.
    pub(crate) fn try_read_at(
        &self,
        command: &[u8],
        time_ms: u64,
        result: &mut Vec<u8>,
    ) -> Result<bool, MachineError> {
        let time_ms = Some(time_ms.max(self.clock_ms));
        guarded(|| self.machine.run_query(command, time_ms, result).map(|()| true)).unwrap_or(Ok(false))
    }

    /// What the answer to a question rests on; a panic of the machine is the question's.
    pub(crate) fn try_ground(&self, command: &[u8]) -> Option<Ground> {
        catch_unwind(AssertUnwindSafe(|| self.machine.ground(command))).ok().flatten()
    }

    /// A copy of the state; `applied` is the last op that was applied. Takes about a millisecond, however
    /// much is stored.
    pub fn snapshot(&self, applied: OpNumber) -> Snapshot {
        self.snapshot_with(applied, Image::of(&self.machine))
    }

    /// The snapshot for this member's storage. A machine on disk syncs its files instead of writing them again (D15).
    pub(crate) fn checkpoint(&mut self, applied: OpNumber) -> Result<Snapshot, MachineError> {
        let image = match self.durable_machine() {
            Some(machine) => machine.checkpoint()?,
            None => Image::of(&self.machine),
        };
        Ok(self.snapshot_with(applied, image))
    }

    pub(crate) fn on_disk(&mut self) -> Option<&mut OnDisk> {
        self.machine.as_on_disk()
    }

    /// The machine, if a restart continues from its own files.
    pub(crate) fn durable_machine(&mut self) -> Option<&mut OnDisk> {
        self.on_disk().filter(|machine| machine.is_durable())
    }

    /// Returns the op with which a group starts from the backup of `op`. A machine on disk was ahead of that if it was replaying its log.
    pub(crate) fn skip_replay(&mut self, op: OpNumber) -> OpNumber {
        let op = self.on_disk().map_or(op, |machine| OpNumber(machine.skip_replay()));
        self.trail = Trail::new(op, fingerprint(self.history, &self.machine));
        op
    }

    fn snapshot_with(&self, applied: OpNumber, image: Image) -> Snapshot {
        Snapshot {
            op: applied,
            clock_ms: self.clock_ms,
            history: self.history,
            contents: self.machine.stats().digest,
            machine_tag: crate::machine_id::snapshot_tag(&self.machine.machine_id()),
            image,
            sessions: self.clients.snapshot(),
            voters: self.voters,
            places: self.places.clone(),
            partial: if self.partial.is_waiting() { self.partial.clone() } else { Partial::default() },
            in_parts: false,
        }
    }

    /// The state that [`Snapshot::encode`] wrote down, taken over by a new `machine`, and the last op in it.
    /// `client_sessions_max` is that of [`Self::of`].
    pub fn restore_into(
        machine: M,
        bytes: &[u8],
        client_sessions_max: usize,
    ) -> Result<(Self, OpNumber), SnapshotError> {
        Self::restore_parts(machine, std::iter::once(bytes), bytes.len() as u64, client_sessions_max)
    }

    /// Like [`Self::restore_into`], from the parts that [`snapshot::decode()`] takes.
    pub(crate) fn restore_parts(
        machine: M,
        parts: impl Iterator<Item: AsRef<[u8]>>,
        total_bytes: u64,
        client_sessions_max: usize,
    ) -> Result<(Self, OpNumber), SnapshotError> {
        let Restored { op, clock_ms, history, machine, clients, partial, voters, places } =
            snapshot::decode(parts, total_bytes, machine, client_sessions_max)?;
        let trail = Trail::new(op, fingerprint(history, &machine));
        Ok((Self { machine, clock_ms, clients, partial, history, trail, voters, places, changes: None }, op))
    }

    /// Who votes by the last applied op that says so; `None`: those that founded the group.
    pub fn electorate(&self) -> Option<Electorate> {
        self.voters
    }

    /// Removes the voters and member addresses, which do not apply to a group that is restored from a backup.
    pub(crate) fn take_membership(&mut self) -> (Option<Electorate>, Places) {
        (self.voters.take(), std::mem::take(&mut self.places))
    }

    pub(crate) fn into_machine(self) -> M {
        self.machine
    }

    /// Where applied ops have put members.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// From now on, or no longer, is noted what commands change.
    pub(crate) fn watch_changes(&mut self, on: bool) {
        if on != self.changes.is_some() {
            self.changes = on.then(Changes::default);
        }
    }

    /// Puts what has changed since this was called last in place of `changes`.
    pub(crate) fn take_changes(&mut self, changes: &mut Changes) {
        changes.clear();
        if let Some(own) = &mut self.changes {
            std::mem::swap(own, changes);
        }
    }

    /// Whether anything has.
    pub(crate) fn has_changed(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.all || !changes.keys.is_empty())
    }

    /// What is replicated.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Bytes that the state takes, about; 0 if that is not known.
    pub fn state_bytes(&self) -> u64 {
        self.machine.stats().bytes.unwrap_or(0)
    }

    /// Bytes of a command of which more parts are to come.
    pub fn partial_bytes(&self) -> usize {
        if self.partial.is_waiting() { self.partial.command.len() } else { 0 }
    }

    /// The replicated clock in unix milliseconds: the latest time that any applied batch had.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// What is known about a request.
    pub fn lookup(&self, client: u64, request: u64) -> Lookup<'_> {
        self.clients.lookup(client, request)
    }

    pub(super) fn cancellation(&self, client: u64) -> Option<Cancellation> {
        self.clients.cancellation(client)
    }

    /// Whether this replica remembers evicting the session from the client table.
    pub(super) fn was_evicted(&self, client: u64) -> bool {
        self.clients.was_evicted(client)
    }

    /// Fingerprint of all that was applied and of what is stored.
    pub fn digest(&self) -> Digest {
        Digest { history: self.history.value(), contents: self.machine.stats().digest }
    }

    /// The digest after `op` in one number, the same on every member: unless that is to come, or too long ago.
    pub fn fingerprint(&self, op: OpNumber) -> Option<u64> {
        self.trail.at(op)
    }

    /// Oldest op with a [`Self::fingerprint`].
    pub fn oldest_fingerprint(&self) -> OpNumber {
        self.trail.first()
    }

    /// Number of things stored (of the key-value store: keys); 0 if that is not known.
    pub fn keys(&self) -> usize {
        self.machine.stats().items.unwrap_or(0) as usize
    }

    /// Number of client sessions known.
    pub fn client_sessions(&self) -> usize {
        self.clients.len()
    }
}

/// Two sums that have nothing in common: where either differs, so does this.
fn fingerprint(history: Chain, machine: &impl StateMachine) -> u64 {
    history.seed() ^ machine.stats().digest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_store::{Command, Store};

    type Service = super::Service<Store>;

    fn entry<'a>(bytes: &'a mut Vec<u8>, client: u64, request: u64, command: Command<'_>) -> BatchEntry<'a> {
        command.encode(bytes).unwrap();
        BatchEntry::whole(client, request, bytes)
    }

    #[test]
    fn a_request_that_is_in_the_log_twice_is_executed_once() {
        let mut service = Service::new(8);
        let (mut set, mut del) = (Vec::new(), Vec::new());
        let set = entry(&mut set, 1, 1, Command::Set { key: b"k", value: b"v" });
        let del = entry(&mut del, 2, 1, Command::Del { key: b"k" });
        assert_eq!(service.apply(OpNumber(1), 0, set), Some(&[1][..]));
        assert_eq!(service.apply(OpNumber(2), 0, del), Some(&[1][..]));
        assert_eq!(service.apply(OpNumber(3), 0, set), None);
        assert_eq!(service.keys(), 0);
        assert_eq!(service.lookup(2, 1), Lookup::Cached(&[1]));
    }

    #[test]
    fn a_command_in_parts_is_executed_once_with_the_last() {
        let mut bytes = Vec::new();
        Command::Append { key: b"k", value: b"value" }.encode(&mut bytes).unwrap();
        let parts: Vec<BatchEntry<'_>> = (0..3u16)
            .zip(bytes.chunks(bytes.len().div_ceil(3)))
            .map(|(part, command)| BatchEntry { part, parts: 3, ..BatchEntry::whole(1, 1, command) })
            .collect();
        let [a, b, c] = parts[..] else { panic!() };
        let mut service = Service::new(8);
        let mut op = 0;
        let mut apply = |service: &mut Service, entry| {
            op += 1;
            service.apply(OpNumber(op), 0, entry).map(<[u8]>::to_vec)
        };
        // A view change cut the row.
        for entry in [a, b, BatchEntry::NO_OP, c] {
            assert_eq!(apply(&mut service, entry), None);
            assert_eq!((service.keys(), service.client_sessions()), (0, 0), "no trace of it");
        }
        // The client asked again, twice.
        for (entry, done) in [(a, false), (b, false), (c, true), (a, false), (b, false), (c, false)] {
            assert_eq!(apply(&mut service, entry).is_some(), done);
        }
        let mut read = Vec::new();
        Command::Get { key: b"k" }.encode(&mut read).unwrap();
        let mut result = Vec::new();
        service.read(&read, &mut result);
        assert_eq!(result, b"\x02value");
        assert!(matches!(service.lookup(1, 1), Lookup::Cached(_)));
    }

    #[test]
    fn a_read_changes_nothing_and_only_reads() {
        let mut service = Service::new(8);
        let (mut set, mut get) = (Vec::new(), Vec::new());
        let set = entry(&mut set, 1, 1, Command::Set { key: b"k", value: b"v" });
        Command::Get { key: b"k" }.encode(&mut get).unwrap();
        let _ = service.apply(OpNumber(1), 0, set);
        let digest = service.digest();
        let read = |command: &[u8]| {
            let mut result = Vec::new();
            service.read(command, &mut result);
            result
        };
        assert_eq!(read(&get), b"\x02v");
        assert_eq!(read(set.command), [3]);
        assert_eq!(read(b"?"), [3]);
        assert_eq!(service.digest(), digest);
    }

    #[test]
    fn the_response_limit_does_not_change_the_history() {
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        struct Pad<const LIMIT: usize>;
        impl<const LIMIT: usize> crate::App for Pad<LIMIT> {
            type Command = usize;
            type Query = ();
            type Answer = String;
            const ANSWER_BYTES_MAX: usize = LIMIT;
            fn apply(&mut self, bytes: usize, _: At) -> String {
                "x".repeat(bytes)
            }
            fn read(&self, (): ()) -> String {
                String::new()
            }
        }
        /// Whether the response is kept, also through a snapshot, and the digest.
        fn apply<const LIMIT: usize>(bytes: usize) -> (bool, Digest) {
            let mut service = super::Service::<crate::Typed<Pad<LIMIT>>>::new(8);
            let command = crate::Typed::<Pad<LIMIT>>::encode_command(&bytes).unwrap();
            let result = service.apply(OpNumber(1), 0, BatchEntry::whole(1, 1, &command)).unwrap().to_vec();
            (service, _) = super::Service::restore(&service.snapshot(OpNumber(1)).encode(), 8).unwrap();
            assert!(service.lookup(1, 1) == Lookup::Cached(&result));
            (!result.is_empty(), service.digest())
        }
        // A long string has a header of 5 bytes.
        let most = LONG_ANSWER_BYTES_MAX - 5;
        for (bytes, kept) in [(1000, (true, true)), (most, (false, true)), (most + 1, (false, false))] {
            let (low, high) = (apply::<0>(bytes), apply::<{ usize::MAX }>(bytes));
            assert_eq!(((low.0, high.0), low.1), (kept, high.1));
        }
    }

    /// What no answer shows, a machine's own hash does.
    #[test]
    fn a_state_that_differs_has_another_fingerprint() {
        #[derive(Default)]
        struct Sum(u64, u64);
        impl StateMachine for Sum {
            fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
                self.1 += self.0;
                Ok(())
            }
            fn read(&self, _: &[u8], _: &mut Vec<u8>) {}
            fn image(&self) -> crate::Image {
                crate::Image::new(0, |_| Ok(()))
            }
            fn restore(&mut self, _: u32, _: &mut dyn std::io::Read) -> Result<(), crate::RestoreError> {
                Ok(())
            }
            fn stats(&self) -> crate::Stats {
                crate::Stats { digest: self.1, ..Default::default() }
            }
        }
        let fingerprints = |step| {
            let mut service = super::Service::of(Sum(step, 0), 8);
            let _ = service.apply(OpNumber(1), 0, BatchEntry::whole(1, 1, b"add"));
            [0, 1].map(|op| service.fingerprint(OpNumber(op)))
        };
        let (one, two) = (fingerprints(1), fingerprints(2));
        assert_eq!((one, one[0]), (fingerprints(1), two[0]));
        assert_ne!(one[1], two[1]);
    }

    /// Any single difference between two histories shows, also where the stores end equal.
    #[test]
    fn every_divergence_shows_in_the_digest() {
        let (mut set, mut other) = (Vec::new(), Vec::new());
        let set = entry(&mut set, 1, 1, Command::Set { key: b"k", value: b"v" });
        let other = entry(&mut other, 1, 1, Command::Set { key: b"k", value: b"w" });
        let digest = |ops: &[(u64, BatchEntry<'_>)]| {
            let mut service = Service::new(8);
            for (op, entry) in ops {
                let _ = service.apply(OpNumber(*op), 5, *entry);
            }
            service.digest()
        };
        let base = digest(&[(1, set)]);
        assert_eq!(base, digest(&[(1, set)]));
        for divergent in [
            digest(&[]),
            digest(&[(2, set)]),
            digest(&[(1, other)]),
            digest(&[(1, BatchEntry { client: 2, ..set })]),
            digest(&[(1, BatchEntry { request: 2, ..set })]),
            digest(&[(1, set), (2, set)]),
            digest(&[(1, set), (2, BatchEntry::NO_OP)]),
            digest(&[(1, BatchEntry::NO_OP)]),
            digest(&[(1, BatchEntry { parts: 2, ..set })]),
        ] {
            assert_ne!(base.history, divergent.history);
        }
    }
}
