//! Runs the adapter example, and compares its output with the manual.

#[path = "../../examples/adapter/main.rs"]
mod example;

#[test]
fn keeps_committed_values_across_leader_changes() {
    let mut out = Vec::new();
    let result = example::run(&mut out);
    let text = String::from_utf8(out).unwrap();
    result.unwrap_or_else(|e| panic!("{e}\n{text}"));
    assert!(manual().contains(&text), "docs/protocol.md must show this output:\n{text}");
}

fn manual() -> String {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/protocol.md")).unwrap()
}
