//! The build script, which defines two `cfg` options:
//!
//! - `ebpf`: the feature of that name is enabled, and the target is Linux.
//! - `portable`: Linux's socket extensions are not used. `ELECTRODE_PORTABLE=1` selects this on Linux, for `scripts/targets`.

use std::env;

fn main() {
    println!("cargo::rustc-check-cfg=cfg(ebpf, portable)");
    println!("cargo::rerun-if-env-changed=ELECTRODE_PORTABLE");
    let os = env::var("CARGO_CFG_TARGET_OS").expect("Cargo sets it");
    let wants_ebpf = env::var_os("CARGO_FEATURE_EBPF").is_some();
    let wants_portable = env::var_os("ELECTRODE_PORTABLE").is_some_and(|value| value == "1");
    match (os.as_str(), wants_ebpf, wants_portable) {
        ("linux", false, false) => {}
        ("linux", true, false) => println!("cargo::rustc-cfg=ebpf"),
        ("linux", true, true) => println!("cargo::error=ELECTRODE_PORTABLE=1 excludes the feature `ebpf`"),
        ("linux" | "macos", ..) => println!("cargo::rustc-cfg=portable"),
        _ => println!("cargo::error=Electrode supports Linux and macOS, not {os}"),
    }
}
