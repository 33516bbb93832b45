# Prometheus alert rules for oteld; see docs/monitoring.md. `job` identifies a cluster and `instance` a node.
# The `for` of a rule on a rate exceeds its range, so that a single burst does not fire it.
groups:
  - name: oteld-cluster
    rules:
      - alert: OteldMetricsAbsent
        expr: absent(oteld_meta_has_leader)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No meta node reports metrics, so the cluster alerts cannot fire.
          runbook_url: docs/runbooks/missing-metrics.md
      - alert: OteldScrapeFailing
        expr: up{job=~".*oteld.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          runbook_url: docs/runbooks/missing-metrics.md
      - alert: OteldNodeUnreachable
        expr: max by (job) (oteld_cluster_nodes_unreachable) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} has unreachable nodes ({{ $value }}).
          runbook_url: docs/runbooks/lost-node.md
      - alert: OteldNodeSlow
        expr: max by (job, node) (oteld_cluster_node_slow) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} of {{ $labels.job }} is slow, and queries avoid it.
          runbook_url: docs/runbooks/unhealthy-cluster.md#slow-node
      - alert: OteldClockSkewed
        expr: max by (job, node) (abs(oteld_cluster_node_clock_offset_seconds)) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.node }} differs from the rest of {{ $labels.job }} by {{ $value }} s.
          runbook_url: docs/runbooks/unhealthy-cluster.md#skewed-clock
      - alert: OteldNodeRestarting
        expr: max by (job, instance) (changes(oteld_process_start_time_seconds[30m])) > 2
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} restarted {{ $value }} times in 30 minutes.
          runbook_url: docs/runbooks/unhealthy-cluster.md#restarts
      - alert: OteldShardsWithoutQuorum
        expr: max by (job) (oteld_cluster_shards_without_quorum) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Writes to {{ $value }} shards of {{ $labels.job }} fail, and their queries may be partial.
          runbook_url: docs/runbooks/lost-shard-quorum.md
      - alert: OteldShardsUnderReplicated
        expr: max by (job) (oteld_cluster_shards_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Another failure can block writes to {{ $value }} shards of {{ $labels.job }}.
          runbook_url: docs/runbooks/lost-node.md
      - alert: OteldClusterUnhealthy
        expr: |
          min by (job) (oteld_cluster_state{state="healthy"}) == 0
          unless max by (job) (oteld_cluster_shards_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} is not healthy, although no shard is under-replicated.
          runbook_url: docs/runbooks/unhealthy-cluster.md
      - alert: OteldMetaWithoutLeader
        expr: max by (job) (oteld_meta_has_leader) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The meta group of {{ $labels.job }} has no leader, so repairs are blocked.
          runbook_url: docs/runbooks/lost-meta-group.md
      - alert: OteldMetaMemberLagging
        expr: max by (job, node) (oteld_meta_member_lag_seconds) >= 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Meta member {{ $labels.node }} of {{ $labels.job }} lags, so another failure can block repairs.
          runbook_url: docs/runbooks/unhealthy-cluster.md#lagging-meta-member
      # A restarting node reports term 0 at first, so use the node with the fewest changes.
      - alert: OteldFrequentElections
        expr: min by (job) (changes(oteld_meta_term[1h])) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The meta group of {{ $labels.job }} holds frequent elections.
          runbook_url: docs/runbooks/unhealthy-cluster.md#elections
      - alert: OteldMovesSlow
        expr: max by (job) (oteld_cluster_shards_moving) > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: Shards of {{ $labels.job }} have been moving for six hours.
          runbook_url: docs/runbooks/unhealthy-cluster.md#moves-and-catch-up
      - alert: OteldCatchUpStalled
        expr: |
          max by (job, instance) (oteld_catch_up_size_bytes > 0 and changes(oteld_catch_up_copied_bytes[15m]) == 0)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The snapshot transfer to {{ $labels.instance }} makes no progress.
          runbook_url: docs/runbooks/unhealthy-cluster.md#moves-and-catch-up
      - alert: OteldSecurityWarning
        expr: max by (job, instance) (oteld_security_warnings) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} has an unprotected port, or a certificate or audit log problem.
          runbook_url: docs/runbooks/unhealthy-cluster.md#security-warnings

  - name: oteld-ingest
    rules:
      - alert: OteldWritesFailing
        expr: |
          sum by (job) (rate(oteld_receive_replication_failures_total[2m]))
          / sum by (job) (rate(oteld_receive_requests_total[2m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: In {{ $labels.job }}, {{ $value | humanizePercentage }} of writes reach no quorum.
          runbook_url: docs/runbooks/failing-writes.md#no-quorum
      - alert: OteldWritesRefused
        expr: sum by (job) (rate(oteld_receive_refused_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} refuses writes because of a size, memory or rate limit.
          runbook_url: docs/runbooks/failing-writes.md#refused-requests
      - alert: OteldWritesInvalid
        expr: sum by (job, signal) (rate(oteld_receive_invalid_total[5m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} receives invalid requests with {{ $labels.signal }}.
          runbook_url: docs/runbooks/failing-writes.md#invalid-requests-and-rejected-items
      - alert: OteldItemsRejected
        expr: sum by (job, signal) (rate(oteld_receive_items_rejected_total[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} rejects some {{ $labels.signal }}, which clients do not retry.
          runbook_url: docs/runbooks/failing-writes.md#invalid-requests-and-rejected-items
      - alert: OteldTenantAtLimit
        expr: |
          sum by (job, tenant) (rate(oteld_tenant_discarded_requests_total{reason=~"rate_limit|series_limit|resource_limit"}[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Tenant {{ $labels.tenant }} of {{ $labels.job }} exceeds a limit on its writes.
          runbook_url: docs/runbooks/failing-writes.md#refused-requests
      - alert: OteldCardinalityExplosion
        expr: max without (instance) (oteld_tenant_explosion) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            Cluster {{ $labels.job }} rejects new {{ $labels.kind }} of tenant {{ $labels.tenant }}:
            {{ $labels.sender }} {{ $labels.metric }}{{ with $labels.label }} has too many values of the label {{ . }}{{ end }}.
          runbook_url: docs/runbooks/failing-writes.md#refused-requests
      - alert: OteldIngestMemoryHigh
        expr: |
          max by (job, instance) (avg_over_time(oteld_admit_memory_bytes[5m]) / oteld_admit_memory_limit_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Front {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its ingest memory.
          runbook_url: docs/runbooks/front-out-of-memory.md
      - alert: OteldWritesSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, le) (rate(oteld_write_duration_seconds_bucket{stage="receive"}[5m]))
          ) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The p99 write latency of {{ $labels.job }} is above one second.
          runbook_url: docs/runbooks/failing-writes.md#slow-writes
      - alert: OteldDiskSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(oteld_write_duration_seconds_bucket{stage="fsync"}[5m]))
          ) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The p99 fsync latency of {{ $labels.instance }} is above one second.
          runbook_url: docs/runbooks/failing-writes.md#slow-writes

  - name: oteld-storage
    rules:
      - alert: OteldDiskFillingUp
        expr: |
          min by (job, instance) (
            predict_linear(oteld_store_disk_free_bytes[6h], 86400) < oteld_store_disk_reserve_bytes
          )
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: At the current rate, the disk of {{ $labels.instance }} is full within a day.
          runbook_url: docs/runbooks/full-disk.md
      - alert: OteldStoreReadOnly
        expr: max by (job, instance) (oteld_store_read_only) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The store of {{ $labels.instance }} refuses writes.
          runbook_url: docs/runbooks/full-disk.md
      - alert: OteldMaintenanceFailing
        expr: max by (job, instance) (oteld_store_maintenance_failing) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} cannot flush, compact or tier.
          runbook_url: docs/runbooks/background-failures.md
      - alert: OteldBacklogOld
        expr: max by (job, instance, work) (oteld_store_backlog_age_seconds) >= 1800
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} is over 30 minutes behind with {{ $labels.work }}.
          runbook_url: docs/runbooks/background-failures.md#backlogs
      - alert: OteldRollupsFailing
        expr: sum by (job) (rate(oteld_rollups_failures_total[15m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} cannot build rollups, so its raw samples do not expire.
          runbook_url: docs/runbooks/background-failures.md
      - alert: OteldSamplingFailing
        expr: sum by (job) (rate(oteld_sampling_failures_total[15m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Tail or adaptive sampling fails in {{ $labels.job }}.
          runbook_url: docs/runbooks/background-failures.md
      - alert: OteldSizeLimitsFailing
        expr: sum by (job) (rate(oteld_size_limits_failures_total[15m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} cannot enforce the size limits of its tenants.
          runbook_url: docs/runbooks/background-failures.md
      - alert: OteldSizeLimitWillDelete
        expr: max by (job) (oteld_size_limits_announced_deletions) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A size limit or a change of retention in {{ $labels.job }} is about to delete the oldest data of a tenant.
          runbook_url: docs/runbooks/size-limit.md
      - alert: OteldStatisticsFailing
        expr: sum by (job) (rate(oteld_statistics_failures_total[15m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} cannot update the service statistics.
          runbook_url: docs/runbooks/background-failures.md
      - alert: OteldObjectStoreFailing
        expr: sum by (job) (rate(oteld_object_store_errors_total[15m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Object store requests of {{ $labels.job }} fail.
          runbook_url: docs/runbooks/bucket-outage.md
      - alert: OteldObjectsFaulty
        expr: max by (job) (oteld_object_store_faulty_objects) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Tiered data of {{ $labels.job }} is missing or corrupt.
          runbook_url: docs/runbooks/lost-object.md
      - alert: OteldRetentionPaused
        expr: max by (job) (oteld_cluster_retention_paused) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} does not delete expired data.
          runbook_url: docs/runbooks/long-downtime.md
      # Remove `> 0` to alert also if the cluster has never been backed up.
      - alert: OteldBackupStale
        expr: time() - (max by (job) (oteld_backup_last_success_timestamp_seconds) > 0) > 2 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The last complete backup of {{ $labels.job }} is over two days old.
          runbook_url: docs/runbooks/failed-backup.md

  - name: oteld-queries
    rules:
      - alert: OteldQueriesFailing
        expr: |
          sum by (job) (rate(oteld_query_responses_total{result="server_error"}[5m]))
          / sum by (job) (rate(oteld_query_responses_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: In {{ $labels.job }}, {{ $value | humanizePercentage }} of queries fail.
          runbook_url: docs/runbooks/failing-queries.md
      - alert: OteldQueriesPartial
        expr: sum by (job) (rate(oteld_query_partial_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Queries of {{ $labels.job }} fail or lack rows, because their results are partial.
          runbook_url: docs/runbooks/failing-queries.md
      - alert: OteldQueriesSlow
        expr: |
          sum by (job) (rate(oteld_query_slow_total[5m]))
          / sum by (job) (rate(oteld_query_responses_total[5m])) > 0.1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: In {{ $labels.job }}, {{ $value | humanizePercentage }} of queries are slow.
          runbook_url: docs/runbooks/failing-queries.md

  - name: oteld-rules
    rules:
      - alert: OteldRulesFailing
        expr: sum by (job) (rate(oteld_rules_evaluation_failures_total[10m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Rules fail in {{ $labels.job }}, so alerts may be missing or outdated.
          runbook_url: docs/runbooks/failing-rules.md#failed-evaluations
      - alert: OteldRulesSlow
        expr: sum by (job) (rate(oteld_rules_missed_iterations_total[10m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Rule groups of {{ $labels.job }} skip evaluations.
          runbook_url: docs/runbooks/failing-rules.md#skipped-evaluations
      - alert: OteldAlertmanagerFailing
        expr: sum by (job) (rate(oteld_rules_send_failures_total[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Requests from {{ $labels.job }} to an Alertmanager fail.
          runbook_url: docs/runbooks/failing-rules.md#undelivered-alerts
      - alert: OteldNotificationsFailing
        expr: sum by (job) (rate(oteld_rules_notification_failures_total[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A destination of {{ $labels.job }} does not accept its notifications.
          runbook_url: docs/runbooks/failing-rules.md#undelivered-alerts
      # Also fires if there is neither an Alertmanager nor a destination.
      - alert: OteldAlertsUndelivered
        expr: |
          sum by (job, instance) (oteld_rules_alerts{state="firing"}) > 0
          and sum by (job, instance) (rate(oteld_rules_sent_alerts_total[5m])) == 0
          unless sum by (job, instance) (oteld_rules_destinations) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} firing alerts of {{ $labels.instance }} reach no Alertmanager."
          runbook_url: docs/runbooks/failing-rules.md#undelivered-alerts
