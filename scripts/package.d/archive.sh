# shellcheck shell=bash disable=SC2154 # scripts/package sets the directories and `version`
# The server archives, whose programs are linked statically.

# copy_licences TARGET DIRECTORY: copies the licences of everything that the programs contain.
copy_licences() {
    local name crate_version source package std
    mkdir -p "$2" && cp -L LICENSE-MIT LICENSE-APACHE "$2" && cp bpf/LICENSE "$2/LICENSE-BPF" || return
    cargo tree --locked -p electrode-server -p electrode --target "$1" --edges normal,build --prefix none \
        --no-dedupe --format '{p} {l}' | grep -v -e "($tree" -e "^$" | sort -u >"$2/crates.txt" || return
    while read -r name crate_version _; do
        source=$(compgen -G "${CARGO_HOME:-$HOME/.cargo}/registry/src/*/$name-${crate_version#v}" | head -n 1)
        mkdir -p "$2/crates/$name-${crate_version#v}"
        # The subdirectories have the licences of bundled C libraries.
        (cd "${source:?no source of $name}" && find . -type f ! -path '*/.github/*' -iregex '.*/\(licen[cs]e\|copying\|copyright\|notice\)[^/]*' \
            -exec cp --parents -t "$2/crates/$name-${crate_version#v}" {} +) || return
    done <"$2/crates.txt"
    find "$2/crates" -type d -empty -delete
    # Not every toolchain installs the notices of its standard library.
    std=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
    [ ! -e "$std" ] || install -D -m 644 -t "$2/rust" "$std" || return
    for package in libc6 libgcc-s1 libelf1 zlib1g; do
        install -D -m 644 "/usr/share/doc/$package/copyright" "$2/debian/$package" || return
    done
    # Those files refer to these.
    cp /usr/share/common-licenses/{GPL-2,GPL-3,LGPL-2.1,LGPL-3} "$2/debian"
}

# write_completions DIRECTORY [EMULATOR]
write_completions() {
    local program
    mkdir -p "$1"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    for program in paxos-demo elecctl; do
        "${@:2}" "$1/bin/$program" completions bash >"$1/share/bash-completion/completions/$program" &&
            "${@:2}" "$1/bin/$program" completions zsh >"$1/share/zsh/site-functions/_$program" &&
            "${@:2}" "$1/bin/$program" completions fish >"$1/share/fish/vendor_completions.d/$program.fish" || return
    done
    grep -q transfer-leader "$1/share/bash-completion/completions/paxos-demo"
}

# run_without_libraries DIRECTORY [EMULATOR]: the server must resolve a host name and a user in a root that has no libraries,
# and whose name service configuration lists only a module that it lacks.
run_without_libraries() {
    local root=$outside/root-${1##*/}
    mkdir -p "$root"/{etc,proc,dev,tmp,data} && cp -r "$1/bin" "$root" && chown 65534 "$root/data" || return
    [ $# = 1 ] || cp "$(command -v "$2")" "$root/bin" || return
    printf '%s: systemd\n' passwd group hosts >"$root/etc/nsswitch.conf"
    echo 'electrode:x:65534:65534::/:' >"$root/etc/passwd"
    echo '127.0.0.1 member' >"$root/etc/hosts"
    printf '%s\n' 'group = 1' 'durability = "disk"' 'replicas = [{ index = 0, address = "member:7100" }]' >"$root/cluster.toml"
    # shellcheck disable=SC2016 # the inner shell expands these
    timeout --signal KILL 120 unshare --net --mount --pid --fork --kill-child --mount-proc="$root/proc" bash -ec '
        ip link set lo up
        for device in null random urandom; do touch "$1/dev/$device" && mount --bind "/dev/$device" "$1/dev/$device"; done
        server=(chroot "$1" /bin/paxos-demo)
        # The server cannot drop the privileges of a thread of the emulator, so the emulator starts without any.
        [ $# = 1 ] || server=(setpriv --no-new-privs chroot --userspec=65534:65534 "$1" "/bin/$2" /bin/paxos-demo)
        "${server[@]}" replica --id 0 --data-dir /data --bootstrap --backend udp --user electrode >/dev/null &
        until "${server[@]}" client put greeting hello 2>/dev/null; do kill -0 $! && sleep 0.1 || exit 1; done
        [ "$("${server[@]}" client get greeting)" = hello ]
    ' bash "$root" "${@:2}"
}

# pack NAME: packs that directory of the stage.
pack() {
    tar -czf "$outside/$1.tar.gz" -C "$outside/stage" --sort=name --owner=0 --group=0 --mtime="@$(git log -1 --format=%ct)" "$1"
}

# build_archive x86_64|aarch64
build_archive() (
    local target=$1-unknown-linux-gnu name=electrode-$version-$1-linux emulator=()
    local stage=$outside/stage/$name libraries root flags=
    local documents=$stage/share/doc/electrode
    rm -f "$dist/$name"{,-source}.tar.gz
    git diff --quiet HEAD || { echo "error: commit your changes, so that the source archive matches the programs" >&2 && return 1; }
    if [ "$1" = aarch64 ]; then
        use_aarch64 && scripts/setup qemu-user-static:command:qemu-aarch64-static || return
        emulator=(qemu-aarch64-static)
        # Link the glibc of Debian's arm64 port, because the cross compiler's copy gets no security updates.
        root=$(debian_arm64_root) && mkdir -p "$cross_dir/static" &&
            cp -p "$root"/usr/lib/aarch64-linux-gnu/*.[ao] "$cross_dir/static" || return
        flags="-L native=$cross_dir/static -C link-arg=-B$cross_dir/static"
    fi
    # shellcheck disable=SC2086 # one word per package
    libraries=$(lgpl_sources "$1") && download_sources "$stage-source/libraries" $libraries || return
    # Cargo does not link again when a system library changes.
    if [ "$(cat "$builds/$1/libraries" 2>/dev/null)" != "$libraries" ]; then
        rm -rf "${builds:?}/$1" && mkdir -p "$builds/$1" && echo "$libraries" >"$builds/$1/libraries" || return
    fi
    RUSTFLAGS="-C target-feature=+crt-static $flags --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo --remap-path-prefix=$builds=target" \
        CARGO_PROFILE_RELEASE_STRIP=symbols CARGO_TARGET_DIR=$builds/$1 \
        scripts/build-server --quiet --locked --target "$target" -p electrode --bins || return
    install -D -t "$stage/bin" "$builds/$1/server/$target/release"/{paxos-demo,elecctl} &&
        install -D -m 644 -t "$stage/lib/systemd/system" paxos-demo/systemd/electrode@.service &&
        write_completions "$stage" "${emulator[@]}" &&
        copy_licences "$target" "$documents" || return
    git rev-parse HEAD >"$documents/COMMIT"
    sed "s/@NAME@/$name/; s/@TARGET@/$target/" scripts/package.d/NOTICE >"$documents/NOTICE" &&
        copy_program_sources "$stage-source" "$documents/crates.txt" && cp -r "$documents"/{NOTICE,COMMIT,crates.txt,debian} "$stage-source" || return
    pack "$name-source" && pack "$name" &&
        tar -xzf "$outside/$name.tar.gz" -C "$outside" && run_without_libraries "$outside/$name" "${emulator[@]}" || return
    # User-mode emulation has no eBPF. scripts/kernels tests that on aarch64.
    [ "$1" = aarch64 ] || scripts/package.d/hosts "$outside/$name/bin" server || return
    mv "$outside/$name"{-source,}.tar.gz "$dist"
)
