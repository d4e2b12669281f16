//! Skips tests that need privileges. Other test binaries include this file too.

/// Returns whether virtual hosts can be created, and otherwise reports a skip. With `ELECTRODE_REQUIRE_EBPF=1`, a skip panics.
pub fn privileged(test: &str) -> bool {
    let Err(reason) = electrode::fabric::available() else { return true };
    electrode_testkit::skip(test, reason);
    false
}
