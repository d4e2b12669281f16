# shellcheck shell=bash
# Two guests open each other's data directories and backup, which tests these formats across kernels and CPU architectures.
# Each has a group of its own on loopback, in the current directory: a voter, and a learner that joins by a snapshot.

local_group() { timeout 300 paxos-demo "$@"; }

configure_group() {
    printf '%s\n' 'group = 2' 'durability = "disk"' '[[replicas]]' 'index = 0' 'address = "127.0.0.1:7200"' \
        '[timeouts]' 'request_timeout_ms = 120000' 'leader_timeout_ms = 5000' >cluster.toml
}

# start_member ID [OPTION...]
start_member() {
    paxos-demo replica --id "$1" --data-dir "data$1" --backend udp "${@:2}" >>log 2>&1 &
    members+=($!)
}

stop_members() { kill -INT "${members[@]}" && wait "${members[@]}" && members=(); }
is_compacted() { local_group client status --json | grep '"log_bytes":0,' >/dev/null; }
has_snapshot() { compgen -G 'data1/snapshot-*' >/dev/null; }
has_keys() { [ "$(local_group client get in-snapshot)" = early ] && [ "$(local_group client get in-log)" = late ]; }

# The second half of a digest covers the stored keys and values.
contents_digests() { local_group client status | grep -oE 'digest [0-9a-f]+' | cut -c 24-; }

# has_contents MEMBERS
has_contents() { [ "$(contents_digests | grep -cxF "$(cat digest)")" = "$1" ]; }

create_data() {
    mkdir /tmp/own && cd /tmp/own && configure_group && start_member 0 --bootstrap &&
        local_group client put in-snapshot early && retry 60 is_compacted &&
        local_group member add 1 127.0.0.1:7201 --learner && start_member 1 --bootstrap &&
        retry 120 has_snapshot && local_group client put in-log late && local_group backup backup &&
        contents_digests | head -n 1 >digest && retry 60 has_contents 2 && stop_members
}

receive_data() { nc "$1" 7300 </dev/null 2>/dev/null | tar -x 2>/dev/null && [ -e digest ]; }

open_data() {
    start_member 0 && start_member 1 && has_keys && retry 60 has_contents 2 && stop_members && rm -r data? &&
        configure_group && start_member 0 --bootstrap && retry 60 local_group client status && local_group restore --merge backup &&
        has_keys && has_contents 1 && stop_members
}

# exchange_data PEER-ADDRESS
exchange_data() (
    members=()
    create_data || { cat log && say exchange FAILED "cannot create the data directories and a backup" && exit; }
    nc -l -p 7300 -e tar -c cluster.toml data0 data1 backup digest &
    local sender=$!
    mkdir /tmp/other && cd /tmp/other || exit
    if retry 900 receive_data "$1" && open_data; then
        say exchange ok "opened the other guest's snapshot, logs and backup"
    else
        cat log
        say exchange FAILED "cannot open the other guest's data directories or backup"
    fi
    wait $sender
)
