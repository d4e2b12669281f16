//! The `visits` example: three processes, one of which is killed.

use std::process::Command;

#[test]
fn three_processes_count_every_visit_once() {
    let run = Command::new(env!("CARGO_BIN_EXE_visits-for-tests")).output().unwrap();
    let text = String::from_utf8(run.stdout).unwrap();
    assert!(run.status.success(), "{text}\n{}", String::from_utf8_lossy(&run.stderr));
    assert!(
        text.contains("member 0 is killed") && text.ends_with("index.html was visited 10 times\n"),
        "{text}"
    );
}
