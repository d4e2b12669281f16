//! Stress tests with two RX queues on two CPUs, while user space keeps freezing, draining and reopening the
//! gate. A follower must drain every op that it acknowledged, and a leader must count every ack.
//!
//! Together they run for four seconds, a minute in the full tier, or `ELECTRODE_HAMMER_SECONDS`. No assertion depends on timing.

mod counters;
mod follower;
mod leader;
mod sender;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::common::{privileged, skip};
use electrode::config::Hook;
use electrode_testkit::by_tier;

fn default_seconds() -> u64 {
    by_tier(4, 60)
}

/// Follower and leader, at both hooks.
const TESTS: u32 = 4;

/// The CPUs that send, and on which the programs run.
const CPUS: usize = 2;

/// The tests run one at a time, because each needs both CPUs.
static CPU_LOCK: Mutex<()> = Mutex::new(());

/// Returns `None` if the test must be skipped.
fn lock_cpus(test_name: &str) -> Option<MutexGuard<'static, ()>> {
    if !privileged(test_name) {
        return None;
    }
    if crate::common::hosts::cpus().len() < CPUS {
        skip(test_name, "needs two CPUs");
        return None;
    }
    Some(CPU_LOCK.lock().unwrap_or_else(PoisonError::into_inner))
}

fn time_per_test() -> Duration {
    let seconds = std::env::var("ELECTRODE_HAMMER_SECONDS");
    let seconds =
        seconds.map_or(default_seconds(), |text| text.parse().expect("ELECTRODE_HAMMER_SECONDS is a number"));
    Duration::from_secs(seconds) / TESTS
}

#[test]
fn follower_at_tc() {
    let Some(_cpus) = lock_cpus("a_follower_at_tc") else { return };
    follower::hammer(Hook::Tc, time_per_test());
}

#[test]
fn follower_at_xdp() {
    let Some(_cpus) = lock_cpus("a_follower_at_xdp") else { return };
    follower::hammer(Hook::Xdp, time_per_test());
}

#[test]
fn leader_at_tc() {
    let Some(_cpus) = lock_cpus("a_leader_at_tc") else { return };
    leader::hammer(Hook::Tc, time_per_test());
}

#[test]
fn leader_at_xdp() {
    let Some(_cpus) = lock_cpus("a_leader_at_xdp") else { return };
    leader::hammer(Hook::Xdp, time_per_test());
}
