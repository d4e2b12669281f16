# Groups that `against`, `followers` and `redis` measure, and what they make of the figures. Needs `work`, a directory, and `port`.
# shellcheck shell=bash
: "${work:?}" "${port:?}"

group=
stop() {
    [ -z "$group" ] || { kill "$group" && wait "$group"; } 2>/dev/null || true
    group=
}

# start DIRECTORY REPLICAS [FLAG...]: starts a group of the program there. Its Redis clients are served at `port`, by the replica that leads.
start() {
    rm -rf "$work/group" "$work/ready"
    "$1/paxos-demo" cluster --replicas "$2" --durability memory "${@:3}" --resp-port "$port" --data-dir "$work/group" --ready-file "$work/ready" >"$work/log" 2>&1 &
    group=$!
    until [ -s "$work/ready" ]; do
        kill -0 "$group" 2>/dev/null || { cat "$work/log" >&2 && exit 1; }
        sleep 0.05
    done
}

# The median and quartiles of some lines.
quartiles() {
    sort -n | awk -v format="$1" '{ v[NR] = $1 }
        function at(q,  r, i) { r = 1 + (NR - 1) * q; i = int(r); return v[i] + (r > i ? (v[i + 1] - v[i]) * (r - i) : 0) }
        END { printf format, at(0.5), at(0.25), at(0.75) }'
}
