//! Extracts settings from the files in `deploy/`, so that the tests use the shipped configuration.

const MANIFEST: &str = include_str!("../../../deploy/kubernetes.yaml");
const CONTAINERFILE: &str = include_str!("../../../deploy/Containerfile");

/// Returns the value of the first `key: value` line in the manifest.
pub fn value(key: &str) -> &'static str {
    MANIFEST.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": ")).expect(key)
}

/// The lines that are nested under `header`, without their indentation.
fn block(header: &str) -> impl Iterator<Item = &'static str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = MANIFEST.lines().filter(|line| !line.is_empty());
    let depth = indent(lines.find(|line| line.trim() == header).expect(header));
    lines.take_while(move |line| indent(line) > depth).map(str::trim)
}

pub fn cluster_toml() -> String {
    block("cluster.toml: |").flat_map(|line| [line, "\n"]).collect()
}

pub fn args() -> Vec<&'static str> {
    block("args:").map(|line| line.strip_prefix("- ").unwrap()).collect()
}

pub fn port(name: &str) -> u16 {
    value(&format!("- {{ name: {name}, containerPort")).trim_end_matches(" }").parse().unwrap()
}

/// The path and port of the `liveness` or `readiness` probe.
pub fn probe(kind: &str) -> (&'static str, u16) {
    let fields =
        block(&format!("{kind}Probe:")).find_map(|line| line.strip_prefix("httpGet: { path: ")).unwrap();
    let (path, name) = fields.trim_end_matches(" }").split_once(", port: ").unwrap();
    (path, port(name))
}

/// The container's capabilities, in the syntax of `setpriv`.
pub fn bounding_set() -> String {
    format!("-all,+{}", value("add").trim_matches(['[', ']']).to_lowercase().replace(", ", ",+"))
}

/// The executable's capabilities, in the syntax of `setcap`.
pub fn file_capabilities() -> &'static str {
    CONTAINERFILE.lines().find_map(|line| line.strip_prefix("RUN setcap ")?.split(' ').next()).unwrap()
}

#[test]
fn process_variant_only_adds_to_the_manifest() {
    let mut variant = include_str!("../../../deploy/kubernetes-process.yaml").lines();
    for line in MANIFEST.replace(r#"durability = "disk""#, r#"durability = "process""#).lines() {
        assert!(variant.any(|other| other == line), "the variant lacks: {line}");
    }
}
