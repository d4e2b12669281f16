//! Test tiers, skips, waits and process isolation for the tests of this workspace. See `CONTRIBUTING.md`.
//!
//! The default tier is the quick test run. The release tier (`scripts/test --full`) adds slow tests and uses larger sizes.

use std::env;
use std::fmt::{Debug, Display};
use std::fs::OpenOptions;
use std::io::Write;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Set to 1 by `scripts/test --full`.
const FULL: &str = "ELECTRODE_TEST_FULL";
/// Environment variable that, when set to 1, turns every skipped test into a failure.
const REQUIRE: &str = "ELECTRODE_REQUIRE_EBPF";
/// Environment variable with the path of a file that collects the skips. It exists because cargo-nextest
/// hides the output of tests that pass.
const SKIP_LOG: &str = "ELECTRODE_TEST_SKIP_LOG";
/// Set by `scripts/search` to the first seed of a turn.
const FIRST_SEED: &str = "ELECTRODE_FIRST_SEED";
/// Set to 1 in the child that [`isolated`] starts.
const ISOLATED: &str = "ELECTRODE_TEST_ISOLATED";

fn is_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| value == "1")
}

/// Whether the tests run at the sizes of the release tier.
pub fn is_release_tier() -> bool {
    is_set(FULL)
}

/// Chooses a size, such as a number of seeds or a duration, for the current tier.
pub fn by_tier<T>(default: T, full: T) -> T {
    if is_release_tier() { full } else { default }
}

/// Returns as many seeds as the current tier runs. They start at 0, unless `scripts/search` runs the test.
///
/// # Panics
///
/// If `ELECTRODE_FIRST_SEED` is not a number.
pub fn seeds(default: u64, full: u64) -> Range<u64> {
    let first =
        env::var(FIRST_SEED).map_or(0, |seed| seed.parse().expect("ELECTRODE_FIRST_SEED is a number"));
    first..first + by_tier(default, full)
}

/// Whether [`seeds`] returns random seeds. Unlike the fixed ones, they need not reach every case that a test expects.
pub fn is_search() -> bool {
    env::var_os(FIRST_SEED).is_some()
}

/// Calls `poll` until it returns a value.
///
/// # Panics
///
/// After `timeout`.
#[track_caller]
pub fn wait_for<T>(what: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    retry(timeout, || poll().ok_or(what))
}

/// Like [`wait_for`], but the panic shows the last error of `attempt`.
#[track_caller]
pub fn retry<T, E: Debug>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    // A short wait ends promptly, and a long one takes little CPU time from other tests.
    let (started, mut pause) = (Instant::now(), Duration::from_micros(250));
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(started.elapsed() < timeout, "still waiting after {timeout:?}: {error:?}"),
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(10));
    }
}

/// Reports that this machine cannot run `test`.
///
/// # Panics
///
/// If `ELECTRODE_REQUIRE_EBPF=1` forbids skips.
pub fn skip(test: &str, reason: impl Display) {
    assert!(!is_set(REQUIRE), "{test} must not be skipped ({REQUIRE}=1): {reason}");
    report_skip(test, reason);
}

/// Reports that the calling test needs an optional part of the kernel, such as a kind of network device.
///
/// `ELECTRODE_REQUIRE_EBPF=1` allows this skip, because `scripts/kernels` runs the test on kernels that have the part.
pub fn skip_on_this_kernel(missing: impl Display) {
    report_skip(&test_name(), format_args!("{missing}; scripts/kernels runs it"));
}

fn report_skip(test: &str, reason: impl Display) {
    let line = format!("SKIPPED {test}: {reason}").replace('\n', " ") + "\n";
    let written = match env::var_os(SKIP_LOG) {
        Some(path) => {
            OpenOptions::new().append(true).open(path).and_then(|mut log| log.write_all(line.as_bytes()))
        }
        // The test harness would capture `eprintln!`.
        None => std::io::stderr().write_all(line.as_bytes()),
    };
    written.expect("cannot report the skip");
}

/// Skips the rest of the calling test unless it can create virtual hosts. The caller needs `electrode` with the feature `fabric`.
#[macro_export]
macro_rules! require_root {
    () => {
        if !$crate::has_root!() {
            return;
        }
    };
}

/// Like [`require_root!`], but evaluates to whether the test can run instead of returning from it.
#[macro_export]
macro_rules! has_root {
    () => {
        $crate::check_root(::electrode::fabric::available)
    };
}

/// Returns whether this process has the capabilities for privileged tests and `probe` succeeds. Otherwise it
/// reports the calling test as skipped. The first call decides for the whole process.
pub fn check_root<E: Display>(probe: impl FnOnce() -> Result<(), E>) -> bool {
    static SKIP_REASON: OnceLock<Option<String>> = OnceLock::new();
    let reason = SKIP_REASON.get_or_init(|| match missing_capability() {
        Some(name) => Some(format!("no {name}: run as root")),
        None => probe().err().map(|error| error.to_string()),
    });
    if let Some(reason) = reason {
        skip(&test_name(), reason);
    }
    reason.is_none()
}

fn missing_capability() -> Option<&'static str> {
    let effective = effective_capabilities();
    let required = [("CAP_NET_ADMIN", 12), ("CAP_SYS_ADMIN", 21)];
    required.into_iter().find(|(_, bit)| effective & (1 << bit) == 0).map(|(name, _)| name)
}

fn effective_capabilities() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:")).expect("CapEff in status");
    u64::from_str_radix(line.trim(), 16).expect("CapEff is hexadecimal")
}

/// Returns the full name of the calling test. This relies on the test harness naming each thread after its test.
pub fn test_name() -> String {
    std::thread::current().name().expect("not called from the test's own thread").to_owned()
}

/// Arguments that make this test binary run only `test`, even if it is ignored.
pub fn single_test_args(test: &str) -> [String; 4] {
    ["--exact", test, "--include-ignored", "--nocapture"].map(str::to_owned)
}

/// Gives the calling test a process of its own. Begin the test with `if !isolated() { return; }`.
///
/// A test needs isolation if it counts the threads, descriptors, children or memory of its process, or if
/// closing a descriptor must take effect at once. In a shared process, a child forked by another test holds a
/// copy of the descriptor until it calls `exec`.
///
/// cargo-nextest isolates every test, so this returns true. Under `cargo test` it runs the test in a child process and
/// returns false.
///
/// # Panics
///
/// If the test fails in the child.
#[must_use]
pub fn isolated() -> bool {
    if is_set(ISOLATED)
        || env::var_os("NEXTEST_EXECUTION_MODE").is_some_and(|mode| mode == "process-per-test")
    {
        return true;
    }
    let child = Command::new(env::current_exe().expect("cannot find the test binary"))
        .args(single_test_args(&test_name()))
        .env(ISOLATED, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("cannot start the test binary");
    let output = String::from_utf8_lossy(&child.stdout);
    assert!(
        child.status.success() && output.contains("ok. 1 passed"),
        "failed in its own process:\n{output}"
    );
    false
}

/// A child process that is killed on drop.
pub struct KillOnDrop(pub std::process::Child);

impl KillOnDrop {
    /// Returns whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    /// Waits for the process to exit.
    pub fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process to exit", Duration::from_secs(60), || self.0.try_wait().unwrap()).code()
    }

    /// Sends SIGTERM and asserts a clean exit.
    pub fn terminate(mut self) {
        // SAFETY: `kill` takes no pointers.
        assert_eq!(unsafe { libc::kill(self.0.id() as i32, libc::SIGTERM) }, 0);
        assert_eq!(self.exit_code(), Some(0));
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
