//! The libFuzzer entry point, run by `scripts/fuzz`. `ELECTRODE_FUZZ_TARGET` selects the target, so one build serves all targets.
#![no_main]

use std::sync::LazyLock;

use electrode_fuzz::{Target, targets};

static TARGET: LazyLock<&'static Target> = LazyLock::new(|| {
    let name = std::env::var("ELECTRODE_FUZZ_TARGET").expect("ELECTRODE_FUZZ_TARGET names a target");
    targets::find(&name).unwrap_or_else(|| panic!("unknown target {name}"))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| (TARGET.run)(input));
