# promtool test rules alerts_test.yaml
#
# Each test also has a series that must not fire.

rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'kontiki_build_info{job="dead",instance="a"}', values: '1x5 stale'}
      - {series: 'kontiki_build_info{job="returns",instance="a"}', values: '1x5 stale _x10 1x1500'}
      - {series: 'kontiki_build_info{job="degraded",instance="a"}', values: '1x5 stale'}
      - {series: 'kontiki_build_info{job="degraded",instance="b"}', values: '1x1500'}
      - {series: 'up{job="quiet",instance="b"}', values: '0x1500'}
    alert_rule_test:
      - {alertname: KontikiClusterDown, eval_time: 5m}
      - alertname: KontikiClusterDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: "dead", severity: "critical"}
            exp_annotations:
              summary: "No node of the cluster reports metrics. Start the nodes, or check their network."
          - exp_labels: {job: "returns", severity: "critical"}
            exp_annotations:
              summary: "No node of the cluster reports metrics. Start the nodes, or check their network."
      - alertname: KontikiClusterDown
        eval_time: 25h
        exp_alerts:
          - exp_labels: {job: "dead", severity: "critical"}
            exp_annotations:
              summary: "No node of the cluster reports metrics. Start the nodes, or check their network."
  - interval: 1m
    input_series:
      - {series: 'up{job="kontiki",instance="a"}', values: '0x90'}
      - {series: 'up{job="kontiki",instance="b"}', values: '1x90'}
      - {series: 'kontiki_build_info{job="kontiki",instance="b"}', values: '1x90'}
      - {series: 'up{job="quiet",instance="b"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiNodeDown, eval_time: 0m}
      - alertname: KontikiNodeDown
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "A node does not respond to Prometheus. Start it, or check its network."
  - interval: 1m
    input_series:
      - {series: 'kontiki_group_failures_tolerated{job="kontiki",instance="a",group="1"}', values: '-1x90'}
      - {series: 'kontiki_group_failures_tolerated{job="kontiki",instance="a",group="2"}', values: '-1x90'}
      - {series: 'kontiki_group_failures_tolerated{job="kontiki",instance="b",group="2"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiGroupUnavailable, eval_time: 0m}
      - alertname: KontikiGroupUnavailable
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", group: "1", severity: "critical"}
            exp_annotations:
              summary: "A group has no majority, so its keys are unavailable. Run `kontiki cluster status`."
  - interval: 1m
    input_series:
      - {series: 'kontiki_failures_tolerated{job="kontiki",instance="a"}', values: '0x90'}
      - {series: 'kontiki_failures_tolerated{job="quiet",instance="b"}', values: '1x90'}
    alert_rule_test:
      - {alertname: KontikiNoFailureTolerated, eval_time: 0m}
      - alertname: KontikiNoFailureTolerated
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", severity: "warning"}
            exp_annotations:
              summary: "One more failure stops a group. Run `kontiki cluster status`."
  - interval: 1m
    input_series:
      - {series: 'kontiki_peers_unreachable{job="kontiki",instance="a"}', values: '1x90'}
      - {series: 'kontiki_peers_unreachable{job="kontiki",instance="b"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiPeersUnreachable, eval_time: 0m}
      - alertname: KontikiPeersUnreachable
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "A node cannot reach some of its peers. Its log names them, with the reason."
  - interval: 1m
    input_series:
      - {series: 'kontiki_replica_lag_entries{job="kontiki",instance="a",group="1",node="3"}', values: '200000x90'}
      - {series: 'kontiki_replica_lag_entries{job="kontiki",instance="a",group="1",node="2"}', values: '50x90'}
    alert_rule_test:
      - {alertname: KontikiReplicaLagging, eval_time: 0m}
      - alertname: KontikiReplicaLagging
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", node: "3", severity: "warning"}
            exp_annotations:
              summary: "A node is far behind its leaders. Check its disk and network."
  - interval: 1m
    input_series:
      - {series: 'kontiki_raft_term{job="kontiki",instance="a",group="1"}', values: '0+2x90'}
      - {series: 'kontiki_raft_term{job="kontiki",instance="a",group="2"}', values: '7x90'}
    alert_rule_test:
      - {alertname: KontikiFrequentElections, eval_time: 0m}
      - alertname: KontikiFrequentElections
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", group: "1", severity: "warning"}
            exp_annotations:
              summary: "A group keeps changing its leader. Check for a slow disk, a busy CPU or packet loss."
  - interval: 1m
    input_series:
      - {series: 'kontiki_replicas_without_state{job="kontiki",instance="a"}', values: '1x90'}
      - {series: 'kontiki_replicas_without_state{job="kontiki",instance="b"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiReplicaWithoutState, eval_time: 0m}
      - alertname: KontikiReplicaWithoutState
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "A replica has lost its state or has diverged, and has not recovered. Check the log."
  - interval: 1m
    input_series:
      - {series: 'kontiki_damaged_files_total{job="kontiki",instance="a"}', values: '0x45 1x45'}
      - {series: 'kontiki_damaged_files_total{job="kontiki",instance="b"}', values: '3x90'}
    alert_rule_test:
      - {alertname: KontikiCorruptFiles, eval_time: 0m}
      - alertname: KontikiCorruptFiles
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "The scrubber has found corrupt files. Replace the disk."
  - interval: 1m
    input_series:
      - {series: 'kontiki_disk_free_bytes{job="kontiki",instance="a"}', values: '10x90'}
      - {series: 'kontiki_disk_size_bytes{job="kontiki",instance="a"}', values: '100x90'}
      - {series: 'kontiki_disk_free_bytes{job="kontiki",instance="b"}', values: '20x90'}
      - {series: 'kontiki_disk_size_bytes{job="kontiki",instance="b"}', values: '100x90'}
    alert_rule_test:
      - {alertname: KontikiDiskAlmostFull, eval_time: 0m}
      - alertname: KontikiDiskAlmostFull
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "Less than 15% of the disk is free. Enlarge it, or delete keys."
  - interval: 1m
    input_series:
      - {series: 'kontiki_disk_full{job="kontiki",instance="a"}', values: '1x90'}
      - {series: 'kontiki_disk_full{job="kontiki",instance="b"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiDiskFull, eval_time: 0m}
      - alertname: KontikiDiskFull
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "The disk is full, and the node accepts only writes that delete data."
  - interval: 1m
    input_series:
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="a",le="0.1"}', values: '0x90'}
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="a",le="1"}', values: '0+60x90'}
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="a",le="+Inf"}', values: '0+60x90'}
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="b",le="0.1"}', values: '0+60x90'}
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="b",le="1"}', values: '0+60x90'}
      - {series: 'kontiki_log_sync_seconds_bucket{job="kontiki",instance="b",le="+Inf"}', values: '0+60x90'}
    alert_rule_test:
      - {alertname: KontikiSlowDisk, eval_time: 0m}
      - alertname: KontikiSlowDisk
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "Log syncs are slow, and every write waits for them."
  - interval: 1m
    input_series:
      - {series: 'kontiki_errors_total{job="kontiki",instance="a",kind="OOM"}', values: '0+60x90'}
      - {series: 'kontiki_errors_total{job="kontiki",instance="a",kind="WRONGTYPE"}', values: '0+60x90'}
      - {series: 'kontiki_errors_total{job="kontiki",instance="a",kind="TRYAGAIN"}', values: '9x90'}
    alert_rule_test:
      - {alertname: KontikiRequestsFailing, eval_time: 0m}
      - alertname: KontikiRequestsFailing
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", kind: "OOM", severity: "critical"}
            exp_annotations:
              summary: "Clients get errors because the store is unavailable, overloaded or full."
  - interval: 1m
    input_series:
      - {series: 'kontiki_backup_last_success_timestamp_seconds{job="kontiki",instance="a"}', values: '0x90'}
      - {series: 'kontiki_backup_interval_seconds{job="kontiki",instance="a"}', values: '600x90'}
      - {series: 'kontiki_backup_last_success_timestamp_seconds{job="quiet",instance="b"}', values: '0+60x90'}
      - {series: 'kontiki_backup_interval_seconds{job="quiet",instance="b"}', values: '600x90'}
    alert_rule_test:
      - {alertname: KontikiBackupOverdue, eval_time: 0m}
      - alertname: KontikiBackupOverdue
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", severity: "critical"}
            exp_annotations:
              summary: "The last scheduled backup is two intervals old, or there is none. Check the logs."
  - interval: 1m
    input_series:
      - {series: 'kontiki_backup_failures_total{job="kontiki",instance="a"}', values: '0+1x90'}
      - {series: 'kontiki_backup_failures_total{job="kontiki",instance="b"}', values: '0x45 1x45'}
    alert_rule_test:
      - {alertname: KontikiBackupFailing, eval_time: 0m}
      - alertname: KontikiBackupFailing
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "Scheduled backups fail on this node. Its log has the reason."
  - interval: 1m
    input_series:
      - {series: 'kontiki_certificate_expiry_seconds{job="kontiki",instance="a"}', values: '864000x90'}
      - {series: 'kontiki_certificate_expiry_seconds{job="kontiki",instance="b"}', values: '8640000x90'}
      - {series: 'kontiki_certificate_expiry_seconds{job="kontiki",instance="fresh"}', values: '86400x90'}
      - {series: 'kontiki_certificate_renewal_seconds{job="kontiki",instance="fresh"}', values: '64800x90'}
      - {series: 'kontiki_certificate_expiry_seconds{job="kontiki",instance="due"}', values: '24000x90'}
      - {series: 'kontiki_certificate_renewal_seconds{job="kontiki",instance="due"}', values: '2400x90'}
    alert_rule_test:
      - {alertname: KontikiCertificateExpiring, eval_time: 0m}
      - alertname: KontikiCertificateExpiring
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "The node's certificate expires soon, or has expired. Renew it."
          - exp_labels: {job: "kontiki", instance: "due", severity: "warning"}
            exp_annotations:
              summary: "The node's certificate expires soon, or has expired. Renew it."
  - interval: 1m
    input_series:
      - {series: 'kontiki_node_sick{job="kontiki",instance="a",node="2",cause="slow-disk"}', values: '1x90'}
      - {series: 'kontiki_node_sick{job="kontiki",instance="b",node="2",cause="slow-disk"}', values: '1x90'}
      - {series: 'kontiki_node_sick{job="kontiki",instance="b",node="1",cause="slow-disk"}', values: '0x90'}
    alert_rule_test:
      - {alertname: KontikiNodeSick, eval_time: 0m}
      - alertname: KontikiNodeSick
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", node: "2", cause: "slow-disk", severity: "warning"}
            exp_annotations:
              summary: "Node 2 is sick: slow-disk. See `kontiki cluster status`."
  - interval: 1m
    input_series:
      - {series: 'kontiki_import_checkpoint_age_seconds{job="kontiki",instance="a"}', values: '0+60x10'}
      - {series: 'kontiki_import_checkpoint_age_seconds{job="quiet",instance="b"}', values: '10x10'}
    alert_rule_test:
      - {alertname: KontikiImportStalled, eval_time: 0m}
      - alertname: KontikiImportStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "kontiki", severity: "warning"}
            exp_annotations:
              summary: "The store is read-only, and its import makes no progress. Check `kontiki import --follow` and its source."
  - interval: 1m
    input_series:
      - {series: 'kontiki_moves_paused{job="kontiki",instance="a"}', values: '1x90'}
      - {series: 'kontiki_moves_blocked{job="kontiki",instance="a",kind="repair"}', values: '1x90'}
      - {series: 'kontiki_moves_blocked{job="kontiki",instance="a",kind="reshard"}', values: '1x5 0x85'}
    alert_rule_test:
      - {alertname: KontikiMovesPaused, eval_time: 30m}
      - alertname: KontikiMovesPaused
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: "kontiki", severity: "warning"}
            exp_annotations:
              summary: "Automatic moves are paused, so no lost node is replaced. Run `kontiki cluster resume`."
      - {alertname: KontikiMoveBlocked, eval_time: 5m}
      - alertname: KontikiMoveBlocked
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "kontiki", kind: "repair", severity: "warning"}
            exp_annotations:
              summary: "A repair waits for a node or for disk space. See `kontiki cluster status`."
