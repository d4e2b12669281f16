# Three replicas of paxos-demo. docs/containers.md explains how to build the image, create the secret `electrode` and form the group.
apiVersion: v1
kind: ConfigMap
metadata:
  name: electrode
data:
  cluster.toml: |
    group = 1
    durability = "disk"
    protected = true
    read_leases = false
    # The pods form a group only after `paxos-demo bootstrap`, so the loss of all volumes never starts an empty one.
    auto_bootstrap = false
    key_file = "keys.toml"
    client_key_file = "clients.toml"

    [[replicas]]
    index = 0
    address = "electrode-0.electrode:7100"

    [[replicas]]
    index = 1
    address = "electrode-1.electrode:7100"

    [[replicas]]
    index = 2
    address = "electrode-2.electrode:7100"
---
# Gives each pod its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: electrode
spec:
  clusterIP: None
  # Pods become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: electrode
  ports:
    - { name: peers, port: 7100, protocol: UDP }
    - { name: metrics, port: 9100 }
---
# Sends Redis clients, which must use TLS, to any ready pod.
apiVersion: v1
kind: Service
metadata:
  name: electrode-redis
spec:
  selector:
    app.kubernetes.io/name: electrode
  ports:
    - { name: redis, port: 6379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: electrode
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: electrode
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: electrode
spec:
  serviceName: electrode
  replicas: 3
  # No pod can become ready alone. Updates still replace one pod at a time, but even while another is down: see preStop.
  # Only the feature gate MaxUnavailableStatefulSet would prevent that. The disruption budget applies only to evictions.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: electrode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: electrode
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A deleted pod keeps running while the quorum needs it, for up to a week.
      terminationGracePeriodSeconds: 604800
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: electrode
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # containerd's default profile allows bpf(). That of CRI-O does not: see docs/containers.md.
        # With CRI-O, install the derived profile on each node, and name it here with the type Localhost.
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: replica
          image: electrode:latest # replace with the image that you pushed
          imagePullPolicy: IfNotPresent
          # In an IPv6 cluster, change 0.0.0.0 to [::].
          args:
            - replica
            - --config=/etc/electrode/cluster.toml
            - --id=hostname
            - --data-dir=/var/lib/electrode
            - --join
            - --resp-tls=0.0.0.0:6379
            - --resp-cert=/etc/electrode/tls.crt
            - --resp-key=/etc/electrode/tls.key
            - --resp-passwords=/etc/electrode/passwords
            - --metrics=0.0.0.0:9100
          ports:
            - { name: peers, containerPort: 7100, protocol: UDP }
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9100 }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              # For the kernel fast path. Without this line, the replica uses plain UDP.
              add: [BPF, NET_ADMIN, PERFMON]
          # After the kubelet's SIGTERM, the replica waits until the group can spare it, but for only 30 s. This loop renews
          # that wait in the background: SIGURG cancels it, and SIGTERM starts it again. The pause between them lets the
          # replica notice the first, and the lock prevents a second loop, because two SIGTERMs in a row end its wait.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - flock -n /dev/shm/pre-stop -c 'while sleep 20; do kill -URG 1; sleep 5; kill -TERM 1; done' >/dev/null 2>&1 &
          # /live succeeds while the replica waits for DNS or loads its data, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 6
            # A replica that hangs does not get the pod's grace period.
            terminationGracePeriodSeconds: 45
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 6
          # The state may use a quarter of the memory limit. There is no CPU limit, because throttling causes elections.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: config, mountPath: /etc/electrode, readOnly: true }
            - { name: data, mountPath: /var/lib/electrode }
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: electrode }
              - secret: { name: electrode }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
