# shellcheck shell=bash
# Downloads Debian's packages for amd64 and arm64, with package lists of its own. The machine's sources stay as they are.

debian_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/debian")

# debian_apt TOOL ARGUMENT...: runs apt-get or apt-cache on a system with no packages installed.
debian_apt() {
    "$1" -o "Dir=$debian_dir" -o "Dir::State::status=$debian_dir/var/lib/dpkg/status" -o APT::Sandbox::User=root \
        -o Acquire::Languages=none -o APT::Architectures=amd64,arm64 "${@:2}"
}

debian_update() {
    mkdir -p "$debian_dir"/{etc/apt/preferences.d,var/lib/apt/lists/partial,var/cache/apt/archives/partial,var/lib/dpkg}
    touch "$debian_dir/var/lib/dpkg/status"
    local key=signed-by=/usr/share/keyrings/debian-archive-keyring.gpg mirror=${DEBIAN_MIRROR:-http://deb.debian.org}
    cat >"$debian_dir/etc/apt/sources.list" <<LIST
deb [$key arch=amd64] $mirror/debian bullseye main
deb [$key] $mirror/debian bookworm main
deb [$key] $mirror/debian-security bookworm-security main
deb [$key] $mirror/debian trixie-backports main
LIST
    # The lists of an earlier run may still do.
    debian_apt apt-get -q -o APT::Update::Error-Mode=any update >"$debian_dir/log" 2>&1 ||
        { echo "warning: cannot update Debian's package lists:" && tail -3 "$debian_dir/log"; } >&2
}

# debian_unpack DIRECTORY PACKAGE...: creates DIRECTORY with the packages' files, or leaves it absent.
debian_unpack() (
    local root=$1 package
    rm -rf "$root" "$root.partial" && mkdir -p "$root.partial/root" && cd "$root.partial" || return
    debian_apt apt-get -q download "${@:2}" >log 2>&1 || { tail -5 log >&2 && return 1; }
    for package in *.deb; do dpkg-deb -x "$package" root || return; done
    mv root "$root" && rm -r "$root.partial"
)

# debian_arm64_root: prints a directory with the libraries that aarch64 builds link to, and the tools of aarch64 guests.
debian_arm64_root() {
    local root=$debian_dir/arm64 wanted=(bash iproute2 util-linux busybox-static libgcc-s1 libelf-dev zlib1g-dev) packages
    if [ ! -d "$root" ]; then
        debian_update
        packages=$(debian_apt apt-get -o APT::Architecture=arm64 --simulate --no-install-recommends install "${wanted[@]}" |
            awk '$1 == "Inst" && /\[arm64\]\)/ { print $2 ":arm64" }')
        # shellcheck disable=SC2086 # one word per package
        debian_unpack "$root" ${packages:?cannot resolve the arm64 packages} || return
    fi
    echo "$root"
}
