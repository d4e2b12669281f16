//! `testing::Simulation` passes correct state machines, and names the seed and the cause for faulty ones.

use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use electrode_replica::testing::{Request, Simulation};
use electrode_replica::{App, At, CacheKey, Changes, Halt, Image, Invalidations, RestoreError, StateMachine};
use electrode_testkit::by_tier;
use serde::{Deserialize, Serialize};

const CORRECT: u8 = 0;
const RANDOM: u8 = 1;
const UNSAVED_FIELD: u8 = 2;
const APPLY_PANICS: u8 = 3;
const READ_PANICS: u8 = 4;
const STALE_CACHE: u8 = 5;
const STUCK_CURSOR: u8 = 6;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Bank<const BUG: u8> {
    balances: [i64; 3],
    #[serde(skip)]
    transfers: i64,
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    from: usize,
    to: usize,
    amount: i64,
}

impl<const BUG: u8> App for Bank<BUG> {
    type Command = Transfer;
    type Query = usize;
    type Answer = i64;

    fn apply(&mut self, Transfer { from, to, amount }: Transfer, at: At) -> i64 {
        assert!(BUG != APPLY_PANICS || amount != 13, "unlucky amount");
        let fee = if BUG == RANDOM { RandomState::new().hash_one(0) } else { at.seed() } as i64 % 5;
        self.balances[from] -= amount + fee;
        self.balances[to] += amount + fee;
        self.transfers += 1;
        self.balances[from]
    }

    fn read(&self, account: usize) -> i64 {
        assert!(BUG != READ_PANICS || account != 2, "unlucky account");
        if BUG == UNSAVED_FIELD { self.transfers } else { self.balances[account] }
    }

    fn cache_key(&self, account: &usize) -> Option<CacheKey> {
        (BUG != UNSAVED_FIELD).then(|| CacheKey::new(&[*account as u8]))
    }

    fn invalidations(transfer: &Transfer, invalidations: &mut Invalidations) {
        invalidations.key(&[transfer.from as u8]);
        if BUG != STALE_CACHE {
            invalidations.key(&[transfer.to as u8]);
        }
    }
}

fn bank<const BUG: u8>() -> Simulation<Bank<BUG>> {
    Simulation::<Bank<BUG>>::new(|rng| match rng.bool() {
        true => {
            Request::Write(Transfer { from: rng.usize(0..3), to: rng.usize(0..3), amount: rng.i64(0..100) })
        }
        false => Request::Read(rng.usize(0..3)),
    })
}

#[track_caller]
fn fails_with<S: 'static>(simulation: Simulation<S>, parts: &[&str]) -> String {
    let panic = catch_unwind(AssertUnwindSafe(|| simulation.run(0..20))).expect_err("no seed failed");
    let message = *panic.downcast::<String>().unwrap();
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    message
}

#[test]
fn a_correct_app_passes() {
    bank::<CORRECT>()
        .invariant(|bank| assert_eq!(bank.balances.iter().sum::<i64>(), 0))
        .run(0..by_tier(8, 300));
}

/// Tests the kernel read cache (L14). With this seed, a client reads both accounts while the leader refreshes
/// their cache entries.
#[test]
fn a_transfer_changes_both_cached_balances_at_once() {
    bank::<CORRECT>().run(37..38);
}

#[test]
fn a_non_deterministic_apply_fails() {
    fails_with(bank::<RANDOM>(), &["seed 0 failed", "deterministic"]);
}

#[test]
fn a_field_missing_from_snapshots_fails() {
    fails_with(bank::<UNSAVED_FIELD>(), &["the query", "a sequential replay returns", "every field"]);
    let simulation =
        bank::<CORRECT>().invariant(|bank| assert!(bank.transfers > 0 || bank.balances == [0; 3]));
    fails_with(simulation, &["after restoring the snapshot"]);
}

#[test]
fn a_missing_invalidation_fails() {
    fails_with(bank::<STALE_CACHE>(), &["every cache key"]);
}

/// The number of additions to each of three counters. A watcher's query names a counter and the value that it has seen.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counters<const BUG: u8> {
    values: [u32; 3],
    #[serde(skip)]
    additions: u32,
}

impl<const BUG: u8> App for Counters<BUG> {
    type Command = usize;
    type Query = (usize, u32);
    type Answer = u32;

    fn apply(&mut self, counter: usize, _: At) -> u32 {
        (self.values[counter], self.additions) = (self.values[counter] + 1, self.additions + 1);
        self.values[counter]
    }

    fn read(&self, (counter, _): (usize, u32)) -> u32 {
        self.values[counter]
    }

    fn watch(&self, (counter, seen): (usize, u32)) -> Changes<u32, (usize, u32)> {
        let value = self.values[counter];
        let response = if BUG == UNSAVED_FIELD { self.additions } else { value };
        match value > seen {
            true => {
                Changes::Ready { response, next: (counter, if BUG == STUCK_CURSOR { seen } else { value }) }
            }
            false => Changes::Pending(CacheKey::new(&[counter as u8])),
        }
    }

    fn invalidations(counter: &usize, invalidations: &mut Invalidations) {
        invalidations.key(&[if BUG == STALE_CACHE { 0 } else { *counter as u8 }]);
    }
}

fn counters<const BUG: u8>() -> Simulation<Counters<BUG>> {
    let generate = |rng: &mut fastrand::Rng| match rng.u8(..5) {
        0 => Request::Watch((rng.usize(..3), 0)),
        _ => Request::Write(rng.usize(..3)),
    };
    Simulation::<Counters<BUG>>::new(generate).duration(Duration::from_millis(200))
}

#[test]
fn a_faulty_watch_fails() {
    counters::<CORRECT>().run(0..1);
    fails_with(counters::<STALE_CACHE>(), &["the watcher of", "is not woken"]);
    fails_with(counters::<STUCK_CURSOR>(), &["never catches up"]);
    fails_with(counters::<UNSAVED_FIELD>(), &["another result after restoring the snapshot"]);
    fails_with(Simulation::<Counters<CORRECT>>::new(|_| Request::Watch((0, 0))), &["only watches"]);
    let unwatched =
        Simulation::<Rejector>::new(|rng| if rng.bool() { Request::Watch(()) } else { Request::Read(()) });
    fails_with(unwatched.duration(Duration::from_millis(100)), &["is refused"]);
}

#[test]
fn the_generator_sees_the_previous_response() {
    let simulation = Simulation::<Counters<CORRECT>>::with_responses(|_, previous| {
        Request::Write(usize::from(previous == Some(5)))
    });
    let has_seen_five = simulation.invariant(|counters| assert!(counters.values[1] == 0, "saw five"));
    fails_with(has_seen_five.duration(Duration::from_millis(200)), &["seed 0 failed", "saw five"]);
}

#[test]
fn a_panic_fails_with_its_location_and_request() {
    fails_with(bank::<APPLY_PANICS>(), &["unlucky amount", file!(), r#""amount":13"#]);
    fails_with(bank::<READ_PANICS>(), &["unlucky account", file!(), "2 was rejected"]);
    fails_with(Simulation::<Bank<CORRECT>>::new(|_| panic!("no idea")), &["the generator", "no idea"]);
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Rejector;

impl App for Rejector {
    type Command = (bytes::Bytes, u32);
    type Query = ();
    type Answer = ();
    const FEATURE_LEVEL: u32 = 1;

    fn required_feature_level(&self, (_, level): &Self::Command) -> u32 {
        *level
    }

    fn apply(&mut self, _: Self::Command, _: At) {}

    fn read(&self, (): ()) {}
}

#[test]
fn a_level_that_the_app_lacks_fails_and_its_long_command_is_legible() {
    let simulation = Simulation::<Rejector>::new(|_| Request::Write(("blob".repeat(500).into(), 2)));
    fails_with(simulation, &[r#"[b"blobblob"#, r#"blob"... (2000 bytes),2] was rejected"#]);
}

fn limited_bank() -> Simulation<Bank<CORRECT>> {
    bank().invariant(|bank| assert!(bank.balances[0] > -1000, "overdrawn")).invariant(|_| {})
}

#[test]
fn a_broken_invariant_fails_and_its_seed_replays() {
    let message = fails_with(limited_bank(), &["the invariant", "overdrawn"]);
    let replay = |seed| {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["simulation::child_runs_other_seeds", "--ignored", "--nocapture"]);
        String::from_utf8(child.env("ELECTRODE_SEED", seed).output().unwrap().stderr).unwrap()
    };
    let output = replay(message.split_once("ELECTRODE_SEED=").unwrap().1);
    assert!(output.contains(&message), "{output}");
    assert!(replay("x").contains("ELECTRODE_SEED must be a number"));
}

#[test]
#[ignore = "child process"]
fn child_runs_other_seeds() {
    limited_bank().run(100..101);
}

/// A query returns the value; the query `time` returns the time.
#[derive(Default)]
struct Register {
    value: Vec<u8>,
    version: u32,
    restores: Arc<AtomicU64>,
}

impl StateMachine for Register {
    fn apply(&mut self, command: &[u8], _: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        response.extend(self.value.len().to_le_bytes());
        self.value = command.to_vec();
        Ok(())
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        response.extend(&self.value);
    }

    fn read_at_time(&self, query: &[u8], time_ms: u64, response: &mut Vec<u8>) {
        if query == b"time" { response.extend(time_ms.to_le_bytes()) } else { self.read(query, response) }
    }

    fn image(&self) -> Image {
        let value = self.value.clone();
        Image::new(self.version, move |out| out.write_all(&value))
    }

    fn restore(&mut self, version: u32, image: &mut dyn std::io::Read) -> Result<(), RestoreError> {
        self.restores.fetch_add(1, Ordering::Relaxed);
        image.read_to_end(&mut self.value)?;
        if version == 0 { Ok(()) } else { Err(RestoreError::Version(version)) }
    }
}

#[test]
fn a_raw_machine_with_large_values_passes() {
    let restores = Arc::new(AtomicU64::new(0));
    let counter = restores.clone();
    let make = move || Register { restores: counter.clone(), ..Register::default() };
    let simulation = Simulation::raw(make, |rng| match rng.u8(0..8) {
        0 => Request::Read(b"time".to_vec()),
        1 => Request::Read(b"value".to_vec()),
        2 => Request::Write(vec![rng.u8(..); 11 << 10]),
        _ => Request::Write(vec![rng.u8(..); rng.usize(0..500)]),
    });
    let seeds = by_tier(4, 100);
    simulation.duration(Duration::from_secs(3)).run(0..seeds);
    // A single seed that is replayed need not restore any snapshot.
    let seeds = if std::env::var_os("ELECTRODE_SEED").is_some() { 0 } else { seeds };
    assert!(restores.load(Ordering::Relaxed) >= 16 * seeds, "only the replay restored snapshots");
}

#[test]
fn an_unreadable_snapshot_and_an_oversized_request_fail() {
    let make = || Register { version: 1, ..Register::default() };
    fails_with(Simulation::raw(make, |_| Request::Write(vec![1])), &["cannot be restored"]);
    fails_with(
        Simulation::raw(Register::default, |_| Request::Write(vec![1; 20_000])),
        &["20000 bytes exceeds"],
    );
}
