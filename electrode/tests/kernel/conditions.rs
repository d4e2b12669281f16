//! The conditions for `require!`. Each reports a skipped test if this host does not meet it.

pub use electrode_testkit::isolated;

use crate::common;

pub fn root() -> bool {
    common::privileged(&test_name())
}

pub fn tcx() -> bool {
    skip_unless(common::has_tcx(), "no tcx before 6.6")
}

pub fn two_cpus() -> bool {
    skip_unless(common::hosts::cpus().len() >= 2, "needs two CPUs")
}

fn skip_unless(condition: bool, reason: &str) -> bool {
    if !condition {
        common::skip(&test_name(), reason);
    }
    condition
}

/// Returns the current test's name, which the harness uses as the thread name.
fn test_name() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}
