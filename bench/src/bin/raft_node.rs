//! A replica over raft-rs and `electrode-raft`, with the command line of `paxos-demo replica`.

use bench::raft_rs::{Network, run};

fn main() -> std::process::ExitCode {
    bench::harness::main(|process| run(process, Network::Electrode))
}
