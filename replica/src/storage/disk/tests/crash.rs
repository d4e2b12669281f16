//! Random operations and crashes. The recovered log must equal some earlier state that is no older than the
//! last one reported as durable.

use electrode::types::{OpNumber, View};
use fastrand::Rng;
use proptest::prelude::*;

use super::model::{LogModel, batch, is_state_file_error, open, snapshot_at, state_at};
use crate::core::LogState;
use crate::storage::Opened;
use crate::storage::disk::Stepper;
use crate::storage::files::{Fault, SimFiles};

/// One run of a replica, from opening its storage to the crash.
struct Run {
    opened: Opened,
    stepper: Stepper,
    /// Every state of the log so far. The last one is current.
    states: Vec<LogModel>,
    /// The index of the newest state that is known to be durable.
    durable: usize,
    /// The snapshots taken of this log.
    local_snapshots: Vec<(OpNumber, bytes::Bytes)>,
    /// The op of the newest snapshot that is known to be on disk.
    snapshot: OpNumber,
    /// The commit number. `install`, which replaces the log's suffix, never truncates below it.
    commit: u64,
    views: (u64, u64),
    nonce: u64,
}

impl Run {
    fn current(&self) -> &LogModel {
        self.states.last().expect("a run has an initial state")
    }

    /// Performs a random operation. Returns false once the storage has failed.
    fn random_step(&mut self, rng: &mut Rng) -> bool {
        self.nonce += 1;
        let end = self.current().end();
        let storage = &mut self.opened.storage;
        match rng.u8(..20) {
            0..=8 => {
                let batch = batch(end + 1, end + rng.u64(1..5), self.nonce);
                if storage.append(&batch).is_err() {
                    return false;
                }
                let mut next = self.current().clone();
                next.append(batch);
                self.states.push(next);
            }
            9..=12 => {
                self.stepper.write();
            }
            13 => {
                self.stepper.run_housekeeping();
                self.stepper.sync_background();
            }
            14 | 15 => self.commit = self.current().boundary(rng.u64(self.commit..=end)).max(self.commit),
            16 if self.commit > 0 => {
                self.local_snapshots.push(state_at(self.commit, self.nonce));
                if storage.write_snapshot(snapshot_at(self.commit, self.nonce)).is_err() {
                    return false;
                }
            }
            17 => {
                let views = (self.views.0 + rng.u64(0..3), self.views.1 + rng.u64(0..2));
                // The views may reach the disk even if the call fails.
                if let Err(error) = storage.save_state(View(views.0), View(views.1)) {
                    return is_state_file_error(&error) && self.poll();
                }
                self.views = views;
                self.durable = self.states.len() - 1;
            }
            18 | 19 => {
                let keep = rng.u64(self.commit..=end);
                let op = keep + rng.u64(0..4);
                let snapshot = (rng.bool() && op > self.base()).then(|| state_at(op, self.nonce));
                let mut rest = self.current().clone();
                rest.install(keep, snapshot.clone(), &[]);
                let kept_end = rest.end();
                // The first batch may begin within the snapshot.
                let straddle = rest.batches.is_empty() && snapshot.is_some();
                let mut first =
                    if straddle { kept_end + 1 - rng.u64(0..kept_end.min(3)) } else { kept_end + 1 };
                let mut entries = Vec::new();
                for _ in 0..rng.u8(..6) {
                    self.nonce += 1;
                    let last = first.max(kept_end + 1) + rng.u64(0..3);
                    entries.push(batch(first, last, self.nonce));
                    first = last + 1;
                }
                let mut next = self.current().clone();
                next.install(keep, snapshot.clone(), &entries);
                self.states.push(next);
                if self.opened.storage.install(View(0), OpNumber(keep), snapshot, &entries).is_err() {
                    return false;
                }
                self.durable = self.states.len() - 1;
                self.commit = self.commit.max(kept_end);
            }
            _ => {}
        }
        self.poll()
    }

    /// Returns the op of the newest snapshot that may be on disk. The test never installs an older one.
    fn base(&self) -> u64 {
        self.local_snapshots.iter().map(|(op, _)| op.0).max().unwrap_or(0).max(self.current().base())
    }

    /// Records the storage's progress. Returns false once the storage has failed.
    fn poll(&mut self) -> bool {
        let Ok(progress) = self.opened.storage.poll() else { return false };
        self.snapshot = progress.snapshot;
        // Several states can end at the durable op. Only the earliest of them is certain to be durable.
        let mut possible = self.states[self.durable..].iter();
        self.durable += possible
            .position(|model| model.end() == progress.durable.0)
            .expect("some state ends at the durable op");
        true
    }
}

/// Opens the directory, and checks its contents against the previous run.
fn restart(files: &SimFiles, before: Option<&Run>) -> Run {
    let (opened, stepper) = open(files).expect("the storage opens after any crash");
    assert_ne!(opened.meta.log_state(), LogState::Incomplete, "a crash alone never needs the operator");
    let mut run = Run {
        states: Vec::new(),
        durable: 0,
        local_snapshots: Vec::new(),
        snapshot: OpNumber(0),
        commit: 0,
        views: (opened.persisted.view.0, opened.persisted.last_normal_view.0),
        nonce: 0,
        opened,
        stepper,
    };
    if let Some(before) = before {
        let possible = &before.states[before.durable..];
        assert!(
            possible.iter().any(|model| model.matches(&run.opened, &before.local_snapshots)),
            "found {:?} and {:?}, expected one of {possible:?}",
            run.opened.snapshot,
            run.opened.log
        );
        let base = run.opened.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
        assert!(base >= before.snapshot, "a snapshot that was on disk is gone");
        assert!(run.views >= before.views, "views went back");
        run.nonce = before.nonce + 1000;
        run.commit = before.commit;
    }
    let model = LogModel { installed: run.opened.snapshot.clone(), batches: run.opened.log.clone() };
    let end = model.end();
    run.states.push(model);
    assert_eq!(run.opened.storage.poll().unwrap().durable, OpNumber(end));
    // Only what was on disk counts as committed.
    run.commit = run.current().boundary(run.commit.min(end));
    run
}

fn check(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let files = SimFiles::new();
    let mut run = restart(&files, None);
    for _ in 0..4 {
        match rng.u8(..4) {
            0 => {}
            1 => files.fault_at(files.operations() + rng.u64(..60), Fault::Fails),
            2 => files.fault_at(files.operations() + rng.u64(..60), Fault::Full),
            _ => files.fault_at(files.operations() + rng.u64(..60), Fault::Stops),
        }
        for _ in 0..rng.usize(..80) {
            if !run.random_step(&mut rng) {
                // D5: the failure is permanent.
                assert!(run.opened.storage.poll().is_err());
                assert!(run.opened.storage.append(&batch(1, 1, 1)).is_err());
                assert!(run.opened.storage.save_state(View(9), View(9)).is_err());
                assert!(run.opened.storage.install(View(0), OpNumber(0), None, &[]).is_err());
                break;
            }
        }
        if rng.bool() {
            files.kill();
            if rng.bool() {
                run = restart(&files, Some(&run));
            } else {
                // The power fails during the next start.
                files.fault_at(files.operations() + rng.u64(..20), Fault::Stops);
                drop(open(&files));
            }
        }
        files.lose_power(&mut rng);
        run = restart(&files, Some(&run));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]
    #[test]
    fn crash_recovers_a_consistent_state(seed: u64) {
        check(seed);
    }
}
