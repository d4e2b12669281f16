//! A replica over OmniPaxos, with the command line of `paxos-demo replica`.

/// The same allocator as in `paxos-demo`, for a fair comparison.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    bench::harness::main(bench::omni::run)
}
