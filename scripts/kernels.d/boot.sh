# Booting guests and reading what they say on their serial console.

# A guest that says nothing for this long is lost: each test that ends is a line. (Emulation is 5 to 20 times slower than
# the machine.)
guest_silence_seconds_max=${GUEST_SILENCE_SECONDS_MAX:-1200}

# Prints QEMU's accelerator. Multi-threaded emulation in QEMU 7.2 crashes kernels that patch their own code
# (paper-notes/kernel-facts.md). Version 10 is the oldest that was tested without this fault.
guest_accel() {
    local major thread=single
    major=$(qemu-system-x86_64 --version | sed -n 's/^QEMU emulator version \([0-9]*\).*/\1/p')
    [ "${major:-0}" -lt 10 ] || thread=multi
    echo "${GUEST_ACCEL:-tcg,thread=$thread}"
}

# guest KERNEL CONSOLE-FILE CMDLINE [ARGUMENT...]: runs the guest until it powers off, crashes, hangs or stays silent for too long.
guest() {
    local dir=$work/$1 console=$2 cmdline=$3 qemu silent=0 said=0 now serial=ttyS0
    local machine=(qemu-system-x86_64 -accel "$(guest_accel)" -cpu "${GUEST_CPU:-max}")
    # These CPUs leave out pointer authentication and scalable vectors, which are slow to emulate.
    [[ $1 != *arm64* ]] || machine=(qemu-system-aarch64 -accel tcg,thread=multi -machine virt -cpu neoverse-n1) serial=ttyAMA0
    [[ $1 != *-16k ]] || machine[-1]=max,pauth=off,sve=off,sme=off
    shift 3
    : >"$console"
    "${machine[@]}" -smp 2 -m 2048 -nodefaults -nographic -serial stdio -no-reboot \
        -kernel "$dir/vmlinuz" -initrd "$dir/initrd" -append "console=$serial panic=-1 sysctl.kernel.hung_task_panic=1 quiet $cmdline" "$@" \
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

# boot_one KERNEL NAME CMDLINE [ARGUMENT...]: runs one guest, and keeps its results in target/kernels/KERNEL/NAME.said.
# Fails if a test did, or if the guest did not finish.
boot_one() {
    local log=$work/$1/$2
    rm -f "$log.said"
    guest "$1" "$log.console" "${@:3}"
    said "$log.console" >"$log.said"
    grep -E '^(backend|because|hooks|result|VERIFIED|skipped|lost)' "$log.said" | sed 's/^/   /'
    if ! grep -q '^end' "$log.said"; then
        echo "   the guest did not finish; its last output:"
        tail -n 20 "$log.console"
        return 1
    fi
    ! grep -qE '^result [^ ]+ FAILED' "$log.said"
}

# boot_nics KERNEL DRIVER: a guest with three such NICs on one hub.
boot_nics() {
    local devices=() i
    for i in 0 1 2; do
        # The virtual functions of an igb need a bus of their own.
        devices+=(-device "pcie-root-port,id=bus$i,chassis=$((i + 1))")
        devices+=(-netdev "hubport,id=n$i,hubid=0" -device "$2,bus=bus$i,netdev=n$i,mac=52:54:00:00:00:0$i,romfile=")
    done
    boot_one "$1" "$2" "elec_nics=$2" -machine q35 "${devices[@]}"
}
