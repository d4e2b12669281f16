//! Follows the tutorial with real processes, through a rolling upgrade between its two builds.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use electrode_replica::Durability;

use super::{TestGroup, eventually};

const PAGE: &str = include_str!("../../docs/tutorial.md");
const FIRST: &str = include_str!("../../replica/examples/tutorial.rs");
const UPGRADED: &str = include_str!("../../replica/examples/tutorial-upgraded.rs");
const FIRST_BUILD: &str = env!("CARGO_BIN_EXE_tutorial-for-tests");
const UPGRADED_BUILD: &str = env!("CARGO_BIN_EXE_tutorial-upgraded-for-tests");

fn block(language: &str) -> &'static str {
    PAGE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

#[test]
fn page_shows_the_programs_that_are_run() {
    assert_eq!(block("rust"), FIRST);
    let mut program = FIRST.to_owned();
    for hunk in block("diff").split("@@\n") {
        let without = |sign| -> String {
            let kept = hunk.lines().filter(|line| !line.starts_with(sign));
            kept.map(|line| format!("{}\n", line.get(1..).unwrap_or_default())).collect()
        };
        program = program.replacen(&without('+'), &without('-'), 1);
    }
    assert_eq!(program, UPGRADED);
}

struct Terminal(Child, BufReader<ChildStdout>);

impl Terminal {
    fn run(testbed: &TestGroup, program: &str, args: &[&str]) -> Self {
        let mut command = Command::new(program);
        command.args(args).current_dir(testbed.root.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self(child, output)
    }

    fn enter(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
        let mut output = String::new();
        assert!(self.1.read_line(&mut output).unwrap() > 0, "the replica has exited");
        output.trim_end().into()
    }

    #[track_caller]
    fn expect(&mut self, line: &str, expected: &str) {
        eventually(|| {
            Some(self.enter(line)).filter(|output| !output.starts_with(expected)).map_or(Ok(()), Err)
        });
    }

    fn close(&mut self) {
        drop(self.0.stdin.take());
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn new_command_is_refused_until_the_last_member_is_upgraded() {
    let mut testbed = TestGroup::new(3, Durability::Disk);
    testbed.group.set_durability(Durability::Disk);
    testbed.group.save(&testbed.path("cluster.toml")).unwrap();
    let ids = ["0", "1", "2"];
    let mut terminals = ids.map(|id| Terminal::run(&testbed, FIRST_BUILD, &[id, "--bootstrap"]));
    terminals[0].expect("count home", "0");
    assert_eq!(terminals[0].enter("visit home"), "1");

    for (id, behind) in [(2, "[0, 1]"), (1, "[0]")] {
        terminals[id].close();
        terminals[id] = Terminal::run(&testbed, UPGRADED_BUILD, &[ids[id]]);
        terminals[id].expect("behind", behind);
        terminals[id].expect("reset home", "error: not applied: ");
    }
    // The leader is upgraded now, and replica 0 has come back with the old build.
    terminals[0].close();
    terminals[0] = Terminal::run(&testbed, FIRST_BUILD, &["0"]);
    terminals[2].expect("reset home", "error: not applied: the command needs upgraded members");
    terminals[0].expect("count home", "1");

    terminals[0].close();
    terminals[0] = Terminal::run(&testbed, UPGRADED_BUILD, &["0"]);
    terminals[2].expect("reset home", "0");
    terminals[0].expect("behind", "[]");

    terminals.iter_mut().for_each(Terminal::close);
    let mut quorum = ["1", "2"].map(|id| Terminal::run(&testbed, UPGRADED_BUILD, &[id]));
    quorum[0].expect("count home", "0");
    assert_eq!(["visit home", "reset home"].map(|line| quorum[0].enter(line)), ["1", "0"]);
}
