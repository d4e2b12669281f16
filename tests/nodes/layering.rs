//! Checks that each top-level module of the replica imports only the layers below it. Test code is exempt.

use std::fs;
use std::path::Path;

/// The layers, lowest first.
const LAYERS: &str = "ambient util memory_limits platform digest machine_id machine packed app wire config core storage client backup node \
                      simulate testing error_debug test_store internal lib";

/// The components of `node`, lowest first.
const NODE_LAYERS: &str = "app_thread clock addresses process_nodes memory environment reachability dns settings key_source local metrics driver runtime admin startup handle builder mod";

fn rank(module: &str) -> Option<usize> {
    LAYERS.split(' ').position(|layer| layer == module)
}

/// Asserts that `is_allowed` accepts the module name after each occurrence of `prefix` in the files under `path`.
fn check(path: &Path, prefix: &str, is_allowed: &dyn Fn(&str) -> bool) {
    if path.file_stem().is_some_and(|stem| stem == "tests") {
        return;
    }
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .for_each(|entry| check(&entry.unwrap().path(), prefix, is_allowed));
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    let code = source.split("mod tests {").next().unwrap();
    if code.contains("\n#[test]") {
        return;
    }
    for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
        for import in line.split(prefix).skip(1) {
            let module = import.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            assert!(
                is_allowed(module),
                "{} imports a higher layer or the crate root: {line}",
                path.display()
            );
        }
    }
}

#[test]
fn modules_import_only_lower_layers() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../replica/src")).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if !module.starts_with('.') {
            let layer = rank(module).unwrap_or_else(|| panic!("add `{module}` to LAYERS"));
            // An import from the crate root ranks as `node`, the highest layer whose items the root re-exports.
            check(&path, "crate::", &|import| rank(import).or(rank("node")) <= Some(layer));
        }
    }
}

#[test]
fn node_components_import_only_lower_layers() {
    let rank = |module: &str| NODE_LAYERS.split(' ').position(|layer| layer == module).unwrap_or(usize::MAX);
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../replica/src/node")).unwrap() {
        let path = entry.unwrap().path();
        let layer = rank(path.file_stem().unwrap().to_str().unwrap());
        check(&path, "crate::node::", &|import| rank(import) <= layer);
        if path.is_file() {
            check(&path, "super::", &|import| rank(import) <= layer);
        }
    }
}
