# shellcheck shell=bash
# Rust toolchains that rustup has not installed, from conda-forge, and builds for aarch64 on an x86-64 host.

. scripts/lib/debian.sh

aarch64='aarch64-unknown-linux-gnu'
cross_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/cross")
minimum_rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
cross_toolchain=${ELECTRODE_CROSS_TOOLCHAIN:-$cross_dir/toolchain-$minimum_rust}

has_std() { [ -d "$(rustc --print target-libdir --target "$1")" ]; }

# use_conda_toolchain DIRECTORY [PACKAGE...]: installs the minimum Rust version if necessary, and puts it first in PATH.
use_conda_toolchain() {
    local packages=(rust "rust-std-$(rustc --print host-tuple)" "${@:2}")
    if [ ! -x "$1/bin/rustc" ]; then
        command -v micromamba >/dev/null || {
            echo "error: install micromamba, or add the toolchain or target with rustup: ${packages[*]} $minimum_rust" >&2
            return 1
        }
        # The dependencies would only add a C compiler.
        micromamba create --quiet --yes --no-deps --prefix "$1" --channel conda-forge "${packages[@]/%/=$minimum_rust}" || {
            echo "error: micromamba cannot install version $minimum_rust of ${packages[*]}; add the toolchain or target with rustup" >&2
            return 1
        }
    fi
    export PATH=$1/bin:$PATH
}

# conda-forge has no standard library for musl, so that is built from `rust-src`.
use_cross_toolchain() {
    use_conda_toolchain "$cross_toolchain" rust-src "rust-std-$aarch64" rust-std-aarch64-apple-darwin
}

# Prepares this shell for `cargo --target $aarch64`. libelf and zlib are linked statically, and their headers are the host's.
use_aarch64() {
    local root
    scripts/setup gcc-aarch64-linux-gnu:command:aarch64-linux-gnu-gcc libc6-dev-arm64-cross:file:/usr/aarch64-linux-gnu/lib/libc.a || return
    has_std $aarch64 || use_cross_toolchain || return
    root=$(debian_arm64_root) || return
    # Debian's directory also has a C library, which would shadow the cross compiler's.
    mkdir -p "$cross_dir/libraries" && cp -p "$root"/usr/lib/aarch64-linux-gnu/lib{elf,z}.a "$cross_dir/libraries" || return
    export LIBBPF_SYS_LIBRARY_PATH_aarch64_unknown_linux_gnu=$cross_dir/libraries
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
}
