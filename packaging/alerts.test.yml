# Tests of alerts.yml, for `promtool test rules`. Each series has one sample a minute: `1x9` is ten samples of 1, and
# `0+5x2` is 0 5 10. Most tests compare the list of all alerts that have fired, so any other alert fails them too.
rule_files: [alerts.yml]

tests:
  - name: restart and catch-up raise no alert
    interval: 1m
    input_series:
      # Paris takes 600 updates a minute. Ohio is away in minutes 5 and 6, and then catches up for five minutes.
      - { series: 'up{job="chinwag", instance="paris"}', values: 1x40 }
      - { series: 'up{job="chinwag", instance="ohio"}', values: 1x4 0 0 1x33 }
      - { series: 'chinwag_members{job="chinwag", instance="paris"}', values: 2x40 }
      - { series: 'chinwag_members{job="chinwag", instance="ohio"}', values: 2x4 stale _ 2x33 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="ready"}', values: 1x40 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="ohio", state="ready"}', values: 1x3 0 stale _ 0x4 1x28 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="ohio", state="read_only"}', values: 0x3 1 stale _ 0x33 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="ohio", state="catching_up"}', values: 0x4 stale _ 1x4 0x28 }
      - { series: 'chinwag_query_held_back_oldest_seconds{job="chinwag", instance="ohio"}', values: 0x4 stale _ 50x4 0x28 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 0x4 50 110 0x33 }
      - { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm1"}', values: 0x40 }
      - { series: 'chinwag_peer_uncompared_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 1200+60x40 }
      - { series: 'chinwag_updates_held{job="chinwag", instance="paris", origin="rm0"}', values: 0+600x40 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm1"}', values: 5x4 500 1100-200x5 5x28 }
      - { series: 'chinwag_dropped_total{job="chinwag", instance="paris", reason="handshake_failed"}', values: 0+10x40 }
      - { series: 'chinwag_dropped_total{job="chinwag", instance="paris", reason="unexpected_message"}', values: 0x6 50x33 }
      - { series: 'chinwag_fsync_seconds_sum{job="chinwag", instance="paris"}', values: 0+6x40 }
      - { series: 'chinwag_fsync_seconds_count{job="chinwag", instance="paris"}', values: 0+600x40 }
      - { series: 'chinwag_disk_wait_seconds{job="chinwag", instance="paris"}', values: 0.01x20 6 0.01x18 }
      # A compaction needs much of the free space for a minute.
      - { series: 'chinwag_engine_bytes{job="chinwag", instance="paris"}', values: 3e9x40 }
      - { series: 'chinwag_disk_space_left_bytes{job="chinwag", instance="paris"}', values: 4e9x20 1e9 1e9 4e9x17 }
    promql_expr_test:
      - &fired
        expr: group without (alertstate, severity, job) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 40m

  - name: idle cluster with a read replica and a gateway raises no alert
    interval: 1m
    input_series:
      - &up { series: 'up{job="chinwag", instance="paris"}', values: 1x40 }
      - { series: 'up{job="chinwag", instance="lima"}', values: 1x40 }
      - { series: 'up{job="chinwag", instance="gateway"}', values: 1x40 }
      - { series: 'up{job="node", instance="desk"}', values: 0x40 }
      - &alone { series: 'chinwag_members{job="chinwag", instance="paris"}', values: 1x40 }
      - &ready { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="ready"}', values: 1x40 }
      - { series: 'chinwag_fsync_seconds_sum{job="chinwag", instance="paris"}', values: 0x9 2x30 }
      - { series: 'chinwag_fsync_seconds_count{job="chinwag", instance="paris"}', values: 0x9 1x30 }
      # Lima is the read replica. Its lag is out of date.
      - { series: 'chinwag_members{job="chinwag", instance="lima"}', values: 1x40 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="lima", state="ready"}', values: 1x40 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="lima", peer="rm0"}', values: 0x40 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="lima", peer="rm0"}', values: 20x40 }
      - { series: 'chinwag_updates_held{job="chinwag", instance="lima", origin="rm0"}', values: 30x40 }
    promql_expr_test: [*fired]

  - name: removal of a member raises no alert
    interval: 1m
    input_series:
      - *up
      - *ready
      - { series: 'chinwag_members{job="chinwag", instance="paris"}', values: 2x9 1x30 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 0x9 stale }
      - { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm1"}', values: 0x9 stale }
      - { series: 'up{job="chinwag", instance="ohio"}', values: 1x9 0 0 stale }
      - { series: 'chinwag_members{job="chinwag", instance="ohio"}', values: 2x9 stale }
      - { series: 'chinwag_replica_state{job="chinwag", instance="ohio", state="ready"}', values: 1x9 stale }
    promql_expr_test: [*fired]

  - name: dead member is down and silent
    interval: 1m
    input_series:
      - *up
      - *ready
      - &pair { series: 'chinwag_members{job="chinwag", instance="paris"}', values: 2x40 }
      - &equal { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm1"}', values: 0x40 }
      - { series: 'up{job="chinwag", instance="ohio"}', values: 0x40 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 10800+60x40 }
      - { series: 'chinwag_peer_uncompared_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 10800+60x40 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm1"}', values: 900+10x40 }
      - &held { series: 'chinwag_updates_held{job="chinwag", instance="paris", origin="rm0"}', values: 9000+10x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagDown", instance="ohio"}', value: 1 }
          - { labels: '{alertname="ChinwagPeerSilent", instance="paris", peer="rm1"}', value: 1 }

  - name: only a lag that is old and does not shrink raises an alert
    interval: 1m
    input_series:
      - *up
      - *ready
      - *held
      # Peer rm1 stays behind, rm2 returns after hours and catches up, and rm3 lacks only the latest updates.
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm1"}', values: 0+10x9 99 97 95 99 97 95 99 97 95 99 97 95 99 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm2"}', values: 900-22x40 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm3"}', values: 3x40 }
      - &heard { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 0x40 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm2"}', values: 0x40 }
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm3"}', values: 0x40 }
      - *equal
      - { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm2"}', values: 0x40 }
      - { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm3"}', values: 0x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagReplicationLags", instance="paris", peer="rm1"}', value: 1 }

  - name: warning comes before the disk is full
    interval: 1m
    input_series:
      - *up
      - *alone
      - { series: 'chinwag_engine_bytes{job="chinwag", instance="paris"}', values: 3000000000+50000000x30 4.5e9x9 }
      - { series: 'chinwag_disk_space_left_bytes{job="chinwag", instance="paris"}', values: 3000000000-100000000x30 0x9 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="ready"}', values: 1x29 0x10 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="full"}', values: 0x29 1x10 }
    promql_expr_test:
      - <<: *fired
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ChinwagDiskSpaceLow", instance="paris"}', value: 1 }
    alert_rule_test:
      - alertname: ChinwagNotReady
        eval_time: 40m
        exp_alerts:
          - exp_labels: { job: chinwag, instance: paris, state: full, severity: critical }
            exp_annotations: { summary: "paris is not ready, because its disk is full. Enlarge the disk, or delete keys." }

  - name: unusable token file of a gateway raises an alert
    interval: 1m
    input_series:
      - { series: 'chinwag_reload_failed{job="chinwag", instance="gateway", file="tokens"}', values: 0x9 1x30 }
      - { series: 'chinwag_reload_failed{job="chinwag", instance="gateway", file="certificate"}', values: 0x9 1 0x29 }
    alert_rule_test:
      - alertname: ChinwagReloadFailed
        eval_time: 40m
        exp_alerts:
          - exp_labels: { job: chinwag, instance: gateway, file: tokens, severity: critical }
            exp_annotations:
              summary: >-
                gateway cannot use its token file, and so refuses all clients of its HTTP API.
                Repair the file as its log says, and send SIGHUP.

  - name: change of state does not hide a slow recovery
    interval: 1m
    input_series:
      - *up
      - *alone
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="ready"}', values: 0x13 1x26 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="behind"}', values: 1x6 0x33 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="catching_up"}', values: 0x6 1x6 0x26 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagRecoverySlow", instance="paris"}', value: 1 }

  - name: slow disk, hanging disk, blocked queries and steady drops raise alerts
    interval: 1m
    input_series:
      - *up
      - *ready
      - { series: 'chinwag_fsync_seconds_sum{job="chinwag", instance="paris"}', values: 0+30x40 }
      - { series: 'chinwag_fsync_seconds_count{job="chinwag", instance="paris"}', values: 0+100x40 }
      - { series: 'chinwag_disk_wait_seconds{job="chinwag", instance="paris"}', values: 0x30 10+60x9 }
      - { series: 'chinwag_query_held_back_oldest_seconds{job="chinwag", instance="paris"}', values: 50x40 }
      - { series: 'chinwag_dropped_total{job="chinwag", instance="paris", reason="unknown_key"}', values: 0+6x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagDiskSlow", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagDiskHangs", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagQueriesBlocked", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagMessagesDropped", instance="paris", reason="unknown_key"}', value: 1 }

  - name: slow member raises the alert for its disk, and hides no other one
    interval: 1m
    input_series:
      - *up
      - *alone
      - *held
      - *heard
      - *equal
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="ready"}', values: 0x40 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="paris", state="slow"}', values: 1x40 }
      # Only every fourth sync is slow, so the average is 125 ms.
      - { series: 'chinwag_fsync_seconds_sum{job="chinwag", instance="paris"}', values: 0+25x40 }
      - { series: 'chinwag_fsync_seconds_count{job="chinwag", instance="paris"}', values: 0+200x40 }
      - { series: 'chinwag_query_held_back_oldest_seconds{job="chinwag", instance="paris"}', values: 50x40 }
      - { series: 'chinwag_replication_lag_updates{job="chinwag", instance="paris", peer="rm1"}', values: 99x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagDiskSlow", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagQueriesBlocked", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagReplicationLags", instance="paris", peer="rm1"}', value: 1 }

  - name: different values and missing audits raise alerts
    interval: 1m
    input_series:
      - *up
      - *heard
      - { series: 'chinwag_peer_uncompared_seconds{job="chinwag", instance="paris", peer="rm1"}', values: 10000+60x40 }
      - { series: 'chinwag_peer_value_differs{job="chinwag", instance="paris", peer="rm2"}', values: 0x9 1x30 }
      # Peer rm3 returns after hours, and waits for the next audit.
      - { series: 'chinwag_peer_silent_seconds{job="chinwag", instance="paris", peer="rm3"}', values: 20000 0x39 }
      - { series: 'chinwag_peer_uncompared_seconds{job="chinwag", instance="paris", peer="rm3"}', values: 20000+60x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagValuesNotCompared", instance="paris", peer="rm1"}', value: 1 }
          - { labels: '{alertname="ChinwagValuesDiffer", instance="paris", peer="rm2"}', value: 1 }
          - { labels: '{alertname="ChinwagPeerSilent", instance="paris", peer="rm3"}', value: 1 }

  - name: second cluster in one job raises an alert
    interval: 1m
    input_series:
      - *up
      - *ready
      - *alone
      - { series: 'chinwag_members{job="chinwag", instance="ohio"}', values: 1x40 }
      - { series: 'chinwag_replica_state{job="chinwag", instance="ohio", state="ready"}', values: 1x40 }
      - { series: 'chinwag_members{job="chinwag-test", instance="oslo"}', values: 1x40 }
      - { series: 'chinwag_replica_state{job="chinwag-test", instance="oslo", state="ready"}', values: 1x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="ChinwagTargetNotMember", instance="paris"}', value: 1 }
          - { labels: '{alertname="ChinwagTargetNotMember", instance="ohio"}', value: 1 }

  - name: member that is no target raises an alert
    interval: 1m
    input_series: [*up, *ready, *pair, *heard, *equal]
    promql_expr_test:
      - <<: *fired
        exp_samples: &not_scraped
          - { labels: '{alertname="ChinwagMemberNotScraped"}', value: 1 }

  - name: job with another name raises an alert
    interval: 1m
    input_series:
      - { series: 'up{job="shop", instance="paris"}', values: 1x40 }
    promql_expr_test:
      - <<: *fired
        exp_samples: *not_scraped
