//! Runs the adapter example, and compares the manual's excerpts with its source.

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

#[test]
fn manual_quotes_the_adapter_verbatim() {
    let lines = |text: &str| text.lines().map(|line| line.trim().to_owned()).collect::<Vec<_>>();
    let (manual, source) = (manual(), lines(include_str!("../../examples/adapter/adapter.rs")));
    let excerpts: Vec<_> =
        manual.split("```rust\n").skip(1).map(|rest| lines(rest.split_once("```").unwrap().0)).collect();
    assert!(excerpts.len() >= 5, "each duty has an excerpt");
    for excerpt in excerpts {
        assert!(source.windows(excerpt.len()).any(|window| window == excerpt), "{}", excerpt.join("\n"));
    }
}

fn manual() -> String {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/protocol.md")).unwrap()
}
