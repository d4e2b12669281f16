# shellcheck shell=bash disable=SC2154 # scripts/package sets the directories and `version`
# The packaged crates, and what their dependents and docs.rs do with them. Cargo's patches stand in for crates.io.

crates=(electrode-bpf electrode electrode-replica electrode-raft electrode-store electrode-server paxos-demo)

unpacked() { echo "$outside/packages/$1-$version"; }

package_crates() {
    local name
    rm -f "$dist"/*.crate
    cargo package --quiet --locked --no-verify --target-dir "$builds" "${crates[@]/#/--package=}" || return
    # Cargo cannot lock this package's dependencies until `electrode` is published.
    cargo package --quiet --no-verify --exclude-lockfile --target-dir "$builds" --manifest-path raft/prost/Cargo.toml || return
    mkdir -p "$outside/packages/.cargo"
    for name in "${crates[@]}" electrode-raft-prost; do
        cp "$builds/package/$name-$version.crate" "$dist" && tar -xzf "$dist/$name-$version.crate" -C "$outside/packages" || return
        [ -s "$(unpacked "$name")/LICENSE-MIT" ] || { echo "error: $name has no licence file" >&2 && return 1; }
        echo "patch.crates-io.$name.path = '$(unpacked "$name")'" >>"$outside/packages/.cargo/config.toml"
    done
}

# Prepares this shell to build outside the checkout, without its settings.
leave_checkout() {
    export CARGO_TARGET_DIR=$builds/target CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
    mkdir -p "$1" && cd "$1" || return
}

# new_dependent DIRECTORY SOURCE CRATE...: creates a project that depends on the crates, and enters it.
new_dependent() {
    local name from="version = '=$version'"
    [ "$2" = packages ] || from="git = 'file://$tree', rev = '$(git -C "$tree" rev-parse HEAD)'"
    leave_checkout "$outside/$2/$1" && mkdir -p src/bin && touch src/lib.rs || return
    printf '%s\n' "package = { name = '$1', edition = '2024' }" '[dependencies]' "serde = { version = '1', features = ['derive'] }" >Cargo.toml
    for name in "${@:3}"; do echo "$name = { $from }" >>Cargo.toml; done
}

# readme_example PAGE: prints the first Rust program of a README in the checkout.
readme_example() { awk '/^```/ { inside = /rust/ && ++seen == 1; next } inside' "$tree/$1"; }

# test_source packages|git
test_source() (
    local programs=$outside/$1/bin server=(--path "$(unpacked paxos-demo)") elecctl=(--path "$(unpacked electrode)")
    if [ "$1" = git ]; then
        server=(--git "file://$tree" --rev "$(git rev-parse HEAD)" paxos-demo)
        elecctl=("${server[@]:0:4}" electrode)
    fi
    new_dependent examples "$1" electrode electrode-replica electrode-raft || return
    readme_example replica/README.md >src/bin/counter.rs && readme_example electrode/README.md >src/bin/leader.rs &&
        cp "$tree/scripts/package.d/follower.rs" src/bin &&
        cargo build --quiet && mkdir "$programs" && cp "$CARGO_TARGET_DIR"/debug/{counter,leader,follower} "$programs" &&
        cargo install --quiet --debug --root "$outside/$1" "${server[@]}" &&
        cargo install --quiet --debug --root "$outside/$1" "${elecctl[@]}" &&
        "$tree/scripts/package.d/hosts" "$programs" examples server &&
        new_dependent prost "$1" electrode-raft-prost && echo 'pub use electrode_raft::Node;' >src/lib.rs && cargo check --quiet
)

# fails_with PATTERN VARIABLE=VALUE...: the current project must fail to build in this environment, with that message.
fails_with() {
    if env "${@:2}" cargo check --quiet 2>log || ! grep -q -e "$1" log; then
        cat log && echo "error: expected a failure that mentions $1" >&2 && return 1
    fi
}

test_tools() (
    # wrapper NAME COMMAND
    wrapper() { printf '#!/bin/sh\n%s\n' "$2" >"bin/$1" && chmod +x "bin/$1"; }
    new_dependent tools packages electrode-bpf && mkdir bin || return
    export PATH=$PWD/bin:$PATH
    unset ELECTRODE_BPF_WERROR
    wrapper rustfmt 'exit 1'
    wrapper stricter-clang 'exec clang -Wconversion "$@"'
    wrapper headerless-clang 'exec clang -nostdinc "$@"'
    wrapper old-clang 'echo 11.0.1'
    ELECTRODE_CLANG=stricter-clang cargo check --quiet &&
        fails_with -Werror ELECTRODE_CLANG=stricter-clang ELECTRODE_BPF_WERROR=1 &&
        fails_with 'package .clang' ELECTRODE_CLANG=absent-clang &&
        fails_with 'package .clang' ELECTRODE_CLANG=old-clang &&
        fails_with 'package .linux-libc-dev' ELECTRODE_CLANG=headerless-clang
)

test_minimum_rust() (
    local toolchain
    if toolchain=$(rustup toolchain list 2>/dev/null | grep -om 1 "^${minimum_rust}[.-][^ ]*"); then
        export RUSTUP_TOOLCHAIN=$toolchain
    else
        use_conda_toolchain "$cross_dir/rust-$minimum_rust" || return
    fi
    rustc --version | grep "^rustc $minimum_rust\." || return
    new_dependent minimum packages "${crates[@]}" &&
        cargo check --quiet --features electrode-raft/tokio &&
        new_dependent minimum-prost packages electrode-raft-prost && cargo check --quiet
)

# Prints the options that docs.rs derives from the manifest in the current directory, one per line.
docs_rs_options() {
    python3 -c '
import tomllib
with open("Cargo.toml", "rb") as manifest:
    settings = tomllib.load(manifest)["package"]["metadata"]["docs"]["rs"]
features = ",".join(settings.get("features", []))
print(f"--features={features}", "--", "--cfg=docsrs", "-Dwarnings", *settings.get("rustdoc-args", []), sep="\n")'
}

test_documentation() (
    local name options
    for name in "${crates[@]}" electrode-raft-prost; do
        leave_checkout "$(unpacked "$name")" && cargo fetch --quiet || return
        mapfile -t options < <(docs_rs_options)
        # docs.rs has a nightly toolchain.
        # shellcheck disable=SC2016 # the inner shell expands these
        DOCS_RS=1 RUSTC_BOOTSTRAP=${name//-/_} unshare --mount --net bash -ec '
            for sources in "$1" "$2"; do mount --bind -o ro "$sources" "$sources"; done
            cd "$PWD" && exec cargo rustdoc --quiet --offline --lib "${@:3}"
        ' bash "$outside/packages" "${CARGO_HOME:-$HOME/.cargo}/registry/src" "${options[@]}" || return
    done
)
