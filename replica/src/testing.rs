//! Test helpers for an [`App`].
//!
//! With the Cargo feature `simulation`, `Simulation` also runs an `App` or a [`StateMachine`] in a cluster with faults.

mod readable;
#[cfg(feature = "simulation")]
mod simulation;

#[cfg(feature = "simulation")]
pub use {
    fastrand::Rng,
    simulation::{Request, Simulation},
};

use std::time::Duration;

use self::readable::readable;
use crate::app::{App, Typed, pack, unpack};
use crate::digest::HashChain;
use crate::machine::{At, CacheKey, Invalidations, StateMachine};
use electrode::endpoint::Validity;

/// Each copy is restored from a snapshot once in this many commands.
const SNAPSHOT_EVERY: usize = 3;
/// The number of copies to compare. One is not enough, because two `HashMap`s with two keys have the same order half of the time.
const COPIES: usize = 10;
/// The delay before the copies run, so that a millisecond clock has advanced.
const PAUSE: Duration = Duration::from_millis(5);
/// The cluster time before the first command.
const TIME_MS: u64 = 1_700_000_000_000;

/// Checks that [`App::apply`] is deterministic.
///
/// Applies `commands` to a state, and then to copies at other memory addresses. The copies are restored from
/// a snapshot every few commands, like members that restart.
///
/// This detects dependence on `HashMap` order, random numbers, process-wide counters, memory addresses,
/// unserialised fields, and clocks finer than a second. It also detects a state that cannot be decoded, and a
/// clone that shares mutable state with its original. It tests only the given commands, so pass many of every
/// kind.
///
/// # Panics
///
/// Panics with the number, counted from 1, of the first command after which responses or states differ.
/// States are compared in encoded form, so use `BTreeMap` and `BTreeSet` instead of `HashMap` and `HashSet`,
/// whose order varies.
///
/// # Examples
///
/// ```
/// # use electrode_replica::{App, At};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl App for Counter {
/// #     type Command = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, n: u64, _: At) -> u64 { self.0 += n; self.0 }
/// #     fn read(&self, _: ()) -> u64 { self.0 }
/// # }
/// electrode_replica::testing::assert_deterministic::<Counter>(1..=100);
/// ```
#[track_caller]
pub fn assert_deterministic<A: App>(commands: impl IntoIterator<Item = A::Command>) {
    let encode = |command| Typed::<A>::encode_command(&command).expect("cannot encode a command");
    let commands: Vec<Vec<u8>> = commands.into_iter().map(encode).collect();
    // The original outlives the copies, so they cannot reuse its addresses.
    let mut state = Typed(A::default());
    let outcomes: Vec<Outcome> = (1..)
        .zip(&commands)
        .map(|(number, command)| apply_with_snapshots(&mut state, number, command))
        .collect();

    std::thread::sleep(PAUSE);
    for _ in 0..COPIES {
        compare::<A>(&commands, &outcomes);
    }
}

/// Checks that [`App::invalidations`] misses no cache invalidation.
///
/// Applies `commands` and runs all `queries` after each one. A response must stay the same unless its cache
/// key ([`App::cache_key`]) was invalidated.
///
/// # Panics
///
/// Panics with the number, counted from 1, of the first command that changes a response without invalidating
/// it.
#[track_caller]
pub fn assert_invalidations<A: App>(
    commands: impl IntoIterator<Item = A::Command>,
    queries: impl IntoIterator<Item = A::Query>,
) {
    let queries: Vec<Vec<u8>> = queries
        .into_iter()
        .map(|query| {
            let mut bytes = Vec::new();
            pack(&query, &mut bytes).expect("cannot encode a query");
            bytes
        })
        .collect();
    let mut state = Typed(A::default());
    let read = |state: &Typed<A>, query: &[u8]| {
        let mut response = Vec::new();
        state.read(query, &mut response);
        (state.cache_key(query).map(CacheKey::to_endpoint_key), response)
    };
    for (number, command) in (1..).zip(commands) {
        let command = Typed::<A>::encode_command(&command).expect("cannot encode a command");
        let before: Vec<_> = queries.iter().map(|query| read(&state, query)).collect();
        let mut invalidations = Invalidations::default();
        state.invalidations(&command, &mut invalidations);
        invalidations.all |= state.next_timer_ms().is_some_and(|due| due <= TIME_MS + number as u64);
        apply(&mut state, number, &command);
        for (query, (key, response)) in queries.iter().zip(before) {
            let stays_cached = |key: Validity| {
                let expires = key.until.is_some_and(|until| until <= TIME_MS + number as u64);
                // `on` identifies the cache key that the response depends on.
                !invalidations.all && !invalidations.keys.contains(&key.on) && !expires
            };
            let (_, now) = read(&state, query);
            assert!(
                !key.is_some_and(stays_cached) || now == response,
                "command {number} changes the response to {} from {} to {}, but does not invalidate its \
                 cache key",
                readable(query),
                readable(&response),
                readable(&now)
            );
        }
    }
}

#[track_caller]
fn compare<A: App>(commands: &[Vec<u8>], outcomes: &[Outcome]) {
    let mut copy = Typed(A::default());
    for ((number, command), first) in (1..).zip(commands).zip(outcomes) {
        if number % SNAPSHOT_EVERY == 0 {
            copy = restored(&copy, number);
        }
        let again = apply(&mut copy, number, command);
        assert!(
            first.response == again.response,
            "command {number} is not deterministic: it returns {}, but {} on a copy of the state",
            readable(&first.response),
            readable(&again.response)
        );
        assert!(
            first.state == again.state,
            "command {number} produces a different state on a copy. If the state contains a HashMap or \
             HashSet, whose order differs between copies, use a BTreeMap or BTreeSet"
        );
    }
}

/// Checks that the command leaves an earlier snapshot unchanged, and that the next snapshot can be decoded.
#[track_caller]
fn apply_with_snapshots<A: App>(state: &mut Typed<A>, number: usize, command: &[u8]) -> Outcome {
    let clone = state.clone();
    let before = encode_state(&clone, number);
    let outcome = apply(state, number, command);
    assert!(
        encode_state(&clone, number) == before,
        "command {number} changes a clone of the state that was taken before it. A snapshot is such a clone: do not share \
         mutable state through Arc<RwLock<_>>, Arc<Mutex<_>> or atomics"
    );
    if let Err(error) = unpack::<A>(&mut &encode_state(state, number)[..]) {
        panic!("the snapshot after command {number} cannot be restored: {error}");
    }
    outcome
}

/// The response and the resulting state of a command.
struct Outcome {
    response: Vec<u8>,
    /// A hash of the encoded state.
    state: u64,
}

#[track_caller]
fn apply<A: App>(state: &mut Typed<A>, number: usize, command: &[u8]) -> Outcome {
    let op = number as u64;
    let mut response = Vec::new();
    let at = At::new(op, TIME_MS + op);
    crate::machine::begin_op(state, at, 0, &mut None);
    if let Err(halt) = state.apply(command, at, &mut response) {
        panic!("command {number} cannot be decoded after encoding: {halt}");
    }
    Outcome { response, state: HashChain::default().bytes(&encode_state(state, number)).value() }
}

#[track_caller]
fn encode_state<A: App>(state: &Typed<A>, number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = crate::packed::pack_state(&state.0, &mut bytes) {
        panic!("the state cannot be encoded at command {number}: {error}");
    }
    bytes
}

#[track_caller]
fn restored<A: App>(state: &Typed<A>, number: usize) -> Typed<A> {
    match unpack(&mut &encode_state(&state.clone(), number)[..]) {
        Ok(state) => Typed(state),
        Err(error) => panic!("the snapshot before command {number} cannot be restored: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};
    use std::collections::{BTreeMap, HashSet};
    use std::panic::catch_unwind;
    use std::time::SystemTime;

    #[derive(Serialize, Deserialize)]
    enum Command {
        Add(u64),
        /// Depends on the iteration order of a `HashSet`.
        First,
        Time,
        Count,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Numbers {
        sum: u64,
        #[serde(skip)]
        added: u64,
        time_ms: u128,
    }

    impl App for Numbers {
        type Command = Command;
        type Query = ();
        type Answer = u64;
        fn apply(&mut self, command: Command, at: At) -> u64 {
            match command {
                Command::Add(n) => self.sum += n,
                Command::First => {
                    let set: HashSet<u64> = (0..1000).collect();
                    return set.iter().take(6).fold(0, |all, n| all * 1000 + n);
                }
                Command::Time => {
                    self.time_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
                }
                Command::Count => {
                    self.added += 1;
                    return self.added;
                }
            }
            at.seed()
        }
        fn read(&self, (): ()) -> u64 {
            self.sum
        }
    }

    /// Returns the panic message for `command`, after some deterministic commands.
    fn failure_message(harmless: u64, command: Command) -> String {
        let commands = (0..harmless).map(Command::Add).chain([command, Command::Add(1)]);
        let panic =
            catch_unwind(|| assert_deterministic::<Numbers>(commands.collect::<Vec<_>>())).unwrap_err();
        panic.downcast_ref::<String>().expect("it names the command").clone()
    }

    #[test]
    fn deterministic_app_passes() {
        assert_deterministic::<Numbers>((0..100).map(Command::Add));
    }

    #[test]
    fn detects_hash_order() {
        let message = failure_message(4, Command::First);
        assert!(message.starts_with("command 5 is not deterministic: it returns "), "{message}");
    }

    #[test]
    fn detects_wall_clock() {
        let message = failure_message(7, Command::Time);
        assert!(message.starts_with("command 8 produces a different state"), "{message}");
    }

    #[test]
    fn detects_unserialised_field() {
        let commands = [Command::Count, Command::Count, Command::Count];
        let panic = catch_unwind(|| assert_deterministic::<Numbers>(commands)).unwrap_err();
        let message = panic.downcast_ref::<String>().expect("it names the command");
        assert_eq!(message, "command 3 is not deterministic: it returns 3, but 1 on a copy of the state");
    }
    /// Counters by name. Commands invalidate their cache key only if `INVALIDATES` is set.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Counts<const INVALIDATES: bool>(BTreeMap<String, u64>);

    impl<const INVALIDATES: bool> App for Counts<INVALIDATES> {
        type Command = String;
        type Query = String;
        type Answer = u64;
        fn apply(&mut self, name: String, _: At) -> u64 {
            let count = self.0.entry(name).or_default();
            *count += 1;
            *count
        }
        fn read(&self, name: String) -> u64 {
            self.0.get(&name).copied().unwrap_or(0)
        }
        fn cache_key(&self, name: &String) -> Option<CacheKey> {
            Some(CacheKey::new(name.as_bytes()))
        }
        fn invalidations(name: &String, invalidations: &mut Invalidations) {
            if INVALIDATES {
                invalidations.key(name.as_bytes());
            }
        }
    }

    #[test]
    fn detects_missing_invalidation() {
        let names = || ["a", "b", "a"].map(String::from);
        assert_invalidations::<Counts<true>>(names(), names());
        let panic = catch_unwind(|| assert_invalidations::<Counts<false>>(names(), names())).unwrap_err();
        let message = panic.downcast_ref::<String>().expect("it names the command");
        assert!(message.starts_with("command 1 changes the response to \"a\" from 0 to 1"), "{message}");
    }
}
