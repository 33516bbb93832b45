# Unit tests for `promtool test rules`. Each check lists all firing alerts, so it also detects unexpected ones.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: A short restart and a burst of errors are quiet
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_cluster_nodes_unreachable{job="oteld", instance="a"}
        values: 0 1 1 1 0x60
      - series: oteld_cluster_shards_under_replicated{job="oteld", instance="a"}
        values: 0 64x5 0x60
      - series: oteld_receive_requests_total{job="oteld", instance="a"}
        values: 0+100x60
      - series: oteld_receive_replication_failures_total{job="oteld", instance="a"}
        values: 0 0 100x60
      - series: oteld_receive_refused_total{job="oteld", instance="a"}
        values: 0 0 100x60
      - series: oteld_process_start_time_seconds{job="oteld", instance="a"}
        values: 1 1 120x60
      - series: up{job="other", instance="a"}
        values: 0x60
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []

  - name: A lost node is reported without the general alert
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: up{job="oteld", instance="b"}
        values: 0x60
      - series: oteld_cluster_nodes_unreachable{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_cluster_shards_under_replicated{job="oteld", instance="a"}
        values: 64x60
      - series: oteld_cluster_state{job="oteld", instance="a", state="healthy"}
        values: 0x60
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="OteldScrapeFailing", instance="b"}', value: 1 }
          - { labels: '{alertname="OteldNodeUnreachable"}', value: 1 }
          - { labels: '{alertname="OteldShardsUnderReplicated"}', value: 1 }

  - name: A slow node and a skewed clock are named, and a short stall is not
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_cluster_node_slow{job="oteld", instance="a", node="s1"}
        values: 0x7 1x3
      - series: oteld_cluster_node_slow{job="oteld", instance="a", node="s2"}
        values: 1x60
      - series: oteld_cluster_node_clock_offset_seconds{job="oteld", instance="a", node="s2"}
        values: -1x60
      - series: oteld_cluster_node_clock_offset_seconds{job="oteld", instance="a", node="s3"}
        values: -10800x60
    promql_expr_test:
      - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="OteldNodeSlow", node="s2"}', value: 1 }
          - { labels: '{alertname="OteldClockSkewed", node="s3"}', value: 1 }

  - name: An old backlog and a lagging meta member are named, and passing ones are not
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_store_backlog_age_seconds{job="oteld", instance="a", work="tiering"}
        values: 0+60x60
      - series: oteld_store_backlog_age_seconds{job="oteld", instance="a", work="compaction"}
        values: 600x60
      - series: oteld_meta_member_lag_seconds{job="oteld", instance="a", node="s2"}
        values: 0x37 60 120 180 0x19
      - series: oteld_meta_member_lag_seconds{job="oteld", instance="a", node="s3"}
        values: 0+60x60
    promql_expr_test:
      - expr: count by (alertname, node, work) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="OteldBacklogOld", work="tiering"}', value: 1 }
          - { labels: '{alertname="OteldMetaMemberLagging", node="s3"}', value: 1 }

  - name: A healthy cluster does not mask the lost majority of another
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld-staging", instance="a"}
        values: 1x60
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 0x60
      - series: oteld_cluster_shards_without_quorum{job="oteld", instance="a"}
        values: 64x60
      - series: oteld_receive_requests_total{job="oteld", instance="a"}
        values: 0+100x60
      - series: oteld_receive_replication_failures_total{job="oteld", instance="a"}
        values: 0+2x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="OteldShardsWithoutQuorum"}', value: 1 }
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="OteldShardsWithoutQuorum"}', value: 1 }
          - { labels: '{alertname="OteldMetaWithoutLeader"}', value: 1 }
          - { labels: '{alertname="OteldWritesFailing"}', value: 1 }

  - name: Metrics stop arriving
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1 1 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="OteldMetricsAbsent"}', value: 1 }

  - name: The cluster is unstable
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_process_start_time_seconds{job="oteld", instance="a"}
        values: 0+60x60
      - series: oteld_meta_term{job="oteld", instance="a"}
        values: 1+1x60
      - series: oteld_cluster_state{job="oteld", instance="a", state="healthy"}
        values: 0x60
      - series: oteld_cluster_shards_under_replicated{job="oteld", instance="a"}
        values: 0x60
      - series: oteld_security_warnings{job="oteld", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="OteldNodeRestarting", instance="a"}', value: 1 }
          - { labels: '{alertname="OteldFrequentElections"}', value: 1 }
          - { labels: '{alertname="OteldClusterUnhealthy"}', value: 1 }
          - { labels: '{alertname="OteldSecurityWarning", instance="a"}', value: 1 }

  - name: Only the transfer without progress is stalled
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x400
      - series: oteld_cluster_shards_moving{job="oteld", instance="a"}
        values: 4x400
      - series: oteld_catch_up_size_bytes{job="oteld", instance="a"}
        values: 900x400
      - series: oteld_catch_up_copied_bytes{job="oteld", instance="a"}
        values: 5x400
      - series: oteld_catch_up_size_bytes{job="oteld", instance="b"}
        values: 900x400
      - series: oteld_catch_up_copied_bytes{job="oteld", instance="b"}
        values: 5+1x400
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="OteldCatchUpStalled", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - { labels: '{alertname="OteldCatchUpStalled", instance="a"}', value: 1 }
          - { labels: '{alertname="OteldMovesSlow"}', value: 1 }

  - name: Clients exceed limits
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_receive_refused_total{job="oteld", instance="a"}
        values: 0+1x60
      - series: oteld_receive_invalid_total{job="oteld", instance="a"}
        values: 0+1x60
      - series: oteld_receive_items_rejected_total{job="oteld", instance="a"}
        values: 0+1x60
      - series: oteld_tenant_discarded_requests_total{job="oteld", instance="a", reason="rate_limit"}
        values: 0x60
      - series: oteld_tenant_discarded_requests_total{job="oteld", instance="a", reason="series_limit"}
        values: 0+1x60
      - series: oteld_tenant_explosion{job="oteld", instance="a", tenant="shop", label="request_id"}
        values: 1x60
      - series: oteld_admit_memory_bytes{job="oteld", instance="a"}
        values: 81x60
      - series: oteld_admit_memory_limit_bytes{job="oteld", instance="a"}
        values: 100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="OteldWritesRefused"}', value: 1 }
          - { labels: '{alertname="OteldWritesInvalid"}', value: 1 }
          - { labels: '{alertname="OteldItemsRejected"}', value: 1 }
          - { labels: '{alertname="OteldTenantAtLimit"}', value: 1 }
          - { labels: '{alertname="OteldCardinalityExplosion"}', value: 1 }
          - { labels: '{alertname="OteldIngestMemoryHigh", instance="a"}', value: 1 }

  - name: Only the slow disk is named
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="receive", le="1"}
        values: 0+98x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="receive", le="2.5"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="receive", le="+Inf"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="fsync", le="1"}
        values: 0+98x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="fsync", le="2.5"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="a", stage="fsync", le="+Inf"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="b", stage="fsync", le="1"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="b", stage="fsync", le="2.5"}
        values: 0+100x60
      - series: oteld_write_duration_seconds_bucket{job="oteld", instance="b", stage="fsync", le="+Inf"}
        values: 0+100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="OteldWritesSlow"}', value: 1 }
          - { labels: '{alertname="OteldDiskSlow", instance="a"}', value: 1 }

  - name: A disk that lasts 15 hours is reported, and one that lasts 31 hours is not
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x90
      - series: oteld_store_disk_free_bytes{job="oteld", instance="a"}
        values: 2000-1x90
      - series: oteld_store_disk_reserve_bytes{job="oteld", instance="a"}
        values: 1100x90
      - series: oteld_store_disk_free_bytes{job="oteld", instance="b"}
        values: 2000-1x90
      - series: oteld_store_disk_reserve_bytes{job="oteld", instance="b"}
        values: 140x90
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="OteldDiskFillingUp", instance="a"}', value: 1 }

  - name: Storage and background tasks fail
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x90
      - series: oteld_store_read_only{job="oteld", instance="a"}
        values: 1x30
      - series: oteld_store_maintenance_failing{job="oteld", instance="a"}
        values: 1x30
      - series: oteld_object_store_faulty_objects{job="oteld", instance="a"}
        values: 1x30
      - series: oteld_size_limits_announced_deletions{job="oteld", instance="a"}
        values: 1x30
      - series: oteld_cluster_retention_paused{job="oteld", instance="a"}
        values: 1x30
      - series: oteld_object_store_errors_total{job="oteld", instance="a"}
        values: 0+1x90
      - series: oteld_rollups_failures_total{job="oteld", instance="a"}
        values: 0+1x90
      - series: oteld_sampling_failures_total{job="oteld", instance="a"}
        values: 0+1x90
      - series: oteld_size_limits_failures_total{job="oteld", instance="a"}
        values: 0+1x90
      - series: oteld_statistics_failures_total{job="oteld", instance="a"}
        values: 0+1x90
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="OteldStoreReadOnly", instance="a"}', value: 1 }
          - { labels: '{alertname="OteldMaintenanceFailing", instance="a"}', value: 1 }
          - { labels: '{alertname="OteldObjectsFaulty"}', value: 1 }
          - { labels: '{alertname="OteldRetentionPaused"}', value: 1 }
          - { labels: '{alertname="OteldSizeLimitWillDelete"}', value: 1 }
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="OteldObjectStoreFailing"}', value: 1 }
          - { labels: '{alertname="OteldRollupsFailing"}', value: 1 }
          - { labels: '{alertname="OteldSamplingFailing"}', value: 1 }
          - { labels: '{alertname="OteldSizeLimitsFailing"}', value: 1 }
          - { labels: '{alertname="OteldStatisticsFailing"}', value: 1 }

  - name: Backups stop, and a cluster that never had one is quiet
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x3000
      - series: oteld_backup_last_success_timestamp_seconds{job="oteld", instance="a"}
        values: 60x3000
      - series: oteld_backup_last_success_timestamp_seconds{job="oteld-staging", instance="a"}
        values: 0x3000
    promql_expr_test:
      - expr: *firing
        eval_time: 47h
        exp_samples: []
      - expr: *firing
        eval_time: 49h
        exp_samples:
          - { labels: '{alertname="OteldBackupStale"}', value: 1 }

  - name: Queries fail, and client errors do not count
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_query_responses_total{job="oteld", instance="a", result="client_error"}
        values: 0+94x60
      - series: oteld_query_responses_total{job="oteld", instance="a", result="server_error"}
        values: 0x19 6+6x40
      - series: oteld_query_partial_total{job="oteld", instance="a"}
        values: 0+1x60
      - series: oteld_query_slow_total{job="oteld", instance="a"}
        values: 0+11x60
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="OteldQueriesPartial"}', value: 1 }
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="OteldQueriesPartial"}', value: 1 }
          - { labels: '{alertname="OteldQueriesFailing"}', value: 1 }
          - { labels: '{alertname="OteldQueriesSlow"}', value: 1 }

  - name: Rules fail and skip evaluations, first once and then constantly
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x90
      - series: oteld_rules_evaluation_failures_total{job="oteld", instance="a"}
        values: 0 9x19 9+1x60
      - series: oteld_rules_missed_iterations_total{job="oteld", instance="a"}
        values: 0 9x19 9+1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="OteldRulesFailing"}', value: 1 }
          - { labels: '{alertname="OteldRulesSlow"}', value: 1 }

  - name: With destinations, only their failures are reported
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x90
      - series: oteld_rules_alerts{job="oteld", instance="a", state="firing"}
        values: 2x60
      - series: oteld_rules_sent_alerts_total{job="oteld", instance="a"}
        values: 0x60
      - series: oteld_rules_destinations{job="oteld", instance="a"}
        values: 1x60
      - series: oteld_rules_notification_failures_total{job="oteld", instance="a"}
        values: 0+2x60
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="OteldNotificationsFailing"}', value: 1 }

  - name: One Alertmanager fails and then all, and a front without alerts is quiet
    interval: 1m
    input_series:
      - series: oteld_meta_has_leader{job="oteld", instance="a"}
        values: 1x90
      - series: oteld_rules_alerts{job="oteld", instance="a", state="firing"}
        values: 2x60
      - series: oteld_rules_send_failures_total{job="oteld", instance="a"}
        values: 0+12x60
      - series: oteld_rules_sent_alerts_total{job="oteld", instance="a"}
        values: 0+2x20 40x40
      - series: oteld_rules_alerts{job="oteld", instance="b", state="firing"}
        values: 0x60
      - series: oteld_rules_sent_alerts_total{job="oteld", instance="b"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="OteldAlertmanagerFailing"}', value: 1 }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="OteldAlertmanagerFailing"}', value: 1 }
          - { labels: '{alertname="OteldAlertsUndelivered", instance="a"}', value: 1 }
