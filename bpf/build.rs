//! Compiles the programs and generates their skeletons into `OUT_DIR`.

use std::{env, path::PathBuf};

use libbpf_cargo::SkeletonBuilder;

/// The source file and the skeleton file of each BPF object.
const OBJECTS: [(&str, &str); 2] =
    [("src/electrode.bpf.c", "electrode.skel.rs"), ("src/faults.bpf.c", "faults.skel.rs")];

fn main() {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    // Debian keeps <asm/types.h> in the multiarch folder, which the bpf target does not search.
    // The host's copy also works for a cross build, because the programs only use fixed-size types from it.
    let multiarch = format!("/usr/include/{}-linux-gnu", env::consts::ARCH);
    for (source, skeleton) in OBJECTS {
        let result = SkeletonBuilder::new()
            .source(source)
            // BPF CPU v3 provides compare-and-swap and 32-bit ALU instructions.
            .clang_args(["-mcpu=v3", "-Wall", "-Werror", "-Wno-unused-function", "-idirafter", &multiarch])
            .build_and_generate(out.join(skeleton));
        if let Err(error) = result {
            panic!(
                "cannot compile {source}: {error:?}\nThe eBPF programs need clang (apt-get install clang \
                 libelf-dev zlib1g-dev pkg-config make).\nTo build with UDP sockets only, use \
                 --no-default-features."
            );
        }
    }
    println!("cargo:rerun-if-changed=src");
}
