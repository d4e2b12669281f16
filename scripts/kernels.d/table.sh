# What the guests said, as docs/platforms.md shows it between its `kernels`, `compilers` and `nics` marks.

# Both read the file $said.
cell() { sed -n "s|^$1 ||p" "$said" | head -n 1; }
print_tests() {
    local passed failed skipped
    passed=$(sed -n 's/^result .* ok \([0-9]*\) passed.*/\1/p' "$said" | awk '{ n += $1 } END { print n + 0 }')
    failed=$({ grep -E '^result [^ ]+ FAILED' "$said" || true; } | awk '{ printf " %s", $2 }')
    grep -q '^end' "$said" || failed+=" (did not finish)"
    skipped=$(grep -c '^skipped' "$said" || true)
    echo "$((passed - skipped)) passed, $skipped not for this kernel${failed:+, FAILED:$failed}"
}
print_instructions() { for name in elec_tx elec_rx_tc elec_rx_xdp; do cell "VERIFIED $name"; done | paste -sd, | sed 's/,/, /g'; }

# print_table KERNEL...
print_table() {
    local s said insns pair
    echo '| kernel | hooks | tests | two guests | verified instructions: tx, rx at TC, rx at XDP |'
    echo '|---|---|---|---|---|'
    for s in "$@"; do
        said=$work/$s/all.said
        if [ ! -e "$said" ]; then
            # A pair alone says nothing of the selection.
            [ ! -e "$work/$s/missing" ] || echo "| $s | not available: $(cat "$work/$s/missing") | - | - | - |"
            continue
        fi
        insns=$(print_instructions)
        pair=$(print_pairs "$s")
        echo "| $(cell release) | $(cell hooks) | $(print_tests); \`demo\` $(cell 'result demo' | cut -d' ' -f1) | ${pair:--} | ${insns:--} |"
    done
}

# print_pairs SERIES: those that it was the first of.
print_pairs() {
    local dir first second shown=
    for dir in "$work"/pair-"$1"+*; do
        [ -e "$dir/said" ] || continue
        first=$1 second=${dir##*+}
        ! pair_passed "$first" "$second" && shown+="${shown:+; }with $second: FAILED" || shown+="${shown:+; }with $second: ok"
    done
    echo "$shown"
}

# print_compilers KERNEL...
print_compilers() {
    local s said name
    echo '| compiler | kernel | tests | verified instructions: tx, rx at TC, rx at XDP |'
    echo '|---|---|---|---|'
    for s in "$@"; do
        for said in "$work/$s"/clang-*.said; do
            [ -e "$said" ] || continue
            name=$(basename "$said" .said)
            echo "| ${name/-/ } | $s | $(print_tests) | $(print_instructions) |"
        done
    done
}

# print_nics KERNEL DRIVER...: a row for each driver and hook, and a column for each scenario of guest/nics.
print_nics() {
    local driver hook scenario said result
    echo '| driver | hook | NIC offloads on | NIC offloads off | link flap | ring reset | jumbo frames |'
    echo '|---|---|---|---|---|---|---|'
    for driver in "${@:2}"; do
        said=$work/$1/$driver.said
        [ -e "$said" ] || continue
        for hook in $(cell hooks); do
            printf '| %s | %s |' "$driver" "$(sed 's/^tc/TC/; s/^xdp/native XDP/; s/^udp/none (UDP)/' <<<"$hook")"
            for scenario in offloads-on offloads-off link-flap ring-reset jumbo; do
                result=$(cell "result $hook/$scenario" | cut -d' ' -f1)
                printf ' %s |' "${result:-FAILED}"
            done
            echo
        done
    done
}
