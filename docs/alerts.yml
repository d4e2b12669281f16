# Alerts for groups of replicas that Prometheus scrapes (`--metrics`), each as a job whose name begins with `electrode`. `client status` and the replicas' logs say more.
groups:
  - name: electrode
    rules:
      - alert: ElectrodeNoLeader
        # Without any replica nobody says that it does not lead.
        expr: (max by (job) (electrode_leads) or 0 * max by (job) (up{job=~"electrode.*"})) < 1
        for: 10s
        labels: { severity: page }
        annotations:
          summary: The group {{ $labels.job }} has no leader and serves no requests
      - alert: ElectrodeReplicaDown
        expr: up{job=~"electrode.*"} == 0 or electrode_ready == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is not taking part in its group. A group of three cannot tolerate another failure"
      - alert: ElectrodeMemberSilent
        expr: electrode_member_silent == 1 and on (instance) electrode_leads == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: Replica {{ $labels.member }} does not answer its leader, {{ $labels.instance }}
      - alert: ElectrodeLongPacketsLost
        expr: electrode_member_narrow == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: Large packets from {{ $labels.instance }} to replica {{ $labels.member }} get lost; its log has the remedy
      - alert: ElectrodeMemberFallsBehind
        expr: electrode_member_lag_ops > 100000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Replica {{ $labels.member }} lacks {{ $value }} ops of the log
      - alert: ElectrodeStateNearlyFull
        expr: electrode_state_bytes > 0.9 * electrode_state_bytes_max
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: The state of {{ $labels.instance }} takes 90 % of its size limit, and writes are refused at 100 %
      - alert: ElectrodeMemoryNearlyExhausted
        expr: process_resident_memory_bytes > 0.8 * electrode_memory_limit_bytes
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} uses 80 % of its memory, and will soon refuse writes that grow the state"
      - alert: ElectrodeVolumeUnwritable
        expr: electrode_volume_writable == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot write its data directory, so it cannot vote; its log has the cause"
      - alert: ElectrodeVolumeNearlyFull
        expr: electrode_volume_space_low == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: The volume of {{ $labels.instance }} is nearly full. The group refuses new data once no quorum has room
      - alert: ElectrodeVolumeSlow
        expr: min_over_time(electrode_volume_sync_seconds[5m]) > 0.05
        labels: { severity: ticket }
        annotations:
          summary: Syncs on {{ $labels.instance }} take {{ $value }} s or more
      - alert: ElectrodeVolumeNotPersistent
        expr: electrode_volume_persistent == 0
        labels: { severity: ticket }
        annotations:
          summary: The log of {{ $labels.instance }} is in memory or in a container's own layer, and can be lost with it
      - alert: ElectrodeDiverged
        expr: electrode_diverged == 1
        labels: { severity: page }
        annotations:
          summary: The state of {{ $labels.instance }} has diverged from its group
      - alert: ElectrodeLeadersChange
        expr: changes(electrode_view[10m]) > 5
        labels: { severity: ticket }
        annotations:
          summary: The group of {{ $labels.instance }} changed its leader {{ $value }} times in ten minutes
      - alert: ElectrodeFastPathLost
        expr: electrode_fast_path == 0 and on (instance) max_over_time(electrode_fast_path[1d]) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: The kernel no longer acknowledges for {{ $labels.instance }}
