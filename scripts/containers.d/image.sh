# shellcheck shell=bash disable=SC2154
# Builds the image from deploy/Containerfile.

default_image() { sed -n "s/^ARG $1=//p" deploy/Containerfile; }

# Makes a base image from Debian's archive, and one that also expects this host's Rust toolchain at /opt/rust.
bootstrap_images() {
    echo "== no image registry is reachable: running debootstrap"
    debootstrap --variant=minbase bookworm "$work/root" >"$work/debootstrap.log" 2>&1 || fail "see $work/debootstrap.log"
    rm -f "$work"/root/var/cache/apt/archives/*.deb
    tar -C "$work/root" -cf "$work/root.tar" .
    local path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    podman import --quiet --change "ENV PATH=/opt/rust/bin:$path" --change 'ENV CARGO_HOME=/opt/cargo' \
        --change 'ENV CARGO_NET_OFFLINE=true' --change 'ENV CARGO_BUILD_BUILD_DIR=/opt/build' "$work/root.tar" localhost/electrode-build
    podman import --quiet --change "ENV PATH=$path" "$work/root.tar" localhost/electrode-base
    rm -rf "$work/root" "$work/root.tar"
}

build_image() {
    local options=() file=deploy/Containerfile context=.
    if ! podman image exists localhost/electrode-base; then
        podman pull --quiet "$(default_image BASE_IMAGE)" >"$work/pull.log" 2>&1 || bootstrap_images
    fi
    ! podman image exists localhost/electrode-base || options=(--build-arg BASE_IMAGE=localhost/electrode-base)
    if [ -n "$program" ]; then
        context=$work/context file=$work/context/Containerfile
        install -D "$program" "$context/paxos-demo"
        sed -e '/ AS build$/,/^$/d' -e 's/^COPY --from=build [^ ]*/COPY paxos-demo/' deploy/Containerfile >"$file"
    elif podman image exists localhost/electrode-base; then
        cargo fetch --quiet --locked
        mkdir -p "$store/build"
        options+=(--build-arg BUILD_IMAGE=localhost/electrode-build
            --volume "$(rustc --print sysroot):/opt/rust:ro" --volume "$store/build:/opt/build"
            --volume "${CARGO_HOME:-$HOME/.cargo}/registry:/opt/cargo/registry")
    fi
    echo "== building the image; the log is $store/build.log"
    podman build --network host --cgroup-parent "/$cgroup" --layers "${options[@]}" -f "$file" -t "$image" "$context" \
        >"$store/build.log" 2>&1 || { tail -n 30 "$store/build.log" >&2 && fail "the image does not build"; }
}
