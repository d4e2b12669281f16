//! The workload of a user's simulation: sends the generated requests and records the responses for the replay.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::replay::{CHECKER, Call, Replay, Subject};
use super::{RawRequest, Request, catch};
use crate::client::session::RequestError;
use crate::machine::{Factory, RequestKind, StateMachine};
use crate::simulate::panics::take_panic;
use crate::simulate::workload::{Context, Response, Workload};
use crate::simulate::{Checked, Committed, Violation};

type Generator = Box<dyn FnMut(&mut Rng, Option<&[u8]>) -> RawRequest + Send>;

/// The replay runs the query of each watcher after each op, so their number is limited.
const WATCHERS_MAX: usize = 100;
/// A generator that returns this many watches in a row would never return a request.
const WATCHES_IN_A_ROW_MAX: usize = 1000;

struct InFlight {
    kind: RequestKind,
    bytes: Vec<u8>,
    /// How many requests had completed when this one began.
    predecessors: usize,
}

pub(super) struct Recorder<M> {
    subject: Subject<M>,
    generate: Generator,
    /// The current request of each client.
    in_flight: BTreeMap<usize, InFlight>,
    /// The completed requests, in order of completion.
    calls: Vec<Call>,
    /// The index of each client's previous call, if that has succeeded.
    previous: BTreeMap<usize, usize>,
    /// The op at which each watcher starts, and its query.
    watchers: Vec<(u64, Vec<u8>)>,
}

impl<M> Recorder<M> {
    pub(super) fn new(subject: Subject<M>, generate: Generator) -> Self {
        let (in_flight, calls, previous, watchers) = Default::default();
        Self { subject, generate, in_flight, calls, previous, watchers }
    }

    fn generate(
        &mut self,
        ctx: &mut Context<'_>,
        client: usize,
    ) -> Result<(RequestKind, Vec<u8>), Violation> {
        let previous = self.previous.remove(&client).map(|index| &self.calls[index].response.result[..]);
        for _ in 0..WATCHES_IN_A_ROW_MAX {
            let request = catch(|| (self.generate)(&mut ctx.rng.fork(), previous));
            match request.map_err(|panic| failure(format!("the generator {panic}")))? {
                Request::Write(command) => return Ok((RequestKind::Write, command)),
                Request::Read(query) => return Ok((RequestKind::Read, query)),
                Request::Watch(query) if self.watchers.len() < WATCHERS_MAX => {
                    self.watchers.push((ctx.log.len() as u64, query))
                }
                Request::Watch(_) => {}
            }
        }
        Err(failure("the generator returns only watches, so nothing changes".into()))
    }
}

impl<M: StateMachine> Workload for Recorder<M> {
    fn machines(&self) -> Factory<Box<dyn StateMachine>> {
        let machines = self.subject.factory.clone();
        Factory::boxed(move || machines.make())
    }

    fn next_request(
        &mut self,
        mut ctx: Context<'_>,
        client: usize,
    ) -> Result<(RequestKind, Vec<u8>), Violation> {
        let (kind, bytes) = self.generate(&mut ctx, client)?;
        let (length, max) = (bytes.len(), ctx.command_bytes_max);
        if length > max {
            return Err(failure(format!(
                "a request of {length} bytes exceeds the simulator's limit of {max}"
            )));
        }
        self.in_flight
            .insert(client, InFlight { kind, bytes: bytes.clone(), predecessors: self.calls.len() });
        Ok((kind, bytes))
    }

    fn answered(&mut self, _: Context<'_>, client: usize, response: Response) -> Result<usize, Violation> {
        let InFlight { kind, predecessors, .. } = self.in_flight.remove(&client).expect("it was sent");
        self.previous.insert(client, self.calls.len());
        self.calls.push(Call { kind, predecessors, response });
        Ok(0)
    }

    fn failed(&mut self, _: Context<'_>, client: usize, error: &RequestError) -> Checked {
        let request = self.in_flight.remove(&client).expect("it was sent");
        if *error != RequestError::Refused {
            return Ok(());
        }
        // A member survives a panic in a query, and rejects the query.
        let cause = take_panic().unwrap_or_else(|| "found it malformed".into());
        Err(failure(format!("{} was rejected: the state machine {cause}", self.subject.show(&request.bytes))))
    }

    fn finish(&mut self, log: &[Committed]) -> Checked {
        let mut replay = Replay::new(&self.subject, &self.calls, &self.watchers);
        let checked = replay.run(log).and_then(|()| replay.require_matched(self.calls.len()));
        checked.map_err(|cause| failure(cause + &replay.last_commands()))
    }

    fn diagnose(&mut self, log: &[Committed], mut violation: Violation) -> Violation {
        let mut replay = Replay::new(&self.subject, &self.calls, &self.watchers);
        if let Err(cause) = replay.run(log) {
            return failure(cause + &replay.last_commands());
        }
        violation.what += &replay.last_commands();
        for request in self.in_flight.values() {
            violation.what += &format!("\n  in flight: {}", self.subject.show(&request.bytes));
        }
        violation
    }
}

fn failure(detail: String) -> Violation {
    Violation::new(CHECKER, 0, detail)
}
