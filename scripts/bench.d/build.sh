# shellcheck shell=bash
# The release builds of the benchmarks. Source this file at the root of the tree.

# The packages and features never vary, so all benchmarks measure the same binaries and none rebuilds them.
packages=(-p paxos-demo -p bench --features 'bench/etcd,bench/openraft')

# build PROGRAM...
build() {
    cargo build --release "${packages[@]}" "${@/#/--bin=}"
}

# build_commit TREE COMMIT CARGO_OPTION...: checks out COMMIT in the clone TREE and builds it there.
build_commit() {
    local hash
    hash=$(git rev-parse --verify --quiet "$2^{commit}") || {
        echo "error: --against $2: there is no such commit here; git log --oneline names them" >&2
        exit 2
    }
    [ -d "$1/.git" ] || git clone --quiet --shared --no-checkout . "$1"
    git -C "$1" checkout --quiet --force --detach "$hash"
    (cd "$1" && CARGO_TARGET_DIR=$1/target cargo build --release "${@:3}")
}
