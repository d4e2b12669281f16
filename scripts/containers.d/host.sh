# shellcheck shell=bash disable=SC2154
# Keeps the container engines away from the host's own state.

podman() {
    command podman --root "$store/storage" --runroot /run/electrode-containers --runtime runc --cgroup-manager cgroupfs \
        --events-backend none --network-config-dir /run/electrode-networks "$@"
}

# Hides the directories in which the engines keep state. Call this in a new mount namespace.
isolate_mounts() {
    local resolver directory
    resolver=$(cat /etc/resolv.conf)
    for directory in /run /dev/shm /var/log /var/cache; do mount -t tmpfs tmpfs $directory; done
    # The file is often a link into /run.
    [ -e /etc/resolv.conf ] || install -D /dev/stdin "$(realpath -m /etc/resolv.conf)" <<<"$resolver"
    mkdir -p /run/lib/{upper,work}
    mount -t overlay overlay -o lowerdir=/var/lib,upperdir=/run/lib/upper,workdir=/run/lib/work /var/lib
    printf '[network]\nnetwork_backend = "netavark"\n' >/run/containers.conf
    export CONTAINERS_CONF=/run/containers.conf
}

remove_cgroups() {
    local directory
    for directory in /sys/fs/cgroup/"$cgroup" /sys/fs/cgroup/*/"$cgroup"; do
        # The last processes may still be exiting.
        [ ! -d "$directory" ] || find "$directory" -depth -type d -delete 2>/dev/null || { sleep 3 && find "$directory" -depth -type d -delete; }
    done
}

# install_files PACKAGE:FILE...: installs the packages whose file is missing.
install_files() {
    local entry
    for entry; do [ -e "${entry#*:}" ] || scripts/setup "${entry%%:*}:command:${entry#*:}"; done
}
