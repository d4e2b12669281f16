//! Test helpers for an [`App`].
//!
//! With the Cargo feature `simulation`, `Simulation` also runs an `App` or a [`StateMachine`] in a cluster with faults.

#[cfg(feature = "simulation")]
mod simulation;

#[cfg(feature = "simulation")]
pub use {
    fastrand::Rng,
    simulation::{Request, Simulation},
};

use std::time::Duration;

use crate::app::{App, Typed, pack, unpack};
use crate::digest::Chain;
use crate::machine::{At, Changes, Ground, StateMachine};
use electrode::endpoint::Rests;

/// The copy goes through a snapshot before every such command.
const SNAPSHOT_EVERY: usize = 3;
/// The order of a `HashMap` with two keys is that of another one every second time.
const COPIES: usize = 10;
/// So much later the copies are asked: a clock in milliseconds goes on.
const PAUSE: Duration = Duration::from_millis(5);
/// Of the group's clock, before the first command.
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
/// # use serde::{Deserialize, Serialize};
/// # use std::collections::BTreeMap;
/// #
/// # #[derive(Clone, Default, Serialize, Deserialize)]
/// # struct Visits(BTreeMap<String, u64>);
/// #
/// # impl App for Visits {
/// #     type Command = String;
/// #     type Query = String;
/// #     type Answer = u64;
/// #     fn apply(&mut self, page: String, _: At) -> u64 {
/// #         let seen = self.0.entry(page).or_default();
/// #         *seen += 1;
/// #         *seen
/// #     }
/// #     fn read(&self, page: String) -> u64 {
/// #         self.0.get(&page).copied().unwrap_or(0)
/// #     }
/// # }
/// electrode_replica::testing::same::<Visits>(["home", "news", "home"].map(String::from));
/// ```
#[doc(alias = "deterministic")]
#[track_caller]
pub fn same<A: App>(commands: impl IntoIterator<Item = A::Command>) {
    let encode = |command| Typed::<A>::encode_command(&command).expect("cannot encode a command");
    let commands: Vec<Vec<u8>> = commands.into_iter().map(encode).collect();
    // It stays where it is until the copy is done, so nothing of that has the same address.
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

/// Checks that [`App::changes`] misses no cache invalidation.
///
/// Applies `commands` and runs all `queries` after each one. A response must stay the same unless its cache
/// key ([`App::ground`]) was invalidated.
///
/// # Panics
///
/// Panics with the number, counted from 1, of the first command that changes a response without invalidating
/// it.
#[doc(alias = "invalidations")]
#[track_caller]
pub fn repeats<A: App>(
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
    let ask = |state: &Typed<A>, query: &[u8]| {
        let mut answer = Vec::new();
        state.read(query, &mut answer);
        (state.ground(query).map(Ground::rests), answer)
    };
    for (number, command) in (1..).zip(commands) {
        let command = Typed::<A>::encode_command(&command).expect("cannot encode a command");
        let before: Vec<_> = queries.iter().map(|query| ask(&state, query)).collect();
        let mut changes = Changes::default();
        state.changes(&command, &mut changes);
        changes.all |= state.next_timer_ms().is_some_and(|due| due <= TIME_MS + number as u64);
        apply(&mut state, number, &command);
        for (query, (rests, answer)) in queries.iter().zip(before) {
            let stays = |rests: Rests| {
                let ends = rests.until.is_some_and(|until| until <= TIME_MS + number as u64);
                !changes.all && !changes.keys.contains(&rests.on) && !ends
            };
            let (_, now) = ask(&state, query);
            assert!(
                !rests.is_some_and(stays) || now == answer,
                "command {number} changes the response to {} from {} to {}, but does not invalidate its \
                 cache key",
                readable(query),
                readable(&answer),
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
            first.answer == again.answer,
            "command {number} is not deterministic: it returns {}, but {} on a copy of the state",
            readable(&first.answer),
            readable(&again.answer)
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
    let before = stored(&clone, number);
    let outcome = apply(state, number, command);
    assert!(
        stored(&clone, number) == before,
        "command {number} changes a clone of the state that was taken before it. A snapshot is such a clone: do not share \
         mutable state through Arc<RwLock<_>>, Arc<Mutex<_>> or atomics"
    );
    if let Err(error) = unpack::<A>(&mut &stored(state, number)[..]) {
        panic!("the snapshot after command {number} cannot be restored: {error}");
    }
    outcome
}

/// What came of a command.
struct Outcome {
    answer: Vec<u8>,
    /// Hash of the state as it is stored.
    state: u64,
}

#[track_caller]
fn apply<A: App>(state: &mut Typed<A>, number: usize, command: &[u8]) -> Outcome {
    let op = number as u64;
    let mut answer = Vec::new();
    let at = At::new(op, TIME_MS + op);
    crate::machine::begin_op(state, at);
    if let Err(halt) = state.apply(command, at, &mut answer) {
        panic!("command {number} cannot be decoded after encoding: {halt}");
    }
    Outcome { answer, state: Chain::default().bytes(&stored(state, number)).value() }
}

#[track_caller]
fn stored<A: App>(state: &Typed<A>, number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = pack(&state.0, &mut bytes) {
        panic!("the state cannot be encoded at command {number}: {error}");
    }
    bytes
}

#[track_caller]
fn restored<A: App>(state: &Typed<A>, number: usize) -> Typed<A> {
    match unpack(&mut &stored(&state.clone(), number)[..]) {
        Ok(state) => Typed(state),
        Err(error) => panic!("the snapshot before command {number} cannot be restored: {error}"),
    }
}

fn readable(answer: &[u8]) -> String {
    unpack::<serde_json::Value>(&mut &*answer)
        .map_or_else(|_| format!("{answer:?}"), |value| value.to_string())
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
        /// The numbers that come first in a set.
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

    /// What it says of so many harmless commands with one other behind them.
    fn complaint(harmless: u64, command: Command) -> String {
        let commands = (0..harmless).map(Command::Add).chain([command, Command::Add(1)]);
        let panic = catch_unwind(|| same::<Numbers>(commands.collect::<Vec<_>>())).unwrap_err();
        panic.downcast_ref::<String>().expect("it names the command").clone()
    }

    #[test]
    fn what_follows_from_state_and_command_is_the_same() {
        same::<Numbers>((0..100).map(Command::Add));
    }

    #[test]
    fn the_order_of_a_hash_map_is_found() {
        let complaint = complaint(4, Command::First);
        assert!(complaint.starts_with("command 5 is not deterministic: it returns "), "{complaint}");
    }

    #[test]
    fn a_clock_in_the_state_is_found() {
        let complaint = complaint(7, Command::Time);
        assert!(complaint.starts_with("command 8 produces a different state"), "{complaint}");
    }

    #[test]
    fn a_field_that_is_not_stored_is_found() {
        let commands = [Command::Count, Command::Count, Command::Count];
        let panic = catch_unwind(|| same::<Numbers>(commands)).unwrap_err();
        let complaint = panic.downcast_ref::<String>().expect("it names the command");
        assert_eq!(complaint, "command 3 is not deterministic: it returns 3, but 1 on a copy of the state");
    }
    /// Counts by name; `named`: and says of which.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Counts<const NAMED: bool>(BTreeMap<String, u64>);

    impl<const NAMED: bool> App for Counts<NAMED> {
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
        fn ground(&self, name: &String) -> Option<Ground> {
            Some(Ground::new(name.as_bytes()))
        }
        fn changes(name: &String, changes: &mut Changes) {
            if NAMED {
                changes.key(name.as_bytes());
            }
        }
    }

    #[test]
    fn a_change_that_is_not_named_is_found() {
        let names = || ["a", "b", "a"].map(String::from);
        repeats::<Counts<true>>(names(), names());
        let panic = catch_unwind(|| repeats::<Counts<false>>(names(), names())).unwrap_err();
        let complaint = panic.downcast_ref::<String>().expect("it names the command");
        assert!(complaint.starts_with("command 1 changes the response to \"a\" from 0 to 1"), "{complaint}");
    }
}
