//! Stress tests with two RX queues on two CPUs, while user space keeps pausing and resuming the eBPF
//! programs. A follower must read every op that it acknowledged from the kernel log, and a leader must count
//! every ack.
//!
//! The tests run for a total of four seconds, or one minute in the release tier. `ELECTRODE_HAMMER_SECONDS`
//! overrides the duration. No assertion depends on timing.

mod counters;
mod follower;
mod leader;
mod sender;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use electrode::config::Hook;
use electrode_testkit::by_tier;

/// The number of tests that share the duration: follower and leader, each at TC and XDP.
const TESTS: u32 = 4;

/// The number of sending CPUs. The eBPF programs run on the same CPUs.
const CPUS: usize = 2;

/// The tests run one at a time, because each needs both CPUs.
static CPU_LOCK: Mutex<()> = Mutex::new(());

fn run(hammer: fn(Hook, Duration), hook: Hook) {
    require!(root, two_cpus);
    let _cpus = CPU_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let seconds = std::env::var("ELECTRODE_HAMMER_SECONDS")
        .map_or(by_tier(4, 60), |text| text.parse().expect("ELECTRODE_HAMMER_SECONDS is a number"));
    hammer(hook, Duration::from_secs(seconds) / TESTS);
}

#[test]
fn follower_at_tc() {
    run(follower::hammer, Hook::Tc);
}

#[test]
fn follower_at_xdp() {
    run(follower::hammer, Hook::Xdp);
}

#[test]
fn leader_at_tc() {
    run(leader::hammer, Hook::Tc);
}

#[test]
fn leader_at_xdp() {
    run(leader::hammer, Hook::Xdp);
}
