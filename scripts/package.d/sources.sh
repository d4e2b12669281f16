# shellcheck shell=bash disable=SC2154 # scripts/package sets the directories
# The source archives. The LGPL lets you distribute a statically linked program only with the library's source and the
# means to relink the program: see section 6 of version 2.1 (glibc), and section 4 of version 3 (libelf).

# lgpl_sources x86_64|aarch64: prints the Debian source packages of the LGPL libraries that are linked, as NAME=VERSION.
# shellcheck disable=SC2016 # dpkg-query expands these
lgpl_sources() {
    local root package
    if [ "$1" = x86_64 ]; then
        dpkg-query --show --showformat '${source:Package}=${source:Version}\n' libc6-dev:amd64 libelf-dev:amd64
        return
    fi
    # These packages are only unpacked, so dpkg does not know them.
    root=$(debian_arm64_root) || return
    for package in libc6-dev libelf-dev; do
        zcat "$root/usr/share/doc/$package/changelog.Debian.gz" | sed -nE '1s/^(\S+) \(([^)]+)\).*/\1=\2/p' | grep . || return
    done
}

# download_sources DIRECTORY NAME=VERSION...: downloads Debian's source packages.
download_sources() (
    local debian_dir=$debian_dir/sources suite
    local key=signed-by=/usr/share/keyrings/debian-archive-keyring.gpg mirror=${DEBIAN_MIRROR:-http://deb.debian.org}
    mkdir -p "$1" "$debian_dir"/{etc/apt/preferences.d,var/lib/apt/lists/partial,var/cache/apt,var/lib/dpkg} && cd "$1" || return
    touch "$debian_dir/var/lib/dpkg/status"
    # The libraries for aarch64 are from bookworm on every host.
    for suite in bookworm $(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release); do
        printf 'deb-src [%s] %s main\n' "$key" "$mirror/debian $suite" "$key" "$mirror/debian $suite-updates" \
            "$key" "$mirror/debian-security $suite-security"
    done | sort -u >"$debian_dir/etc/apt/sources.list"
    { debian_apt apt-get -q update; debian_apt apt-get -q source --download-only --only-source "${@:2}"; } >"$debian_dir/log" 2>&1 && return
    {
        tail -5 "$debian_dir/log"
        echo "error: cannot download the source packages ${*:2}"
        echo "Debian removes superseded versions: upgrade libc6-dev and libelf-dev, or for aarch64, delete ${debian_dir%/*}/arm64"
    } >&2
    return 1
)

# copy_program_sources DIRECTORY CRATE-LIST: copies this commit and the listed crates.
copy_program_sources() {
    local name crate_version file
    mkdir -p "$1"/{electrode,crates} && git archive HEAD | tar -x -C "$1/electrode" || return
    while read -r name crate_version _; do
        file=$(compgen -G "${CARGO_HOME:-$HOME/.cargo}/registry/cache/*/$name-${crate_version#v}.crate" | head -n 1)
        cp "${file:?no source of $name}" "$1/crates" || return
    done <"$2"
}
