//! The state machine of the operator simulation: a list of writes.

use std::any::Any;
use std::io::Read;
use std::sync::{Arc, Mutex};

use crate::app::api::{Api, Encoding};
use crate::client::session::RequestError;
use crate::machine::on_disk::{MachineError, OnDisk};
use crate::machine::state_digest::StateDigest;
use crate::machine::{
    At, CacheKey, Changes, Factory, Halt, Image, RequestKind, RestoreError, StateMachine, Stats,
};
use crate::simulate::machine::{Defect, Replica};
use crate::simulate::workload::{Context, Response, Workload};
use crate::simulate::{Checked, Committed, Violation};
use crate::util::lock;
use crate::wire::batch::{self, BatchEntry};

/// A write, identified by the time at which the client sent it.
pub(crate) type Write = u64;

/// Marks the writes of an application that runs beside a copy of a member.
pub(crate) const FROM_COPY: Write = 1 << 62;

/// Marks the writes that only a build of feature level 1 knows. The first one switches the feature on.
pub(crate) const NEW_FEATURE: Write = 1 << 61;

/// The prefixes of the commands that add their own length to the bulk data, delete all of it, and leave it unchanged.
pub(crate) const ADD_DATA: &[u8] = b"add the data";
pub(crate) const DELETE_DATA: &[u8] = b"delete the data";
pub(crate) const TOUCH_DATA: &[u8] = b"touch the data";

/// The response to a watcher's query, which is the number of writes that it has: that number, the write before it, and the next ones.
pub(crate) type Watched = (usize, Option<Write>, Vec<Write>);

const TAINTED: u32 = 1 << 31;

/// The applied writes, in order. A command is a write's eight bytes, or has the format of the [`Api`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    pub applied: Vec<Write>,
    /// The size of the bulk data, which only takes space in snapshots.
    pub data_bytes: u32,
    /// Whether a write was applied with [`Defect::ChangedRules`]. A machine on disk forgets that at a restart.
    pub is_tainted: bool,
    pub feature_level: u32,
    /// The defect of its host. Only a machine that can have one reports its size and digest.
    pub defect: Option<Arc<Mutex<Option<Defect>>>>,
}

impl Api for Writes {
    /// The brackets make it longer than eight bytes.
    type Command = [[Write; 1]; 1];
    type Query = Write;
    /// The write and its op. For a query, the write if it is applied, and no op.
    type Response = (Option<Write>, Option<u64>);
    const ENCODING: Encoding = Encoding::Json;
}

impl Writes {
    pub(crate) fn applied_by(replica: &Replica) -> &Vec<Write> {
        &Self::of(replica).applied
    }

    pub(crate) fn of(replica: &Replica) -> &Self {
        let machine = &**replica.service().machine();
        let machine = machine.app_state().unwrap_or(machine as &dyn Any);
        machine.downcast_ref().expect("every member has this machine")
    }

    pub(crate) fn is_replaying(replica: &Replica) -> bool {
        let machine: &dyn Any = &**replica.service().machine();
        machine.downcast_ref().is_some_and(OnDisk::is_replaying)
    }

    /// Returns the writes in a replica's state and its log.
    pub(crate) fn stored_by(replica: &Replica) -> impl Iterator<Item = Write> {
        let batches = replica.log().entries_from(replica.applied().next());
        let mut stored = replica.stored_batches();
        let readable = batches.map_while(move |batch| stored.load(batch).ok());
        let logged = readable.flat_map(|batch| Self::in_batch(&batch.payload).collect::<Vec<_>>());
        logged.chain(Self::applied_by(replica).iter().copied())
    }

    pub(crate) fn in_batch(payload: &[u8]) -> impl Iterator<Item = Write> {
        let ops = batch::open(payload).expect("a leader wrote it").1.flatten();
        ops.filter_map(|op| Self::parse_command(op.command))
    }

    /// Returns whether a batch restarts the history hash after its last plain write, or `None` if it has neither.
    pub(crate) fn ends_with_history_restart(payload: &[u8]) -> Option<bool> {
        let ops = batch::open(payload).expect("a leader wrote it").1.flatten();
        let restarts = |op: &BatchEntry<'_>| *op == BatchEntry::RESTART_HISTORY;
        ops.filter(|op| restarts(op) || op.command.len() == size_of::<Write>()).last().as_ref().map(restarts)
    }

    fn parse_command(command: &[u8]) -> Option<Write> {
        match command.try_into() {
            Ok(bytes) => Some(Write::from_le_bytes(bytes)),
            Err(_) => serde_json::from_slice(command).ok().map(|[[write]]: <Self as Api>::Command| write),
        }
    }

    /// Returns the write and the op in the result of a write, and whether that has the format of the [`Api`].
    pub(crate) fn parse_result(result: &[u8]) -> Option<(Write, u64, bool)> {
        if let Some((b'w' | b'W', rest)) = result.split_first()
            && let ([write, op], []) = rest.as_chunks()
        {
            return Some((Write::from_le_bytes(*write), u64::from_le_bytes(*op), false));
        }
        let (write, op): <Self as Api>::Response = serde_json::from_slice(result).ok()?;
        Some((write?, op?, true))
    }

    fn is_new(command: &[u8]) -> bool {
        command.try_into().is_ok_and(|bytes| Write::from_le_bytes(bytes) & NEW_FEATURE != 0)
    }

    fn knows(&self, command: &[u8]) -> bool {
        self.feature_level > 0 || !Self::is_new(command)
    }

    fn has(&self, defect: Defect) -> bool {
        self.defect.as_ref().is_some_and(|current| *lock(current) == Some(defect))
    }
}

fn respond(response: <Writes as Api>::Response, out: &mut Vec<u8>) {
    serde_json::to_writer(out, &response).expect("numbers serialise");
}

impl StateMachine for Writes {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        // An empty command opens a session.
        if command.is_empty() || command.starts_with(TOUCH_DATA) {
            return Ok(());
        }
        if command.starts_with(ADD_DATA) {
            self.data_bytes += command.len() as u32;
            return Ok(());
        }
        if command.starts_with(DELETE_DATA) {
            self.data_bytes = 0;
            return Ok(());
        }
        let write = Self::parse_command(command).ok_or_else(|| Halt("not a write".into()))?;
        assert!(self.knows(command), "a member has to apply a command that its build does not know");
        self.applied.push(write);
        if command.len() == size_of::<Write>() {
            self.is_tainted |= self.has(Defect::ChangedRules);
            let tag = if self.has(Defect::DifferentResponses) || self.has(Defect::ChangedRules) {
                b"W"
            } else {
                b"w"
            };
            response.extend([tag, command, &at.op().to_le_bytes()].concat());
        } else {
            respond((Some(write), Some(at.op())), response);
        }
        Ok(())
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        if let Ok(write) = serde_json::from_slice::<Write>(query) {
            respond((self.applied.iter().copied().rfind(|other| *other == write), None), response);
        }
    }

    fn run_query(&self, query: &[u8], _: Option<u64>, response: &mut Vec<u8>) -> Result<(), MachineError> {
        if self.has(Defect::FailingReads) {
            return Err("the disk is broken".into());
        }
        self.read(query, response);
        Ok(())
    }

    /// Some responses need fragments, which a follower cannot send.
    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        if self.has(Defect::FailingReads) {
            return Err("the disk is broken".into());
        }
        let seen: usize = serde_json::from_slice(query)?;
        let new = Vec::from_iter(self.applied.iter().skip(seen).take(16).copied());
        if new.is_empty() {
            return Ok(Changes::Pending(CacheKey::new(b"writes")));
        }
        let next = serde_json::to_vec(&(seen + new.len()))?;
        let watched: Watched = (seen, self.applied[..seen].last().copied(), new);
        let mut response = serde_json::to_vec(&watched)?;
        response.resize(response.len() + if seen % 23 == 22 { 3000 } else { 0 }, b' ');
        Ok(Changes::Ready { response, next })
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.defect.as_ref()?;
        let state = (self.applied.clone(), self.has(Defect::DifferentDigests), self.is_tainted);
        Some(StateDigest::new(1, move |hasher| hasher.add(&state)))
    }

    fn stats(&self) -> Stats {
        Stats {
            bytes: self
                .defect
                .as_ref()
                .map(|_| size_of_val(&self.applied[..]) as u64 + u64::from(self.data_bytes)),
            ..Stats::default()
        }
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        (kind == RequestKind::Read || self.knows(request)).then_some(kind)
    }

    fn feature_level(&self) -> u32 {
        self.feature_level
    }

    fn required_feature_level(&self, command: &[u8]) -> u32 {
        u32::from(Self::is_new(command) && self.applied.iter().all(|write| write & NEW_FEATURE == 0))
    }

    fn grows(&self, command: &[u8]) -> bool {
        !(command.is_empty() || command.starts_with(DELETE_DATA) || command.starts_with(TOUCH_DATA))
    }

    /// The bulk data follows the writes, and the version tells its size and whether the state is tainted.
    fn image(&self) -> Image {
        let mut bytes: Vec<u8> = self.applied.iter().flat_map(|write| write.to_le_bytes()).collect();
        bytes.resize(bytes.len() + self.data_bytes as usize, 0);
        Image::new((1 + self.data_bytes) | (u32::from(self.is_tainted) * TAINTED), move |out| {
            out.write_all(&bytes)
        })
    }

    /// Half of the seeds restore each stored snapshot on trial (D11).
    fn restores_concurrently(&self) -> bool {
        self.defect.is_some()
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        (self.data_bytes, self.is_tainted) = ((version & !TAINTED).saturating_sub(1), version & TAINTED != 0);
        bytes.truncate(bytes.len().saturating_sub(self.data_bytes as usize));
        self.applied = bytes.as_chunks().0.iter().copied().map(Write::from_le_bytes).collect();
        Ok(())
    }
}

/// The requests come from the callers, and each host has its own machines, so this supplies only the state limit.
pub(crate) struct WritesWorkload {
    pub has_limit: bool,
}

impl Workload for WritesWorkload {
    fn machines(&self) -> Factory<Box<dyn StateMachine>> {
        unreachable!("each host has its own")
    }

    fn next_request(&mut self, _: Context<'_>, _: usize) -> Result<(RequestKind, Vec<u8>), Violation> {
        unreachable!("there are no clients")
    }

    fn answered(&mut self, _: Context<'_>, _: usize, _: Response) -> Result<usize, Violation> {
        unreachable!("there are no clients")
    }

    fn failed(&mut self, _: Context<'_>, _: usize, _: &RequestError) -> Checked {
        unreachable!("there are no clients")
    }

    fn finish(&mut self, _: &[Committed]) -> Checked {
        Ok(())
    }

    fn state_bytes_max(&self) -> Option<u64> {
        self.has_limit.then_some(16 << 20)
    }
}
