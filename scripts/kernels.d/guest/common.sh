# shellcheck shell=bash
# Functions for all scripts of a guest.

# say NAME VERDICT [DETAIL]: reports a result to the host.
say() { echo "@@ result $*"; }

# retry ATTEMPTS COMMAND...: repeats the command once a second until it succeeds.
retry() {
    local attempt
    for ((attempt = 0; attempt < $1; attempt++)); do
        "${@:2}" && return 0
        sleep 1
    done
    return 1
}

has_one_digest() {
    local status
    status=$("$@" status --timeout-ms 10000) && [ "$(grep -oE 'digest [0-9a-f]+' <<<"$status" | sort -u | wc -l)" = 1 ]
}

# replicas_agree CLIENT...: waits until all replicas of an idle group respond with the same digest.
replicas_agree() { retry 60 has_one_digest "$@"; }
