//! The state machine of the operator simulation, and the test oracle that tracks which writes must survive.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use crate::client::session::RequestError;
use crate::machine::on_disk::OnDisk;
use crate::machine::{At, Factory, Halt, Image, RequestKind, RestoreError, StateMachine};
use crate::simulate::machine::Replica;
use crate::simulate::workload::{Context, Response, Workload};
use crate::simulate::{Checked, Committed, Violation};
use crate::wire::batch;

/// A write, identified by the time at which the client sent it.
pub type Write = u64;

/// Marks the writes of an application that runs beside a copy of a member.
pub const FROM_COPY: Write = 1 << 62;

/// The applied writes, in order.
#[derive(Clone, Debug, Default)]
pub struct Writes(pub Vec<Write>);

impl Writes {
    pub fn applied_by(replica: &Replica) -> &Vec<Write> {
        let machine = &**replica.service().machine();
        let machine = machine.app_state().unwrap_or(machine as &dyn Any);
        &machine.downcast_ref::<Self>().expect("every member has this machine").0
    }

    pub fn is_replaying(replica: &Replica) -> bool {
        let machine: &dyn Any = &**replica.service().machine();
        machine.downcast_ref().is_some_and(OnDisk::is_replaying)
    }

    /// Returns the writes in a replica's state and its log.
    pub fn stored_by(replica: &Replica) -> impl Iterator<Item = Write> {
        let batches = replica.log().entries_from(replica.applied().next());
        let ops =
            batches.flat_map(|batch| batch::open(&batch.payload).expect("a leader wrote it").1.flatten());
        let logged = ops.filter_map(|op| Some(Write::from_le_bytes(op.command.try_into().ok()?)));
        logged.chain(Self::applied_by(replica).iter().copied())
    }

    /// Returns the write and the op in the result of a write.
    pub fn parse_result(result: &[u8]) -> Option<(Write, u64)> {
        let ([write, op], []) = result.strip_prefix(b"w")?.as_chunks() else { return None };
        Some((Write::from_le_bytes(*write), u64::from_le_bytes(*op)))
    }
}

impl StateMachine for Writes {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.0.push(Write::from_le_bytes(command.try_into().map_err(|_| Halt("not a write".into()))?));
        response.extend([b"w", command, &at.op().to_le_bytes()].concat());
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        let bytes: Vec<u8> = self.0.iter().flat_map(|write| write.to_le_bytes()).collect();
        Image::new(1, move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        self.0 = bytes.as_chunks().0.iter().copied().map(Write::from_le_bytes).collect();
        Ok(())
    }
}

/// Supplies the state machine. The requests come from the callers, so the world has no clients of its own.
pub struct WritesWorkload;

impl Workload for WritesWorkload {
    fn machines(&self) -> Factory<Box<dyn StateMachine>> {
        Factory::boxed(Writes::default)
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
}

#[derive(Default)]
pub struct Oracle {
    /// The writes that must survive, with the time of their acknowledgement and their op.
    required: BTreeMap<Write, (u64, u64)>,
    recovered_at: Option<u64>,
    /// The operator has made a mistake that, according to the manual, members cannot detect. Until the next
    /// repair, their logs may diverge.
    pub may_fork: bool,
    /// The time and the op of every acknowledged write.
    acks: BTreeMap<Write, (u64, u64)>,
    pub last_ack_at: u64,
    /// The writes that must survive a recovery too, because the client has waited for them and no disk was lost since.
    pub synced: BTreeSet<Write>,
}

impl Oracle {
    pub fn acknowledged(&self) -> u64 {
        self.acks.len() as u64
    }

    /// Records that a leader has acknowledged a write. Returns false if this is the reply to a retry.
    pub fn on_acknowledged(&mut self, now: u64, write: Write, op: u64) -> bool {
        let is_first = !self.acks.contains_key(&write);
        if is_first {
            self.acks.insert(write, (now, op));
            self.required.insert(write, (now, op));
            self.last_ack_at = now;
        }
        is_first
    }

    /// C15, C16: a leader that acknowledges a write holds every write that was acknowledged before this one was sent.
    pub fn check_leader(&self, leader: usize, write: Write, state: &[Write]) -> Checked {
        let mut held = state.to_vec();
        held.sort_unstable();
        let mut earlier = self.required.iter().filter(|(_, (at, _))| *at < write && !self.may_fork);
        let Some((lost, (at, op))) = earlier.rfind(|(other, _)| held.binary_search(other).is_err()) else {
            return Ok(());
        };
        let checker = if self.recovered_at.is_some_and(|since| *lost > since) { "C16" } else { "C15" };
        let detail = format!(
            "serves {} writes, without op {op}, which was acknowledged at {} ms",
            held.len(),
            at / 1_000_000
        );
        Err(Violation::new(checker, leader, detail))
    }

    /// Records a recovery. It must keep the writes acknowledged before `complete_until`, and the writes
    /// `held` by the members that take part in it.
    pub fn on_recovery(&mut self, now: u64, complete_until: u64, held: &BTreeSet<Write>) {
        self.recovered_at = Some(now);
        self.required.retain(|write, (at, _)| {
            *at < complete_until || held.contains(write) || self.synced.contains(write)
        });
    }

    /// Records that a caller's `sync` has covered this write.
    pub fn on_synced(&mut self, write: Write) {
        self.required.extend(self.acks.get(&write).map(|ack| (write, *ack)));
        self.synced.insert(write);
    }

    /// Stops requiring any write that is not in `writes`.
    pub fn keep_only(&mut self, writes: &BTreeSet<Write>) {
        self.required.retain(|write, _| writes.contains(write));
    }
}

/// C19: whatever the operator does, a member that serves still holds the writes that it knew to be committed.
pub fn check_retained(member: usize, known: &[Write], state: &[Write]) -> Checked {
    if state.starts_with(known) {
        return Ok(());
    }
    let kept = known.iter().zip(state).take_while(|(a, b)| a == b).count();
    Err(Violation::new(
        "C19",
        member,
        format!("had applied {} writes, and serves with only {kept} of them", known.len()),
    ))
}
