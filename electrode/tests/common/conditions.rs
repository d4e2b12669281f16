//! The conditions for `require!`. Each reports a skipped test if this host does not meet it.
#![allow(dead_code, unused_imports, reason = "each test binary uses only a part")]

pub use electrode_testkit::isolated;

use crate::common;

/// Skips the calling test unless all of the named conditions hold.
macro_rules! require {
    ($($condition:ident),+) => {
        if $(!crate::conditions::$condition())||+ {
            return;
        }
    };
}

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
