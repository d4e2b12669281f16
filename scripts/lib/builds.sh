# shellcheck shell=bash disable=SC2034 # the scripts that source this file use its variables
# Cargo options for builds that several scripts make.

# Everything that builds without eBPF. The benchmarks do not.
without_ebpf=(-p electrode -p electrode-raft -p electrode-replica -p electrode-store -p electrode-server -p paxos-demo
    -p electrode-fuzz -p electrode-specification -p electrode-tests -p electrode-library-tests -p electrode-unit-tests --no-default-features
    --features 'electrode-tests/program,electrode-library-tests/fabric,electrode-unit-tests/simulation')

# For a variant of the workspace that runs no search. Unlike another profile, this reuses the dependencies of the test build.
unoptimized=()
for package in electrode electrode-fuzz electrode-replica electrode-specification electrode-store; do
    unoptimized+=(--config "profile.dev.package.$package.opt-level=0")
done
