# shellcheck shell=bash
# Two guests open each other's data directory and backup, which tests these formats across kernels and CPU architectures.

# These functions work on a group of one member in the current directory.
alone() { timeout 300 paxos-demo "$@"; }
start_alone() {
    printf '%s\n' 'group = 2' 'durability = "disk"' 'replicas = [{ index = 0, address = "127.0.0.1:7200" }]' \
        '[timeouts]' 'request_timeout_ms = 120000' 'leader_timeout_ms = 5000' >cluster.toml
    paxos-demo replica --id 0 --data-dir data --backend udp "$@" >log 2>&1 &
    replica=$!
    retry 60 alone client status >/dev/null 2>&1
}
stop_alone() { kill -INT "$replica" && wait "$replica"; }
has_snapshot() { compgen -G 'data/snapshot-*' >/dev/null; }
fill_log() { alone load --clients 4 --payload-bytes 500000 --reads 0 --seconds 5 >/dev/null && has_snapshot; }
has_keys() { [ "$(alone client get in-snapshot)" = early ] && [ "$(alone client get in-log)" = late ]; }

# The second half of the digest covers the stored keys and values.
contents_digest() { alone client status | grep -oE 'digest [0-9a-f]+' | cut -c 24-; }

create_data() {
    mkdir /tmp/own && cd /tmp/own && start_alone --bootstrap &&
        alone client put in-snapshot early && retry 40 fill_log && alone client put in-log late &&
        contents_digest >digest && [ -s digest ] && alone backup backup && stop_alone
}

receive_data() { nc "$1" 7300 </dev/null 2>/dev/null | tar -x 2>/dev/null && [ -e digest ]; }

open_data() {
    start_alone && has_keys && [ "$(contents_digest)" = "$(cat digest)" ] && stop_alone && rm -r data &&
        start_alone --bootstrap && alone restore backup && has_keys && [ "$(contents_digest)" = "$(cat digest)" ] && stop_alone
}

# exchange_data PEER-ADDRESS
exchange_data() (
    create_data || { cat log && say exchange FAILED "cannot create a data directory and a backup" && exit; }
    nc -l -p 7300 -e tar -c data backup digest &
    local sender=$!
    mkdir /tmp/other && cd /tmp/other || exit
    if retry 900 receive_data "$1" && open_data; then
        say exchange ok "opened the other guest's snapshot, log and backup"
    else
        cat log
        say exchange FAILED "cannot open the other guest's data directory or backup"
    fi
    wait $sender
)
