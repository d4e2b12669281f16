//! Simulates a store whose long values are patched, renamed and copied, before and after its digest starts to hash blocks.
//!
//! The simulator's own checks compare the members' digests, so a false alarm fails the run. This workload also checks
//! that copies do not outgrow the limit on the state's size.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use electrode_replica::internal::client::session::RequestError;
use electrode_replica::internal::simulate::workload::{Context, Response, Workload};
use electrode_replica::internal::simulate::{self, Checked, Committed, FaultProfile, MS, Setting, Violation};
use electrode_replica::{Factory, RequestKind, StateMachine};
use electrode_testkit::seeds;
use fastrand::Rng;

use super::check::replay::Replay;
use crate::store::{Command, KvStore, Outcome};

/// No value grows beyond this length, which is more than two blocks.
const VALUE_BYTES: u32 = 9000;
const STATE_BYTES_MAX: u64 = 40_000;
/// The writes that a new leader admits before it has applied its predecessor's copies.
const EXCESS_BYTES_MAX: u64 = 3000;

#[derive(Default)]
struct Counts {
    copies: AtomicU64,
    long_patches_by_blocks: AtomicU64,
    refusals: AtomicU64,
}

struct LongValues {
    hashes_blocks_at: u64,
    counts: Arc<Counts>,
}

impl Workload for LongValues {
    fn machines(&self) -> Factory<Box<dyn StateMachine>> {
        Factory::new(|| {
            let mut store = KvStore::default();
            store.set(&[0], &[7; VALUE_BYTES as usize], None);
            Box::new(store) as _
        })
    }

    fn next_request(&mut self, ctx: Context<'_>, _: usize) -> Result<(RequestKind, Vec<u8>), Violation> {
        let (key, to, value) = (&[ctx.rng.u8(..12)], &[ctx.rng.u8(1..12)], &[ctx.rng.u8(..); 10]);
        let command = match ctx.rng.u8(..8) {
            0 if ctx.now >= self.hashes_blocks_at => Command::HashBlocks,
            0..=2 => Command::SetRange { key, offset: ctx.rng.u32(..VALUE_BYTES - 10), value },
            3 => Command::Rename { key: to, to: &[to[0] % 11 + 1], replaces: true },
            4 => Command::Del { key: to },
            _ => Command::Copy { key: &[0], to, replaces: true, bytes_max: VALUE_BYTES },
        };
        Ok((RequestKind::Write, command.encoded().expect("a short key")))
    }

    fn answered(&mut self, _: Context<'_>, _: usize, _: Response) -> Result<usize, Violation> {
        Ok(0)
    }

    fn failed(&mut self, _: Context<'_>, _: usize, error: &RequestError) -> Checked {
        self.counts.refusals.fetch_add((*error == RequestError::Full).into(), Ordering::Relaxed);
        Ok(())
    }

    fn finish(&mut self, log: &[Committed]) -> Checked {
        let (mut store, mut applied, mut hashes_blocks) = (KvStore::default(), BTreeSet::new(), false);
        store.set(&[0], &[7; VALUE_BYTES as usize], None);
        let mut replay = Replay::default();
        for op in log {
            let Some(command) = replay.reassemble(op) else { continue };
            if op.client == 0 || !applied.insert((op.client, op.request)) {
                continue;
            }
            let mut result = Vec::new();
            store.apply(&command, &mut result);
            match (Command::parse(&command), Outcome::parse(&result)) {
                (Ok(Command::HashBlocks), _) => hashes_blocks = true,
                (Ok(Command::Copy { .. }), Ok(Outcome::Done)) => {
                    _ = self.counts.copies.fetch_add(1, Ordering::Relaxed)
                }
                (Ok(Command::SetRange { .. }), Ok(Outcome::Integer(5000..))) => {
                    self.counts.long_patches_by_blocks.fetch_add(hashes_blocks.into(), Ordering::Relaxed);
                }
                _ => {}
            }
            if store.memory_bytes() > STATE_BYTES_MAX + EXCESS_BYTES_MAX {
                return Err(Violation::new(
                    "size",
                    0,
                    format!("the store has {} bytes", store.memory_bytes()),
                ));
            }
        }
        Ok(())
    }

    fn state_bytes_max(&self) -> Option<u64> {
        Some(STATE_BYTES_MAX)
    }
}

#[test]
fn members_agree_and_copies_stay_within_the_limit() {
    let counts = Arc::<Counts>::default();
    // The last seed splits a command between two batches.
    for seed in seeds(24, 100).chain([1_186_382_265_013]) {
        let mut rng = Rng::with_seed(seed);
        let faults = FaultProfile::draw(&mut rng, None, None);
        let workload =
            Box::new(LongValues { hashes_blocks_at: rng.u64(..500) * MS, counts: Arc::clone(&counts) });
        let outcome = simulate::run_workload(faults, rng, seed, &Setting::default(), workload);
        assert_eq!(outcome.violation.map(|violation| violation.to_string()), None, "seed {seed}");
    }
    let Counts { copies, long_patches_by_blocks, refusals } = &*counts;
    let counts = [copies, long_patches_by_blocks, refusals].map(|count| count.load(Ordering::Relaxed));
    assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
}
