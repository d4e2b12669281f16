//! Runs a user's state machine in the simulator.

mod recorder;
mod replay;
mod watchers;

use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use crate::app::{App, Typed, api, pack};
use crate::machine::{Factory, StateMachine};
use crate::packed::skip_value;
use crate::simulate::fault_profile::{FaultProfile, MS};
use crate::simulate::panics::{capture_panics, panic_message};
use crate::simulate::workload::Workload;
use crate::simulate::{Setting, run_workload};
use recorder::Recorder;
use replay::{CHECKER, Invariant, Subject};

const SEED_VARIABLE: &str = "ELECTRODE_SEED";
/// The maximum duration of a run. It is limited because the whole history stays in memory.
const DURATION_MAX: Duration = Duration::from_secs(600);

/// A request that a client of a [`Simulation`] sends.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request<C, Q> {
    /// A command.
    Write(C),
    /// A linearizable query.
    Read(Q),
    /// Starts a watcher with this query, and asks the generator for another request. The first 100 watchers of a seed
    /// follow the replay of the log, from the op that was committed last.
    Watch(Q),
}

type RawRequest = Request<Vec<u8>, Vec<u8>>;
type MakeWorkload<S> = dyn Fn(Vec<Invariant<S>>) -> Box<dyn Workload>;

/// Tests a state machine in a simulated cluster with faults. Needs the Cargo feature `simulation`.
///
/// Each seed runs three or five members and up to six clients in virtual time, without sockets, files or privileges. Members
/// crash, restart, and catch up from snapshots. The network partitions, and loses, duplicates and reorders packets.
/// The committed log is then replayed on a single state machine. A seed fails if:
///
/// - a response differs from that replay, or a read is not linearizable;
/// - members differ in their responses or in [`Stats::digest`](crate::Stats::digest), or do not converge after the faults;
/// - the state machine panics, halts, rejects a request, or cannot restore its snapshot;
/// - a [watcher](Request::Watch) is refused, is not woken for a change, never gets past one, or fares differently on a restored snapshot;
/// - an [invariant](Self::invariant) does not hold.
///
/// A write that the leader refuses because the state is full, or because it has not heard a member's feature level yet, is no failure.
/// Encoded states are not compared, so a difference must show in a response or a digest; [`assert_deterministic`](super::assert_deterministic) compares them.
/// Responses that depend on the time given to [`StateMachine::read_at_time`] or [`read_time_ms`](crate::read_time_ms) are not checked.
///
/// Use few keys, so that the state stays small. After the faults, the members have 4 s to converge, over packets of
/// only 256 bytes. The simulation runs much faster if your `Cargo.toml` optimises it:
///
/// ```toml
/// [profile.dev.package]
/// electrode.opt-level = 2
/// electrode-replica.opt-level = 2
/// ```
///
/// # Examples
///
/// ```
/// use electrode_replica::testing::{Request, Simulation};
/// # use electrode_replica::{App, At};
///
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Stock(i64);
///
/// impl App for Stock {
///     type Command = i64;
///     type Query = ();
///     type Answer = i64;
///     fn apply(&mut self, change: i64, _: At) -> i64 {
///         self.0 = (self.0 + change).max(0);
///         self.0
///     }
///     fn read(&self, (): ()) -> i64 {
///         self.0
///     }
/// }
///
/// Simulation::<Stock>::new(|rng| if rng.bool() { Request::Write(rng.i64(-9..=9)) } else { Request::Read(()) })
///     .invariant(|stock| assert!(stock.0 >= 0))
///     .run(0..3);
/// ```
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation<S> {
    make_workload: Box<MakeWorkload<S>>,
    invariants: Vec<Invariant<S>>,
    duration: Duration,
}

impl<A: App> Simulation<A> {
    /// Simulates an [`App`] whose clients send the requests that `generate` returns.
    ///
    /// Each seed starts with a fresh clone of `generate`, which must take all randomness from its argument. An encoded request
    /// can have up to 11 KiB.
    pub fn new(
        mut generate: impl FnMut(&mut Rng) -> Request<A::Command, A::Query> + Clone + Send + 'static,
    ) -> Self {
        Self::with_responses(move |rng, _| generate(rng))
    }

    /// Like [`Self::new`], but `generate` also gets the response to the client's previous request, if that has succeeded. Use it
    /// for commands that need the result of an earlier one, such as the ID of a lease.
    pub fn with_responses(
        mut generate: impl FnMut(&mut Rng, Option<A::Answer>) -> Request<A::Command, A::Query>
        + Clone
        + Send
        + 'static,
    ) -> Self {
        let encode_query = |query: A::Query| {
            let mut bytes = Vec::new();
            pack(&query, &mut bytes).expect("cannot encode a query");
            bytes
        };
        let encode = move |rng: &mut Rng, previous: Option<&[u8]>| match generate(
            rng,
            previous.and_then(|bytes| api::decode_response::<A>(bytes).ok()),
        ) {
            Request::Write(command) => {
                Request::Write(Typed::<A>::encode_command(&command).expect("cannot encode a command"))
            }
            Request::Read(query) => Request::Read(encode_query(query)),
            Request::Watch(query) => Request::Watch(encode_query(query)),
        };
        // A command is encoded as its version and then its value, so skip the version.
        let format = |bytes: &[u8]| {
            super::readable(skip_value(bytes).filter(|rest| !rest.is_empty()).unwrap_or(bytes))
        };
        Self::from_parts(Factory::<Typed<A>>::default(), |typed| &typed.0, format, encode)
    }
}

impl<M: StateMachine> Simulation<M> {
    /// Like [`Self::new`], for a [`StateMachine`]. Each call of `make` must return an independent machine in its initial state.
    pub fn raw(
        make: impl Fn() -> M + Send + Sync + 'static,
        mut generate: impl FnMut(&mut Rng) -> Request<Vec<u8>, Vec<u8>> + Clone + Send + 'static,
    ) -> Self {
        Self::raw_with_responses(make, move |rng, _| generate(rng))
    }

    /// Like [`Self::with_responses`], for a [`StateMachine`].
    pub fn raw_with_responses(
        make: impl Fn() -> M + Send + Sync + 'static,
        generate: impl FnMut(&mut Rng, Option<&[u8]>) -> Request<Vec<u8>, Vec<u8>> + Clone + Send + 'static,
    ) -> Self {
        Self::from_parts(
            Factory::new(make),
            |machine| machine,
            |bytes| format!("\"{}\"", bytes.escape_ascii()),
            generate,
        )
    }
}

impl<S: 'static> Simulation<S> {
    fn from_parts<M: StateMachine>(
        factory: Factory<M>,
        state: fn(&M) -> &S,
        format: fn(&[u8]) -> String,
        generate: impl FnMut(&mut Rng, Option<&[u8]>) -> RawRequest + Clone + Send + 'static,
    ) -> Self {
        let make_workload = Box::new(move |invariants: Vec<Invariant<S>>| {
            let invariant =
                Arc::new(move |machine: &M| invariants.iter().for_each(|check| check(state(machine))));
            let subject = Subject { factory: factory.clone(), invariant, format };
            Box::new(Recorder::new(subject, Box::new(generate.clone()))) as _
        });
        Self { make_workload, invariants: Vec::new(), duration: Duration::from_secs(2) }
    }

    /// Adds an invariant, which `check` asserts by panicking. It sees the state after every op of the replay, and some states
    /// that were restored from snapshots.
    pub fn invariant(mut self, check: impl Fn(&S) + Send + Sync + 'static) -> Self {
        self.invariants.push(Arc::new(check));
        self
    }

    /// Sets how long each seed injects faults, in virtual time. The default is 2 s. Make it longer than the timeouts under test.
    ///
    /// # Panics
    ///
    /// Panics if `duration` exceeds ten minutes.
    #[track_caller]
    pub fn duration(self, duration: Duration) -> Self {
        assert!(
            duration <= DURATION_MAX,
            "a seed can run for at most {DURATION_MAX:?}; use more seeds instead"
        );
        Self { duration, ..self }
    }

    /// Runs the seeds in order, or only the one in the environment variable `ELECTRODE_SEED`.
    ///
    /// A seed repeats its run exactly, given a deterministic state machine and the same generator and library versions.
    ///
    /// # Panics
    ///
    /// Panics with the first seed that fails, the cause, and the last commands. Also panics if `seeds` is empty or
    /// `ELECTRODE_SEED` is not a number.
    #[track_caller]
    pub fn run(&self, seeds: Range<u64>) {
        assert!(!seeds.is_empty(), "the range of seeds {seeds:?} is empty");
        let seeds = match std::env::var_os(SEED_VARIABLE) {
            None => seeds.start..=seeds.end - 1,
            Some(text) => match text.to_string_lossy().parse() {
                Ok(seed) => seed..=seed,
                Err(_) => panic!("{SEED_VARIABLE} must be a number, but is {text:?}"),
            },
        };
        for seed in seeds {
            if let Err(cause) = capture_panics(|| catch(|| self.run_seed(seed))?) {
                panic!(
                    "seed {seed} failed: {cause}\nTo replay it, run this test with {SEED_VARIABLE}={seed}"
                );
            }
        }
    }

    fn run_seed(&self, seed: u64) -> Result<(), String> {
        let mut rng = Rng::with_seed(seed);
        let faults = fault_profile(&mut rng, self.duration);
        let outcome = run_workload(faults, rng, seed, &Setting::default(), self.workload());
        let Some(violation) = outcome.violation else { return Ok(()) };
        let (node, detail) = (violation.node, &violation.what);
        Err(match violation.checker {
            CHECKER => detail.clone(),
            "panic" => format!("member {node} {detail}"),
            "start" | "stop" => format!("member {node} stopped: {detail}"),
            "C9" => format!("member {node} diverged: {detail}"),
            "C10" => format!("the group did not converge after the faults: {detail}"),
            _ => format!("this is a bug in electrode-replica, please report it: {violation}"),
        })
    }

    pub(crate) fn workload(&self) -> Box<dyn Workload> {
        (self.make_workload)(self.invariants.clone())
    }
}

impl<S> fmt::Debug for Simulation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("duration", &self.duration).finish_non_exhaustive()
    }
}

/// Draws a profile with the faults that a state machine can notice. Operator errors and replays are left out,
/// because they only test the protocol.
fn fault_profile(rng: &mut Rng, duration: Duration) -> FaultProfile {
    let members = [3, 3, 5][rng.usize(0..3)];
    let drawn = FaultProfile::draw(rng, Some(members), None);
    FaultProfile {
        // How long faults are injected.
        faults_ns: duration.as_nanos() as u64,
        kill_every_ns: drawn.kill_every_ns.max(150 * MS),
        partition_every_ns: drawn.partition_every_ns.max(60 * MS),
        // A short log makes members catch up from snapshots.
        log_bytes_max: drawn.log_bytes_max.min(3000),
        // One command can take up a quarter of the quorum window. These limits let the group converge in time
        // even with such commands.
        quorum_window: 256,
        log_slots: 128,
        batch_one: false,
        fsync_ns_max: drawn.fsync_ns_max.min(MS / 2),
        encode_ns_max: drawn.encode_ns_max.min(20 * MS),
        protection: crate::simulate::fault_profile::Protection::None,
        // An application's checks may compare cluster time with true time.
        halts_hosts: false,
        // No members are added, lost for good or restored from backups, and no old traffic is replayed.
        grows: false,
        gone_every_ns: 0,
        restore_every_ns: 0,
        playback_every_ns: 0,
        ..drawn
    }
}

/// Turns a panic into its message and location.
fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| panic_message(&*panic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_store::{Command, Store};

    /// A test's thread has a stack of 2 MiB. Members start while others wait for their disks, so their frames add up,
    /// and those are largest without optimisation.
    #[test]
    fn leaves_a_quarter_of_a_tests_stack_to_the_application() {
        let simulate = || {
            let mut query = Vec::new();
            Command::Get { key: b"key" }.encode(&mut query).unwrap();
            let simulation = Simulation::raw(Store::default, move |_| Request::Read(query.clone()));
            simulation.duration(Duration::from_millis(1)).run(0..20);
        };
        std::thread::Builder::new().stack_size(1536 << 10).spawn(simulate).unwrap().join().unwrap();
    }
}
