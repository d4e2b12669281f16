//! Tests dropping capabilities while threads start and exit. `drop_all` scans /proc and signals each thread.
//! A new thread inherits the capabilities of its parent, which may not have been signalled yet.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use electrode::privileges;

const NONE: &str = "0000000000000000";
/// The maximum length of the chain in which each thread spawns the next and exits. It ends early after `drop_all`.
const CHAIN_LENGTH: u32 = 5000;
/// The number of idle threads. They slow down each scan, so that the chain's current thread exits during the scan.
const IDLE_THREADS: usize = 100;
/// The number of child processes to run. A process can drop its capabilities only once, so each has one chance to hit the race.
const PROCESSES: u32 = 8;

fn permitted() -> String {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("CapPrm:")).expect("the field");
    line.trim().to_owned()
}

static STARTED: AtomicU32 = AtomicU32::new(0);
/// Set once `drop_all` has returned.
static DROPPED: AtomicBool = AtomicBool::new(false);

/// Spawns the next thread. The last one waits for `drop_all` and reports its capabilities.
fn spawn_chain(remaining: u32, sender: Sender<String>) {
    STARTED.fetch_add(1, Ordering::Relaxed);
    if remaining == 0 || DROPPED.load(Ordering::Acquire) {
        while !DROPPED.load(Ordering::Acquire) {
            std::thread::sleep(Duration::from_millis(1));
        }
        sender.send(permitted()).unwrap();
        return;
    }
    std::thread::spawn(move || spawn_chain(remaining - 1, sender));
}

#[test]
#[ignore = "child process of another test"]
fn child_with_thread_churn() {
    if std::env::var_os("ELECTRODE_TEST_CHURN").is_none() {
        return;
    }
    for _ in 0..IDLE_THREADS {
        std::thread::spawn(std::thread::park);
    }
    let (sender, receiver) = channel();
    std::thread::spawn(move || spawn_chain(CHAIN_LENGTH, sender));
    // The race needs the chain to be running.
    while STARTED.load(Ordering::Relaxed) < CHAIN_LENGTH / 10 {
        std::thread::yield_now();
    }
    // On a busy machine, the chain can outlast the time limit of `drop_all`, which then reports that it is not sure.
    // The chain is finite, so a later call succeeds. Only a success that missed a thread is wrong.
    while let Err(error) = privileges::drop_all() {
        assert!(error.to_string().contains("faster than they can be inspected"), "{error}");
    }
    DROPPED.store(true, Ordering::Release);
    // A missed thread would have passed its capabilities down the chain.
    assert_eq!(receiver.recv().unwrap(), NONE);
}

#[test]
fn threads_that_start_meanwhile_are_not_missed() {
    require!(root);
    for process in 0..PROCESSES {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(electrode_testkit::single_test_args("thread_churn::child_with_thread_churn"))
            .env("ELECTRODE_TEST_CHURN", "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "process {process}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(text.contains("1 passed"), "{text}");
    }
}
