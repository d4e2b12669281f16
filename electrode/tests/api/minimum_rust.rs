//! Checks that no dependency in Cargo.lock needs a newer Rust than our `rust-version`.
//!
//! Clippy's `incompatible_msrv` lint covers the use of the standard library.

use std::process::Command;

use serde_json::Value;

/// Parses a version, treating `1.100` as `1.100.0`.
fn version(text: &str) -> Vec<u32> {
    let mut parts: Vec<u32> = text.split('.').map(|part| part.parse().expect("a version")).collect();
    parts.resize(3, 0);
    parts
}

#[test]
fn no_dependency_needs_newer_rust() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--locked", "--format-version", "1", "--all-features"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let msrv = version(env!("CARGO_PKG_RUST_VERSION"));
    let packages = metadata["packages"].as_array().unwrap();
    assert!(packages.len() > 100, "only {} packages", packages.len());
    let newer: Vec<_> = packages
        .iter()
        .filter(|p| p["rust_version"].as_str().is_some_and(|required| version(required) > msrv))
        .map(|p| format!("{} {} asks for {}", p["name"], p["version"], p["rust_version"]))
        .collect();
    assert!(newer.is_empty(), "rust-version is {}, but {newer:#?}", env!("CARGO_PKG_RUST_VERSION"));
}
