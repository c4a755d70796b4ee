# Prometheus alerting rules. They assume one scrape job per cluster.

groups:
  - name: kontiki
    rules:
      # Service discovery drops dead targets, so `up` may be absent. The rule remembers the cluster
      # through its own alert. To retire a cluster, add job!="NAME" to both ranges for a day.
      - alert: KontikiClusterDown
        expr: |
          (
            group by (job) (max_over_time(kontiki_build_info[1d]))
            or group by (job) (max_over_time(ALERTS{alertname="KontikiClusterDown"}[1d]))
          ) unless on (job) kontiki_build_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of the cluster reports metrics. Start the nodes, or check their network."
      - alert: KontikiNodeDown
        expr: up == 0 and on (job) max_over_time(kontiki_build_info[1h])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node does not respond to Prometheus. Start it, or check its network."
      - alert: KontikiGroupUnavailable
        expr: max by (job, group) (kontiki_group_failures_tolerated) < 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A group has no majority, so its keys are unavailable. Run `kontiki cluster status`."
      - alert: KontikiNoFailureTolerated
        expr: max by (job) (kontiki_failures_tolerated) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One more failure stops a group. Run `kontiki cluster status`."
      - alert: KontikiPeersUnreachable
        expr: kontiki_peers_unreachable > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A node cannot reach some of its peers. Its log names them, with the reason."
      - alert: KontikiReplicaLagging
        expr: max by (job, node) (kontiki_replica_lag_entries) > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A node is far behind its leaders. Check its disk and network."
      - alert: KontikiFrequentElections
        expr: max by (job, group) (delta(kontiki_raft_term[15m])) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A group keeps changing its leader. Check for a slow disk, a busy CPU or packet loss."
      - alert: KontikiReplicaWithoutState
        expr: kontiki_replicas_without_state > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica has lost its state or has diverged, and has not recovered. Check the log."
      - alert: KontikiCorruptFiles
        expr: increase(kontiki_damaged_files_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The scrubber has found corrupt files. Replace the disk."
      - alert: KontikiDiskAlmostFull
        expr: kontiki_disk_free_bytes / kontiki_disk_size_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than 15% of the disk is free. Enlarge it, or delete keys."
      - alert: KontikiDiskFull
        expr: kontiki_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk is full, and the node accepts only writes that delete data."
      - alert: KontikiNodeSick
        expr: max by (job, node, cause) (kontiki_node_sick) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is sick: {{ $labels.cause }}. See `kontiki cluster status`."
      - alert: KontikiMovesPaused
        expr: max by (job) (kontiki_moves_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Automatic moves are paused, so no lost node is replaced. Run `kontiki cluster resume`."
      - alert: KontikiMoveBlocked
        expr: max by (job, kind) (kontiki_moves_blocked) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} waits for a node or for disk space. See `kontiki cluster status`."
      - alert: KontikiSlowDisk
        expr: histogram_quantile(0.99, rate(kontiki_log_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Log syncs are slow, and every write waits for them."
      - alert: KontikiRequestsFailing
        expr: sum by (job, kind) (rate(kontiki_errors_total{kind=~"CLUSTERDOWN|TRYAGAIN|UNKNOWN|MISCONF|OOM"}[5m])) > 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Clients get errors because the store is unavailable, overloaded or full."
      - alert: KontikiImportStalled
        expr: max by (job) (kontiki_import_checkpoint_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store is read-only, and its import makes no progress. Check `kontiki import --follow` and its source."
      - alert: KontikiBackupOverdue
        expr: time() - max by (job) (kontiki_backup_last_success_timestamp_seconds) > 2 * max by (job) (kontiki_backup_interval_seconds)
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "The last scheduled backup is two intervals old, or there is none. Check the logs."
      - alert: KontikiBackupFailing
        expr: increase(kontiki_backup_failures_total[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups fail on this node. Its log has the reason."
      # The second line is for nodes whose release does not export the renewal time.
      - alert: KontikiCertificateExpiring
        expr: |
          (kontiki_certificate_renewal_seconds
            or kontiki_certificate_expiry_seconds - 21 * 86400) < time()
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node's certificate expires soon, or has expired. Renew it."
