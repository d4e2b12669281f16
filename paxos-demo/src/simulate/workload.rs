//! The store's workload: generates requests, checks the responses, and schedules idle periods.

use std::collections::BTreeMap;

use super::check::replay::Replay;
use super::check::ttl::{LOCK_KEY, TtlChecker, expiring_key};
use super::expiry::{ExpiryWorkload, STATE_BYTES_MAX};
use crate::store::{COMMAND_HEADER_BYTES, Command, KvStore, Outcome, Strings, Watched};
use electrode_replica::internal::client::session::{Commands, RequestError};
use electrode_replica::internal::simulate::workload::{Context, Response, Workload};
use electrode_replica::internal::simulate::{Checked, Committed, FaultProfile, MS, Violation};
use electrode_replica::{Factory, RequestKind, StateMachine};

/// How long the leader stalls at the end of an idle period.
const STALL_NS: u64 = 40 * MS;

/// Encodes the next step of an optimistic transaction on the counter key. Without a `watch`, that is a
/// `Watch` command. Otherwise it is `change`, on the condition that the key is unchanged since that watch.
fn encode_transaction_step(change: &Command<'_>, watch: Option<u64>, out: &mut Vec<u8>) {
    let key = &b"n"[..];
    let encoded = match watch {
        None => Command::Watch { keys: Strings::new(&[key]) }.encode(out),
        Some(watch) => {
            let (mut watched, mut bytes) = (Watched::default(), Vec::new());
            watched.add(&[key], watch);
            change.encode(&mut bytes).expect("a short key");
            let commands = [&bytes[..]];
            Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&commands) }.encode(out)
        }
    };
    encoded.expect("a short key");
}

#[derive(Default)]
struct Client {
    /// When the request was first sent.
    sent_at: u64,
    /// The ID that the client's last `Watch` command returned, until a transaction uses it.
    watch: Option<u64>,
}

#[derive(Default)]
pub(super) struct StoreWorkload {
    clients: BTreeMap<usize, Client>,
    value_bytes_max: usize,
    watches: bool,
    replay: Replay,
    expiry: Option<ExpiryWorkload>,
    ttl: TtlChecker,
}

impl StoreWorkload {
    /// Creates the workload. For an expiry seed, this also adjusts the fault profile.
    pub(super) fn new(seed: u64, faults: &mut FaultProfile) -> Self {
        let expiry = faults.expiry.then(|| ExpiryWorkload::new(seed, faults));
        Self { expiry, value_bytes_max: faults.value_bytes_max, watches: faults.watches, ..Self::default() }
    }
}

impl Workload for StoreWorkload {
    fn machines(&self) -> Factory<Box<dyn StateMachine>> {
        Factory::new(|| Box::new(KvStore::default()) as _)
    }

    /// Generates a client's next request. `ctx.calm` is true once fault injection has ended.
    fn next_request(&mut self, ctx: Context<'_>, index: usize) -> Result<(RequestKind, Vec<u8>), Violation> {
        let longest = self.value_bytes_max.min(ctx.command_bytes_max - COMMAND_HEADER_BYTES - 1);
        let client = self.clients.entry(index).or_default();
        client.sent_at = ctx.now;
        let key = [b'a' + ctx.rng.u8(0..3)];
        let mut value = vec![0; ctx.rng.usize(0..=longest)];
        value.fill_with(|| ctx.rng.u8(..));
        // Increments expose duplicate execution.
        let command = match ctx.rng.u8(0..8) {
            0 => Command::Get { key: &key },
            1 => Command::Del { key: &key },
            2 => Command::Get { key: b"n" },
            3 | 4 => Command::IncrBy { key: b"n", delta: 1 },
            _ => Command::Set { key: &key, value: &value },
        };
        let mut bytes = Vec::new();
        let expiry = self.expiry.as_mut().filter(|_| !ctx.calm);
        if let Some(command) = expiry.and_then(|workload| workload.next_command(ctx.now)) {
            bytes = command;
        } else if self.watches && matches!(command, Command::IncrBy { .. }) {
            encode_transaction_step(&command, client.watch.take(), &mut bytes);
        } else {
            command.encode(&mut bytes).expect("a short key");
        }
        Ok((KvStore::verb(&bytes), bytes))
    }

    fn answered(
        &mut self,
        mut ctx: Context<'_>,
        index: usize,
        response: Response,
    ) -> Result<usize, Violation> {
        let client = self.clients.entry(index).or_default();
        if let (Ok(Command::Watch { .. }), Ok(Outcome::Integer(watch))) =
            (Command::parse(&response.command), Outcome::parse(&response.result))
        {
            client.watch = Some(watch as u64);
        }
        let Some(key) = expiring_key(&response.command) else {
            return self.replay.check_response(ctx.log, response);
        };
        if key == LOCK_KEY && matches!(Outcome::parse(&response.result), Ok(Outcome::Done)) {
            ctx.trace(|| format!("client {index} gets the lock"));
            self.ttl.check_lock_grant(client.sent_at..ctx.now)?;
        }
        Ok(0)
    }

    fn failed(&mut self, ctx: Context<'_>, index: usize, error: &RequestError) -> Checked {
        if *error != RequestError::Full {
            return Ok(());
        }
        self.ttl.observe(ctx.now, ctx.log);
        self.ttl.check_store_full(self.clients[&index].sent_at)
    }

    fn finish(&mut self, log: &[Committed]) -> Checked {
        self.replay.finish(log)
    }

    fn pending_work(&self, machine: &dyn StateMachine) -> Option<&'static str> {
        (machine.reclaim_ops(u64::MAX) > 0).then_some("reclaim its expiring keys")
    }

    fn state_bytes_max(&self) -> Option<u64> {
        self.expiry.is_some().then_some(STATE_BYTES_MAX)
    }

    /// At the end of an idle period, schedules the next one. Usually it also stalls the leader until the
    /// returned time, to cause a failover during which the members' reports of their clocks are lost.
    fn tick(&mut self, mut ctx: Context<'_>) -> Option<u64> {
        let workload = self.expiry.as_mut()?;
        self.ttl.observe(ctx.now, ctx.log);
        if ctx.calm || ctx.now + MS < workload.idle.end {
            return None;
        }
        workload.plan_idle_period(ctx.now);
        ctx.trace(|| "an idle period ends".into());
        if workload.rng.u8(0..4) == 0 {
            return None;
        }
        workload.clock_reports_lost_until = ctx.now + workload.rng.u64(STALL_NS..4 * STALL_NS);
        Some(ctx.now + STALL_NS)
    }

    fn idle_until(&self, now: u64) -> Option<u64> {
        let idle = &self.expiry.as_ref()?.idle;
        idle.contains(&now).then_some(idle.end)
    }

    fn loses_clock_reports(&self, now: u64) -> bool {
        self.expiry.as_ref().is_some_and(|workload| now < workload.clock_reports_lost_until)
    }
}
