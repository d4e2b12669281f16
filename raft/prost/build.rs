//! Selects the code for raft-rs's `prost-codec`.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(prost_codec)");
    println!("cargo::rustc-cfg=prost_codec");
    println!("cargo::rerun-if-changed=build.rs");
}
