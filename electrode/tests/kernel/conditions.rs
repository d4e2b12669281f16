//! The conditions for `require!`. Each reports a skipped test if this host does not meet it.

pub use electrode_testkit::isolated;

use crate::common;

pub fn root() -> bool {
    electrode_testkit::has_root!()
}

pub fn tcx() -> bool {
    skip_unless(common::has_tcx(), "no tcx before 6.6")
}

pub fn two_cpus() -> bool {
    skip_unless(common::hosts::cpus().len() >= 2, "needs two CPUs")
}

fn skip_unless(condition: bool, reason: &str) -> bool {
    if !condition {
        electrode_testkit::skip(&electrode_testkit::test_name(), reason);
    }
    condition
}
