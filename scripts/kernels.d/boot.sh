# Booting guests and reading what they say on their serial console.

# A guest that says nothing for this long is lost: each test that ends is a line. (Emulation is 5 to 20 times slower than
# the machine.)
guest_silence_seconds_max=${GUEST_SILENCE_SECONDS_MAX:-1200}
guest_cpu=${GUEST_CPU:-max}

# Prints QEMU's accelerator. Multi-threaded emulation in QEMU 7.2 crashes kernels that patch their own code
# (paper-notes/kernel-facts.md). Version 10 is the oldest that was tested without this fault.
guest_accel() {
    local major thread=single
    major=$(qemu-system-x86_64 --version | sed -n 's/^QEMU emulator version \([0-9]*\).*/\1/p')
    [ "${major:-0}" -lt 10 ] || thread=multi
    echo "${GUEST_ACCEL:-tcg,thread=$thread}"
}

# guest SERIES CONSOLE-FILE CMDLINE [ARGUMENT...]: runs the guest until it powers off, crashes or stays silent for too long.
guest() {
    local dir=$work/$1 console=$2 cmdline=$3 qemu silent=0 said=0 now
    shift 3
    : >"$console"
    qemu-system-x86_64 -accel "$(guest_accel)" -cpu "$guest_cpu" -smp 2 -m 1536 -nodefaults -nographic -serial stdio -no-reboot \
        -kernel "$dir/vmlinuz" -initrd "$dir/initrd" -append "console=ttyS0 panic=-1 quiet $cmdline" "$@" \
        </dev/null >"$console" 2>&1 &
    qemu=$!
    # Whoever ends this script ends its guests.
    trap 'kill $qemu 2>/dev/null; exit 1' INT TERM
    while kill -0 $qemu 2>/dev/null; do
        sleep 1
        now=$(stat -c %s "$console")
        [ "$now" = "$said" ] && silent=$((silent + 1)) || silent=0
        said=$now
        if [ $silent -ge "$guest_silence_seconds_max" ]; then
            echo "kernels: the guest has printed nothing for $silent s" >>"$console"
            kill $qemu
        fi
    done
    wait $qemu || true
    trap - INT TERM
}

# said CONSOLE-FILE: what is meant for us.
said() { tr -d '\r' <"$1" | sed -n 's/^.*@@ //p'; }

# boot_one SERIES: the selection; fails if anything in it did, or if the guest did not get to its end.
boot_one() {
    # What --only says is no row of the table.
    local dir=$work/$1 name=console
    [ -z "$only" ] || name=console-only
    rm -f "$dir/$name" "$dir/${name/console/said}"
    guest "$1" "$dir/$name" "${only:+elec_only=$only}"
    said "$dir/$name" >"$dir/${name/console/said}.now"
    grep -E '^(backend|because|hooks|result|VERIFIED|skipped|lost)' "$dir/${name/console/said}.now" | sed 's/^/   /'
    mv "$dir/${name/console/said}.now" "$dir/${name/console/said}"
    if ! grep -q '^end' "$dir/${name/console/said}"; then
        echo "   the guest did not finish; its last output:"
        tail -n 20 "$dir/$name"
        return 1
    fi
    ! grep -qE '^result [^ ]+ FAILED' "$dir/${name/console/said}"
}
