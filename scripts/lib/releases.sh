# shellcheck shell=bash disable=SC2034 # the scripts that source this file use its variables
# The released commits, and a directory in which to build them.

releases=(
    a601d3f  # 0.1.0
    f95738f  # 0.1.1, whose programs print 0.1.0
    7a7c6d0b # 0.1.2
    c4d90048 # 0.1.3, whose programs print 0.1.2
    034d666d # 0.1.4
    09c2914a # 0.1.5
    bea93fac # 0.1.6
    4d5239bc # 0.2.0
)
release_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/releases")

# resolve_commit NAME: prints the full hash.
resolve_commit() {
    git rev-parse --verify --quiet "$1^{commit}" || {
        echo "error: there is no commit $1 here; in a shallow clone, run git fetch --unshallow" >&2
        return 2
    }
}

# cargo_at COMMIT ARGUMENT...: runs Cargo on that commit's sources. All commits share their compiled dependencies.
cargo_at() {
    rm -rf "$release_dir/source"
    mkdir -p "$release_dir/source"
    # Fresh modification times tell Cargo that these are other sources.
    git archive "$1" | tar -x --touch -C "$release_dir/source"
    shift
    (
        cd "$release_dir/source" || exit
        # Old manifests lack today's settings for a quick build.
        export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_LTO=off CARGO_PROFILE_DEV_CODEGEN_UNITS=4
        CARGO_TARGET_DIR=$release_dir/target cargo --locked "$@"
    )
}
