# shellcheck shell=bash disable=SC2154
# Runs the manifest on a Kubernetes cluster of one node, with containerd. dnsmasq stands in for the cluster's DNS.

NODE_ADDRESS=10.244.0.1
# How long an outdated DNS record can last.
DNS_DELAY_SECONDS=5
# Longer than a replica's own wait of 30 s, and than the released grace period of 45 s.
OUTAGE_SECONDS=70
# The longest pause of writes that does not count as a lost quorum.
PAUSE_SECONDS_MAX=3
export PATH=$store/kubernetes/bin:$store/containerd/usr/bin:$PATH KUBECONFIG=$work/kubeconfig

. scripts/lib/releases.sh

kubectl() { command kubectl --cache-dir "$work/kubectl" "$@"; }

install_engine() {
    # podman, which builds the image, does not run without netavark.
    install_files netavark:/usr/lib/podman/netavark containernetworking-plugins:/usr/lib/cni/bridge dnsmasq-base:/usr/sbin/dnsmasq
    if [ ! -d "$store/containerd" ]; then
        # Installing the package would start a service.
        (cd "$store" && apt-get download -qq containerd && dpkg-deb -x containerd_*.deb containerd && rm containerd_*.deb)
    fi
    git show "$(resolve_commit "${releases[-1]}"):$manifest" >"$store/released.yaml"
    [ ! -x "$store/kubernetes/bin/kubelet" ] || return 0
    command -v micromamba >/dev/null || fail "--kubernetes needs micromamba, to install Kubernetes from conda-forge"
    micromamba create -q -y -p "$store/kubernetes" -c conda-forge 'kubernetes-'{server,node,client}'=1.34' etcd
}

daemon() { "$@" >"$work/$1.log" 2>&1 & }

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$work/tokens.csv"
    openssl genrsa -out "$work/accounts.key" 2048 2>/dev/null
    daemon etcd --data-dir /run/etcd
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$work/certificates" --advertise-address $NODE_ADDRESS \
        --token-auth-file "$work/tokens.csv" --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP \
        --service-account-issuer test --service-account-key-file "$work/accounts.key" --service-account-signing-key-file "$work/accounts.key"
    {
        kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
    } >/dev/null
    await "the API server" kubectl get --raw /readyz
    daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --flex-volume-plugin-dir /run/plugins
    daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

start_containerd() {
    mkdir /run/cni
    cat >/run/cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "${NODE_ADDRESS%.*}.0/24"}}]}
END
    cat >"$work/containerd.toml" <<END
version = 2
root = "$work/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/cni" }
END
    daemon containerd --config "$work/containerd.toml"
    await "containerd" ctr version
    printf 'FROM %s\nENTRYPOINT ["sleep", "infinity"]\n' "$image" | podman build --quiet -t localhost/pause:latest - >/dev/null
    # The manifest's short name means the default registry.
    podman tag "$image" docker.io/library/electrode:latest
    podman save --quiet --multi-image-archive localhost/pause:latest docker.io/library/electrode:latest | ctr --namespace k8s.io images import - >/dev/null
}

# The kubelet changes these settings of the host's kernel, so it gets ordinary files instead.
hide_kernel_settings() {
    local setting
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        install -D "/proc/sys/$setting" "/run/sysctl/$setting"
        mount --bind "/run/sysctl/$setting" "/proc/sys/$setting"
    done
}

create_cgroups() {
    local hierarchy file
    for hierarchy in $(findmnt --list --noheadings --output TARGET --types cgroup,cgroup2); do
        mkdir -p "$hierarchy/$cgroup"
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$hierarchy/$file" ] || cat "$hierarchy/$file" >"$hierarchy/$cgroup/$file"
        done
    done
}

start_kubelet() {
    hide_kernel_settings
    create_cgroups
    mount --make-rshared /
    cat >"$work/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
cgroupRoot: /$cgroup
failSwapOn: false
evictionHard: { memory.available: 100Mi }
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
volumePluginDir: /run/plugins
clusterDomain: cluster.local
clusterDNS: [$NODE_ADDRESS]
END
    daemon kubelet --config "$work/kubelet.yaml" --kubeconfig "$KUBECONFIG" --root-dir "$work/kubelet" --cert-dir "$work/certificates" --node-ip $NODE_ADDRESS
    await "the node" kubectl wait --for condition=Ready node/node --timeout 1s
}

# Publishes the endpoints of the headless service, late, as a DNS cache would.
publish_dns_records() {
    while sleep $DNS_DELAY_SECONDS; do
        kubectl get endpointslices --selector kubernetes.io/service-name=electrode --output json |
            jq -r '.items[].endpoints[]? | select(.conditions.ready and .hostname) | "\(.addresses[0]) \(.hostname).electrode.default.svc.cluster.local"' \
                >/run/records.new || continue
        mv /run/records.new /run/records
        kill -HUP "$1"
    done
}

start_engine() {
    hostname node
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip address add $NODE_ADDRESS/24 dev cni0
    ip link set cni0 up
    start_control_plane
    start_containerd
    start_kubelet
    touch /run/records
    daemon dnsmasq --keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts=/run/records --local='/#/' --user=root --pid-file=
    publish_dns_records $! &
    await "the default service account" kubectl get serviceaccount default
    kubectl create secret generic electrode --from-file "$work/secrets" >/dev/null
}

save_logs() {
    local id
    for id in "${ids[@]}"; do kubectl logs "electrode-$id" >>"$work/replica-$id.log" 2>&1 || true; done
}

# The processes end with their PID namespace.
stop_engine() {
    save_logs
    kubectl get events >"$work/events.log" 2>&1 || true
}

# Each volume needs its own label on the node. Without the label, its pod is as unschedulable as if its node were gone.
add_volume() {
    local directory
    directory=$(mktemp -d "$work/volume-XXXXXX")
    kubectl label node/node "${directory##*/}=" >/dev/null
    kubectl create --filename - >/dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: { generateName: volume- }
spec:
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOnce]
  local: { path: "$directory" }
  nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: ${directory##*/}, operator: Exists }] }] } }
END
}

volume_label() {
    local volume
    volume=$(kubectl get persistentvolumeclaim "data-electrode-$1" --output 'jsonpath={.spec.volumeName}')
    basename "$(kubectl get persistentvolume "$volume" --output 'jsonpath={.spec.local.path}')"
}

take_down() {
    save_logs
    kubectl label node/node "$(volume_label "$1")-" >/dev/null
    kubectl delete pod "electrode-$1" --timeout "${WAIT_SECONDS}s" >/dev/null
}

bring_back() { kubectl label node/node "$(volume_label "$1")=" >/dev/null; }

# The first group starts from the released manifest, and engine_steps upgrades it.
initial_manifest=$store/released.yaml

create_group() {
    for _ in "${ids[@]}"; do add_volume; done
    kubectl apply --filename "$initial_manifest" >/dev/null
    initial_manifest=$manifest
}

# With one pod down, each of the other two is needed for the quorum. They must not wait for each other.
delete_group() {
    take_down 0
    kubectl delete --filename "$manifest" --cascade=foreground --timeout 40s >/dev/null || fail "the pods delay the deletion of their group"
    kubectl delete persistentvolumeclaims --all >/dev/null
}

is_updated() {
    local id
    for id in "${ids[@]}"; do is_ready "$id" || true; done
    kubectl rollout status statefulset/electrode --timeout 1s
}

update_group() {
    await "the first rollout" is_updated
    save_logs
    kubectl rollout restart statefulset/electrode >/dev/null
    await "the rolling update" is_updated
}

apply_manifest() {
    save_logs
    kubectl apply --filename "$manifest" >/dev/null
    await "the rolling update" is_updated
}

# keeps_quorum SECONDS: writes continue for that long, and the containers of pods 1 and 2 keep running.
keeps_quorum() {
    local started=$EPOCHREALTIME containers pause
    local list=(kubectl get pods electrode-{1,2} --ignore-not-found --output 'jsonpath={.items[*].status.containerStatuses[0].state}')
    containers=$("${list[@]}")
    sleep "$1"
    pause=$(longest_pause "$started")
    [ "${pause%.*}" -lt $PAUSE_SECONDS_MAX ] || fail "writes paused for $pause s while pod 0 was down"
    [ "$("${list[@]}")" = "$containers" ] || fail "another pod stopped while pod 0 was down"
    echo "== pod 0 was down for $1 s of an update; the longest pause was $pause s"
}

# The controller deletes pod 2 at once, although pod 0 is down.
update_during_outage() {
    take_down 0
    kubectl rollout restart statefulset/electrode >/dev/null
    keeps_quorum $OUTAGE_SECONDS
    save_logs
    bring_back 0
    await "the rolling update" is_updated
}

patch_group() { kubectl patch statefulset/electrode --type json --patch "$1" >/dev/null; }

# Pod 0 crashes because of an argument, which an update then removes. The steps are those of docs/containers.md.
update_crashing_pod() {
    local argument=/spec/template/spec/containers/0/args/1
    save_logs
    # With OnDelete, only pod 0 gets the argument.
    patch_group '[{"op": "replace", "path": "/spec/updateStrategy", "value": {"type": "OnDelete"}},
        {"op": "add", "path": "'$argument'", "value": "--unknown"}]'
    kubectl delete pod electrode-0 --timeout "${WAIT_SECONDS}s" >/dev/null
    await "pod 0 to crash" kubectl wait pod/electrode-0 --for 'jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}=2' --timeout 1s
    patch_group '[{"op": "remove", "path": "/spec/updateStrategy"}, {"op": "remove", "path": "'$argument'"},
        {"op": "add", "path": "/spec/template/metadata/labels/fixed", "value": "true"}]'
    keeps_quorum 10
    kubectl delete pod electrode-0 --timeout "${WAIT_SECONDS}s" >/dev/null
    await "the rolling update" is_updated
}

engine_steps() {
    step "upgrade of the released manifest" apply_manifest
    step "update while a pod is down" update_during_outage
    step "update of a crashing pod" update_crashing_pod
}

lose_volume() {
    save_logs
    add_volume
    kubectl delete persistentvolumeclaim "data-electrode-$1" --wait=false >/dev/null
    kubectl delete pod "electrode-$1" >/dev/null
}

address_of() { kubectl get pod "electrode-$1" --output 'jsonpath={.status.podIP}'; }

run_in() { kubectl exec --stdin "electrode-$1" --container replica -- paxos-demo "${@:2}"; }
