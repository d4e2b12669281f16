//! Compiles the programs and generates their skeletons into `OUT_DIR`.
//!
//! - `ELECTRODE_CLANG` names the compiler. The default is `clang`.
//! - `ELECTRODE_BPF_WERROR=1` makes its warnings fatal.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;

use libbpf_cargo::SkeletonBuilder;

/// The source file and the skeleton file of each BPF object.
const OBJECTS: [(&str, &str); 4] = [
    ("src/electrode.bpf.c", "electrode.skel.rs"),
    ("src/client_path.bpf.c", "client_path.skel.rs"),
    ("src/faults.bpf.c", "faults.skel.rs"),
    ("src/nic.bpf.c", "nic.skel.rs"),
];
const CLANG_MIN: u32 = 14;

fn main() {
    println!("cargo::rerun-if-changed=src");
    if let Err(message) = build() {
        let without_ebpf =
            "To build with UDP sockets only, set `default-features = false`, or pass --no-default-features.";
        message.lines().chain([without_ebpf]).for_each(|line| println!("cargo::error={line}"));
    }
}

fn setting(name: &str) -> Option<OsString> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var_os(name).filter(|value| !value.is_empty())
}

fn build() -> Result<(), String> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let clang = setting("ELECTRODE_CLANG").unwrap_or_else(|| "clang".into());
    // Debian keeps <asm/types.h> in the multiarch folder, which the bpf target does not search.
    // The host's copy also works for a cross build, because the programs only use fixed-size types from it.
    let multiarch = format!("/usr/include/{}-linux-gnu", env::consts::ARCH);
    // BPF CPU v3 provides compare-and-swap and 32-bit ALU instructions.
    let mut arguments = vec!["-mcpu=v3", "-Wall", "-Wno-unused-function", "-idirafter", &multiarch];
    if setting("ELECTRODE_BPF_WERROR").is_some_and(|value| value == "1") {
        // Linux 6.1 allows a call chain 512 bytes of stack, of which the other frames in the longest one take 160.
        arguments.extend(["-Werror", "-Wframe-larger-than=352"]);
    }
    check_clang(&clang, &arguments)?;
    for (source, skeleton) in OBJECTS {
        SkeletonBuilder::new()
            .source(source)
            .clang(&clang)
            .clang_args(&arguments)
            // An empty path skips formatting, which would fail with rustup's proxy for a rustfmt that is not installed.
            .rustfmt("")
            .build_and_generate(out.join(skeleton))
            .map_err(|error| format!("cannot compile {source}: {error:#}"))?;
    }
    Ok(())
}

/// Checks that `clang` can compile the programs. The error names the package that is missing.
fn check_clang(clang: &OsStr, arguments: &[&str]) -> Result<(), String> {
    let name = clang.display();
    let install = format!(
        "Install the package `clang` (version {CLANG_MIN} or later), or set ELECTRODE_CLANG to a compiler such as clang-19."
    );
    let output = Command::new(clang).arg("-dumpversion").output().map_err(|error| {
        format!("The eBPF programs need clang, but `{name}` cannot be run: {error}.\n{install}")
    })?;
    let version = String::from_utf8_lossy(&output.stdout);
    if version
        .trim()
        .split('.')
        .next()
        .and_then(|major| major.parse().ok())
        .is_none_or(|major: u32| major < CLANG_MIN)
    {
        return Err(format!("`{name}` reports the version `{}`.\n{install}", version.trim()));
    }
    let compiles = |more: &[&str]| {
        let empty_program = ["-target", "bpf", "-S", "-o", "-", "-x", "c", "/dev/null"];
        let output = Command::new(clang).args(arguments).args(more).args(empty_program).output();
        output.is_ok_and(|output| output.status.success())
    };
    if !compiles(&[]) {
        return Err(format!("`{name}` cannot compile for the BPF target.\n{install}"));
    }
    if !compiles(&["-include", "linux/bpf.h"]) {
        return Err(format!(
            "`{name}` cannot include <linux/bpf.h>.\n\
             Install the package `linux-libc-dev` (Fedora: `kernel-headers`; Alpine: `linux-headers`)."
        ));
    }
    Ok(())
}
