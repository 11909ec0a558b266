# Alert rules for a cluster of kes. Each has its runbook in src/docs/repair/alerts.md, under its name.
# cluster-tests/rigs/prometheus/check.sh makes every one of them fire.
groups:
  - name: kes
    rules:
      - alert: KesDown
        expr: >-
          up{job="kes"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          runbook: src/docs/repair/alerts.md#kesdown
      - alert: KesCrashLooping
        expr: >-
          resets(kes_system_up_time{job="kes"}[15m]) > 2
          unless max_over_time(kes_cluster_recent_crashes{job="kes"}[15m]) <= 2
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} was started more than twice within 15 minutes."
          runbook: src/docs/repair/alerts.md#kescrashlooping
      - alert: KesConfigurationInvalid
        expr: >-
          kes_config_reload_failed{job="kes"} == 1 or kes_config_files_invalid{job="kes"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} failed to reload its configuration, or would not start with it."
          runbook: src/docs/repair/alerts.md#kesconfigurationinvalid
      - alert: KesProcessPaused
        expr: >-
          increase(kes_process_paused_seconds_total{job="kes"}[5m]) > 5
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "The process of {{ $labels.instance }} did not run for {{ $value | humanizeDuration }} within 5 minutes."
          runbook: src/docs/repair/alerts.md#kesprocesspaused
      - alert: KesClockWrong
        expr: >-
          abs(kes_clock_seconds{job="kes"} - timestamp(kes_clock_seconds{job="kes"})) > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.instance }} and Prometheus differ by {{ $value | humanizeDuration }}."
          runbook: src/docs/repair/alerts.md#kesclockwrong
      - alert: KesNoLeader
        expr: >-
          kes_raft_has_leader{job="kes"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows of no leader; writes through this node fail."
          runbook: src/docs/repair/alerts.md#kesnoleader
      - alert: KesNoQuorum
        expr: >-
          (kes_raft_contact_age_seconds{job="kes"} > 10 or kes_raft_contact_age_seconds{job="kes"} < 0)
          unless (kes_storage_nearly_full{job="kes"} == 1 and kes_raft_has_leader{job="kes"} == 1)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has had no contact with a quorum
            {{ if lt $value 0.0 }}since its start{{ else }}for {{ $value | humanizeDuration }}{{ end }}.
            {{- with printf "kes_cluster_reads_left_seconds{job='kes',instance='%s'} > 0" $labels.instance | query }}
            It stops serving keys in {{ . | first | value | humanizeDuration }}.{{ end }}
          runbook: src/docs/repair/alerts.md#kesnoquorum
      - alert: KesDecryptOnly
        expr: >-
          kes_phase{job="kes",phase="decrypt only"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} only decrypts, and misses changes to keys and rights."
          runbook: src/docs/repair/alerts.md#kesdecryptonly
      - alert: KesLeaderChanges
        expr: >-
          increase(kes_raft_leader_changes_total{job="kes"}[15m]) >= 4
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen four or more leader changes within 15 minutes."
          runbook: src/docs/repair/alerts.md#kesleaderchanges
      - alert: KesSealed
        expr: >-
          kes_phase{job="kes",phase="sealed"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} lacks a root key of its cluster and cannot read any key."
          runbook: src/docs/repair/alerts.md#kessealed
      - alert: KesRootKeyUnavailable
        expr: >-
          kes_cluster_root_keys_available{job="kes"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} could not read its root keys at a restart; do not restart it."
          runbook: src/docs/repair/alerts.md#kesrootkeyunavailable
      - alert: KesSnapshotTooOld
        expr: >-
          kes_cluster_snapshot_age_seconds{job="kes"} > 2 * kes_cluster_snapshot_interval_seconds{job="kes"}
          and kes_raft_has_leader{job="kes"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} knows of no scheduled snapshot from the last {{ $value | humanizeDuration }}."
          runbook: src/docs/repair/alerts.md#kessnapshottooold
      - alert: KesSnapshotFailing
        expr: >-
          kes_cluster_snapshot_failing{job="kes"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write scheduled snapshots."
          runbook: src/docs/repair/alerts.md#kessnapshotfailing
      # The second metric comes from `kes backup --metrics`, through the node exporter of the backup
      # machine. It vanishes with that machine, so its last value counts for an hour.
      - alert: KesBackupTooOld
        expr: >-
          kes_cluster_backup_overdue{job="kes"} == 1
          or time() - max_over_time(kes_backup_last_success_timestamp_seconds[1h]) > 600
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has seen no successful backup for 15 minutes."
          runbook: src/docs/repair/alerts.md#kesbackuptooold
      - alert: KesFollowerLagging
        expr: >-
          kes_raft_follower_lag_entries{job="kes"} > 1000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.follower }} is {{ $value }} log entries behind {{ $labels.instance }}."
          runbook: src/docs/repair/alerts.md#kesfollowerlagging
      - alert: KesSiteLagging
        expr: >-
          max by (site) (kes_cluster_site_lag_seconds{job="kes"}) > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Site {{ $labels.site }} has lacked changes for {{ $value | humanizeDuration }}."
          runbook: src/docs/repair/alerts.md#kessitelagging
      - alert: KesManyKeys
        expr: >-
          kes_cluster_keys{job="kes"} >= 800000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster of {{ $labels.instance }} has {{ $value }} of at most 1000000 keys."
          runbook: src/docs/repair/alerts.md#kesmanykeys
      - alert: KesMemoryLow
        expr: >-
          kes_cluster_memory_needed_bytes{job="kes"} / kes_cluster_memory_limit_bytes{job="kes"} >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster of {{ $labels.instance }} needs {{ $value | humanizePercentage }} of a member's memory. At 100%, new keys are refused."
          runbook: src/docs/repair/alerts.md#kesmemorylow
      - alert: KesKeystoreUnreachable
        expr: >-
          kes_keystore_up{job="kes"} == 0 unless kes_cluster_stores_keys{job="kes"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The keystore of {{ $labels.instance }} is not responding."
          runbook: src/docs/repair/alerts.md#keskeystoreunreachable
      - alert: KesCentralServerDown
        expr: >-
          kes_keystore_endpoint_up{job="kes"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The sidecar or edge server {{ $labels.instance }} cannot use {{ $labels.endpoint }}."
          runbook: src/docs/repair/alerts.md#kescentralserverdown
      - alert: KesKeystoreCircuitOpen
        expr: >-
          kes_keystore_circuit_open{job="kes"} == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: keystore circuit breaker is open."
          runbook: src/docs/repair/alerts.md#keskeystorecircuitopen
      - alert: KesCacheOffline
        expr: >-
          kes_cache_offline{job="kes"} == 1 unless kes_cluster_stores_keys{job="kes"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: keystore is offline, only cached keys are served."
          runbook: src/docs/repair/alerts.md#kescacheoffline
      - alert: KesSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(kes_request_seconds_bucket{job="kes",route=~"/v1/key/(encrypt|generate|decrypt|hmac)/"}[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "1 % of the key operations at {{ $labels.instance }} take longer than {{ $value }} s."
          runbook: src/docs/repair/alerts.md#kesslow
      - alert: KesErrors
        expr: >-
          sum by (instance) (rate(kes_requests_total{job="kes",code="5xx"}[5m])) / sum by (instance) (rate(kes_requests_total{job="kes"}[5m])) > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail."
          runbook: src/docs/repair/alerts.md#keserrors
      - alert: KesOverloaded
        expr: >-
          rate(kes_request_rejections_total{job="kes",cause="overload"}[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects requests because a limit is reached."
          runbook: src/docs/repair/alerts.md#kesoverloaded
      - alert: KesAuditQueueFillingUp
        expr: >-
          kes_audit_queue_records{job="kes"} > 512
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} of 1024 places in the audit queue of {{ $labels.instance }} are occupied or reserved."
          runbook: src/docs/repair/alerts.md#kesauditqueuefillingup
      - alert: KesAuditNotWritable
        expr: >-
          kes_audit_writable{job="kes"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The audit log of {{ $labels.instance }} is not writable; requests are rejected or leave no record."
          runbook: src/docs/repair/alerts.md#kesauditnotwritable
      - alert: KesAuditRecordsLost
        expr: >-
          increase(kes_audit_records_lost{job="kes"}[15m]) > 0 or increase(kes_audit_syslog_lost{job="kes"}[15m]) > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} audit records, or their copies for the syslog server, within 15 minutes."
          runbook: src/docs/repair/alerts.md#kesauditrecordslost
      - alert: KesAuditLogChanged
        expr: >-
          increase(kes_audit_foreign_changes{job="kes"}[15m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "Another process has changed or deleted the audit log of {{ $labels.instance }}."
          runbook: src/docs/repair/alerts.md#kesauditlogchanged
      - alert: KesRequestsDenied
        expr: >-
          sum by (instance) (rate(kes_request_rejections_total{job="kes",cause=~"identity|policy"}[1m])) > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} denies {{ $value | humanize }} requests per second; 'kes diagnose' names the clients."
          runbook: src/docs/repair/alerts.md#kesrequestsdenied
      - alert: KesUnusableKeyRequested
        expr: >-
          increase(kes_client_problems_total{job="kes",cause=~"removed_key|disabled_key"}[5m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "A client of {{ $labels.instance }} needs a key that cannot be used ({{ $labels.cause }}); 'kes diagnose' names both."
          runbook: src/docs/repair/alerts.md#kesunusablekeyrequested
      - alert: KesClientErrors
        expr: >-
          rate(kes_client_problems_total{job="kes",cause=~"missing_key|bad_ciphertext"}[1m]) > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} requests per second fail at {{ $labels.instance }} ({{ $labels.cause }}); 'kes diagnose' names the clients."
          runbook: src/docs/repair/alerts.md#kesclienterrors
      - alert: KesClientCertificateRejected
        expr: >-
          increase(kes_client_problems_total{job="kes",cause="rejected_certificate"}[5m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects the certificate of a client that has rights; 'kes diagnose' names it."
          runbook: src/docs/repair/alerts.md#kesclientcertificaterejected
      - alert: KesTlsHandshakeFailures
        expr: >-
          sum by (instance) (rate(kes_tls_handshakes_total{job="kes",result!="ok"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} TLS handshakes per second fail at {{ $labels.instance }}."
          runbook: src/docs/repair/alerts.md#kestlshandshakefailures
      - alert: KesDiskFillingUp
        expr: >-
          kes_storage_free_bytes{job="kes"} < kes_storage_low_bytes{job="kes"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          runbook: src/docs/repair/alerts.md#kesdiskfillingup
      - alert: KesDiskNearlyFull
        expr: >-
          kes_storage_nearly_full{job="kes"} == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full; writes are rejected."
          runbook: src/docs/repair/alerts.md#kesdisknearlyfull
      - alert: KesFsyncSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(kes_storage_fsync_seconds_bucket{job="kes"}[5m]))) > 0.1
          or max by (instance) (kes_storage_pending_write_seconds{job="kes"}) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "1 % of the fsyncs of {{ $labels.instance }} take longer than {{ $value }} s."
          runbook: src/docs/repair/alerts.md#kesfsyncslow
      - alert: KesCertificateExpiring
        expr: >-
          kes_tls_certificate_expiry_timestamp_seconds{job="kes",certificate="server"} - time() < 14 * 86400 or kes_tls_certificate_expiry_timestamp_seconds{job="kes",certificate="cluster_node"} - time() < 3 * 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: src/docs/repair/alerts.md#kescertificateexpiring
      - alert: KesCertificateDue
        expr: >-
          kes_tls_certificates_due{job="kes"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A certificate ({{ $labels.certificate }}) at {{ $labels.instance }} expires soon; 'kes diagnose' names it."
          runbook: src/docs/repair/alerts.md#kescertificatedue
      - alert: KesFolderFillingUp
        expr: >-
          kes_folder_free_bytes{job="kes"} < kes_folder_low_bytes{job="kes"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.folder }} folder of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          runbook: src/docs/repair/alerts.md#kesfolderfillingup
