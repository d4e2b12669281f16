# shellcheck shell=bash disable=SC2154
# Runs the replicas under podman, with the settings and arguments of the Kubernetes manifest.

install_engine() { install_files netavark:/usr/lib/podman/netavark aardvark-dns:/usr/lib/podman/aardvark-dns; }

# manifest_block HEADER: the lines that are nested under it.
manifest_block() {
    awk -v header="$1" '{ indent = match($0, /[^ ]/) } depth && indent && indent <= depth { exit }
        depth { sub(/^ *(- )?/, ""); print } substr($0, indent) == header { depth = indent }' "$manifest"
}

# container ID OPTION...: the options end with the image and its arguments.
container() {
    podman run --hostname "electrode-$1" --network electrode --network-alias "electrode-$1.electrode" \
        --cgroup-parent "/$cgroup" --memory 1g --read-only --security-opt no-new-privileges \
        --cap-drop ALL --cap-add BPF,NET_ADMIN,PERFMON --volume "$work/config:/etc/electrode:ro" "${@:2}"
}

start_replica() {
    local arguments
    mapfile -t arguments < <(manifest_block args:)
    install -d -o 10001 -g 10001 -m 0700 "$work/volume-$1"
    container "$1" --name "electrode-$1" --detach --security-opt "seccomp=${2-$work/seccomp.json}" \
        --volume "$work/volume-$1:/var/lib/electrode" --volume /sys/fs/bpf/electrode:/run/kernel-logs "$image" "${arguments[@]}" >/dev/null
}

# remove_replica ID SECONDS
remove_replica() {
    podman stop --time "$2" "electrode-$1" >/dev/null 2>&1
    podman logs "electrode-$1" >>"$work/replica-$1.log" 2>&1
    podman rm "electrode-$1" >/dev/null
}

has_logged() { podman logs "electrode-$1" 2>&1 | grep "$2"; }

start_engine() {
    podman network create --subnet 10.89.0.0/24 electrode >/dev/null
    install -d -o 10001 -g 10001 /sys/fs/bpf/electrode
    install -d "$work/config"
    manifest_block 'cluster.toml: |' >"$work/secrets/cluster.toml"
    install -g 10001 -m 0440 "$work"/secrets/* "$work/config"
    # As in docs/containers.md.
    jq '.syscalls |= map(.names -= ["bpf"]) + [{names: ["bpf"], action: "SCMP_ACT_ALLOW"}]' \
        /usr/share/containers/seccomp.json >"$work/seccomp.json"
    explain_default_profile
}

# Unless the default seccomp profile allows bpf(), the replica and `check` must name it as the cause of their fallback.
explain_default_profile() {
    local id
    for id in "${ids[@]}"; do start_replica "$id" /usr/share/containers/seccomp.json; done
    form_group
    if ! has_logged 0 'backend ebpf' >/dev/null; then
        has_logged 0 'WARN.*seccomp' >/dev/null || fail "the replica does not warn about seccomp"
        run_in 0 check cluster.toml </dev/null | grep 'udp, because.*seccomp' >/dev/null || fail "check does not name seccomp"
        echo "== default seccomp profile: ok; the replica uses UDP, and says why"
    fi
    delete_group
}

stop_engine() {
    local id
    for id in "${ids[@]}"; do ! podman container exists "electrode-$id" || remove_replica "$id" 0; done
}

create_group() {
    local id
    for id in "${ids[@]}"; do start_replica "$id"; done
}

delete_group() {
    stop_engine
    rm -rf "$work"/volume-?
}

engine_steps() { :; }

update_group() {
    local id before
    for id in 2 1 0; do
        before=$(address_of $id)
        remove_replica $id 45
        start_replica $id
        await "replica $id to be ready" is_ready $id
        [ "$(address_of $id)" != "$before" ] || fail "replica $id has kept its address"
    done
}

lose_volume() {
    remove_replica "$1" 0
    rm -rf "$work/volume-$1"
    start_replica "$1"
}

address_of() { podman inspect --format '{{.NetworkSettings.Networks.electrode.IPAddress}}' "electrode-$1"; }

run_in() { podman exec --interactive "electrode-$1" paxos-demo "${@:2}"; }
