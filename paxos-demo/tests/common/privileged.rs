//! Which tests can run here. Tests of `bench` use this file, too.

/// Whether virtual hosts can be made: use as `if !privileged("name") { return; }`. A skip is shown; under
/// `ELECTRODE_REQUIRE_EBPF=1` it is a failure.
pub fn privileged(test: &str) -> bool {
    let Err(reason) = electrode::fabric::available() else { return true };
    electrode_testkit::skip(test, reason);
    false
}
