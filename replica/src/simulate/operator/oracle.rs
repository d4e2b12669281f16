//! The state machine of the operator simulation, and the test oracle that tracks which writes must survive.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use crate::client::sync::UnsyncedWrites;
use crate::machine::{At, Halt, Image, RestoreError, StateMachine};
use crate::simulate::machine::Replica;
use crate::simulate::{Checked, Violation};
use crate::wire::sync::TimelineTag;

/// A write, identified by the time at which the client sent it.
pub type Write = u64;

/// The applied writes, in order.
#[derive(Clone, Debug, Default)]
pub struct Writes(pub Vec<Write>);

impl Writes {
    pub fn applied_by(replica: &Replica) -> &Vec<Write> {
        let machine: &dyn Any = &**replica.service().machine();
        &machine.downcast_ref::<Self>().expect("every member has this machine").0
    }
}

impl StateMachine for Writes {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.0.push(Write::from_le_bytes(command.try_into().map_err(|_| Halt("not a write".into()))?));
        response.extend(at.op().to_le_bytes());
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

#[derive(Default)]
pub struct Oracle {
    /// The writes that must survive, with the time of their acknowledgement and their op.
    required: BTreeMap<Write, (u64, u64)>,
    recovered_at: Option<u64>,
    /// The operator has made a mistake that, according to the manual, members cannot detect. Until the next
    /// repair, their logs may diverge.
    pub may_fork: bool,
    pub acknowledged: u64,
    /// The client's record of its writes, and the writes that no sync has covered, each with its number in that record.
    pub client: UnsyncedWrites,
    unsynced: Vec<(u64, Write, (u64, u64))>,
    /// The writes that must survive a recovery too, because the client has waited for them and no disk was lost since.
    pub synced: BTreeSet<Write>,
}

impl Oracle {
    /// C15, C16: a leader that acknowledges a write holds every write that was acknowledged before this one was sent.
    pub fn on_acknowledged(
        &mut self,
        now: u64,
        leader: usize,
        (write, op, timeline): (Write, u64, TimelineTag),
        state: &[Write],
    ) -> Checked {
        self.acknowledged += 1;
        self.client.on_write(timeline);
        self.unsynced.push((self.client.count(), write, (now, op)));
        self.required.entry(write).or_insert((now, op));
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

    /// Handles the response to a sync request that the client sent after `count` writes.
    pub fn on_synced(&mut self, count: u64, timeline: TimelineTag) {
        if self.client.on_synced(count, timeline).is_err() {
            return self.reset_client();
        }
        for (_, write, ack) in self.unsynced.extract_if(.., |(number, ..)| *number <= count) {
            self.required.insert(write, ack);
            self.synced.insert(write);
        }
    }

    pub fn reset_client(&mut self) {
        self.client.reset();
        self.unsynced.clear();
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
