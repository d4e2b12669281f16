//! A replica over OmniPaxos, with the command line of `paxos-demo replica`.

fn main() -> std::process::ExitCode {
    bench::harness::main(bench::omni::run)
}
