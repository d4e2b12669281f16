//! The `visits` example: three processes, one of which is killed.

use std::path::PathBuf;
use std::process::Command;

/// Returns the executable of one of the replica's examples. Cargo has no variable that names it.
pub fn example_program(name: &str) -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let found = tests.ancestors().map(|dir| dir.join("examples").join(name)).find(|path| path.is_file());
    found.expect("build the example: cargo build -p electrode-replica --examples")
}

#[test]
fn three_processes_count_every_visit_once() {
    let run = Command::new(example_program("visits")).output().unwrap();
    let text = String::from_utf8(run.stdout).unwrap();
    assert!(run.status.success(), "{text}\n{}", String::from_utf8_lossy(&run.stderr));
    assert!(
        text.contains("member 0 is killed") && text.ends_with("index.html was visited 10 times\n"),
        "{text}"
    );
}
