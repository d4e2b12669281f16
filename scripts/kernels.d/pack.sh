# What a guest boots into: one initramfs with the test binaries, what they are linked with, and a few modules.

# What the guest may load; a kernel that has one built in needs no file.
# The guest cannot load modules on demand, so the list includes the random number generator that ESP's seqiv requests.
guest_modules=(veth bridge sch_ingress cls_bpf act_bpf sch_netem sch_fq virtio_pci virtio_net ipv6 dummy 8021q bonding macvlan
    ipvlan xfrm_user esp4 seqiv gcm ghash_generic ctr aes_generic sha512_generic drbg e1000e igb vmxnet3)

# copy_program FILE ROOT SYSTEM: copies a program, and the libraries that it needs from the directory tree SYSTEM.
copy_program() {
    local interpreter
    mkdir -p "$2/bin"
    cp -L "$1" "$2/bin/"
    interpreter=$(readelf --program-headers "$1" | sed -n 's/.*program interpreter: \(.*\)\]/\1/p')
    [ -z "$interpreter" ] || [ -e "$2$interpreter" ] || install -D "$3$interpreter" "$2$interpreter"
    copy_libraries "$@"
}

copy_libraries() {
    local name found
    for name in $(readelf --dynamic "$1" | sed -n 's/.*Shared library: \[\(.*\)\]/\1/p'); do
        [ ! -e "$2/lib/$name" ] || continue
        found=$(ls "$3"{,/usr}/lib/"$([ -n "$3" ] && echo aarch64 || echo x86_64)"-linux-gnu/"$name" 2>/dev/null | head -n 1 || true)
        [ -n "$found" ] || { echo "kernels: $1 needs $name, which is missing" >&2 && exit 1; }
        install -D "$found" "$2/lib/$name"
        copy_libraries "$found" "$2" "$3"
    done
}

# system_of BUILD: prints the directory tree with that build's libraries and tools; nothing for this machine's.
system_of() { [ "$1" != aarch64 ] || debian_arm64_root; }

# build_programs BUILD: creates target/kernels/programs/BUILD, which has a guest's tests and programs. BUILD is x86_64, aarch64
# or a compiler such as clang-19. The first shares the build of scripts/test.
build_programs() (
    local root=$work/programs/$1 system name file options=(--test kernel --test races --test fixtures --test cluster)
    case $1 in
    aarch64) use_aarch64 && options+=(--target "$aarch64" --target-dir "$cross_dir") ;;
    clang-*)
        scripts/setup "$1:command:$1"
        export ELECTRODE_CLANG=$1 ELECTRODE_BPF_WERROR=1
        options=(--test kernel -p electrode-library-tests --profile unoptimized --target-dir "$work/target")
        ;;
    esac
    system=$(system_of "$1")
    rm -rf "$root"
    mkdir -p "$root"/{proc,sys,dev,tmp,run,etc,root,var,bin}
    ln -s ../run "$root/var/run"
    cargo test -q "${options[@]}" --no-run --message-format=json-render-diagnostics |
        sed -n 's/.*"kind":\["\(test\|bin\)"\].*"name":"\([a-z_-]*\)".*"executable":"\([^"]*\)".*/\2 \3/p' |
        while read -r name file; do
            name=${name%-for-tests}
            [[ $name =~ ^(kernel|races|fixtures|cluster|elecctl|paxos-demo)$ ]] || continue
            "${system:+aarch64-linux-gnu-}strip" -o "$root/$name" "$file"
            copy_program "$root/$name" "$root" "$system"
            rm "$root/$name"
            # Tests start programs, and read fixtures, at the paths that they were compiled with.
            mkdir -p "$root$(dirname "$file")"
            ln -s "/bin/$name" "$root$file"
        done
    mkdir -p "$root$PWD/electrode/tests"
    cp -r electrode/tests/fixtures "$root$PWD/electrode/tests/"
    printf '%s\n' 'root:x:0:0::/root:/bin/bash' 'daemon:x:1:1::/:/bin/bash' 'nobody:x:65534:65534::/tmp:/bin/bash' >"$root/etc/passwd"
    printf '%s\n' 'root:x:0:' 'daemon:x:1:' 'nogroup:x:65534:' >"$root/etc/group"
    echo 'passwd: files' >"$root/etc/nsswitch.conf"
)

# Checks that the modules which guest/init names exist.
check_selection() {
    local file name
    while read -r _ file name _; do
        [ -n "$("$work/programs/x86_64/bin/$file" --list --format terse "${name:+$name::}")" ] ||
            { echo "kernels: $file has no module $name" >&2 && exit 1; }
    done < <(grep -E '^ *run ' scripts/kernels.d/guest/init)
}

# copy_modules KERNEL ROOT: those in the list and what they need, in order, uncompressed.
copy_modules() {
    local dir=$work/$1/root release module file name
    release=$(cat "$work/$1/release")
    mkdir -p "$2/modules"
    : >"$2/modules/order"
    for module in "${guest_modules[@]}"; do
        # `builtin` lines and unknown names give no file.
        { modprobe -d "$dir" -S "$release" --show-depends "$module" 2>/dev/null || true; } |
            sed -n 's/^insmod \([^ ]*\).*/\1/p' | while read -r file; do
            name=$(basename "$file")
            name=${name%.xz} name=${name%.zst}
            [ ! -e "$2/modules/$name" ] || continue
            case $file in
            *.xz) xz -dc "$file" >"$2/modules/$name" ;;
            *.zst) zstd -qdc "$file" >"$2/modules/$name" ;;
            *) cp "$file" "$2/modules/$name" ;;
            esac
            echo "$name" >>"$2/modules/order"
        done
    done
}

# pack_guest KERNEL [BUILD]: creates target/kernels/KERNEL/initrd and vmlinuz.
pack_guest() {
    local dir=$work/$1 root=$work/$1/guest build=${2:-$(architecture "$1")} system name tools=(bash ip tc bridge setpriv busybox)
    system=$(system_of "$build")
    rm -rf "$root"
    cp -r "$work/programs/$build" "$root"
    cp scripts/kernels.d/guest/* "$root"
    chmod +x "$root"/{init,pair}
    [ -n "$system" ] || tools+=(ethtool)
    for name in "${tools[@]}"; do
        copy_program "$(PATH=$system/bin:$system/sbin:$system/usr/bin:$system/usr/sbin type -P "$name")" "$root" "$system"
    done
    for name in mount cat seq cut tr grep sed awk mkdir sleep ping stat poweroff insmod ls nproc kill timeout sort uname rm tail head \
        tee wc chmod tar nc dmesg; do
        ln -s busybox "$root/bin/$name"
    done
    ln -s bash "$root/bin/sh"
    copy_modules "$1" "$root"
    (cd "$root" && find . | cpio -o -H newc --quiet | gzip -1) >"$dir/initrd"
    cp "$(ls "$dir"/root/boot/vmlinuz-* "$dir"/root/usr/lib/modules/*/vmlinuz "$dir"/root/lib/modules/*/vmlinuz 2>/dev/null | head -n 1)" "$dir/vmlinuz"
    rm -rf "$root"
}
