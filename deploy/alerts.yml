# Alert rules for Prometheus. They expect the nodes of a cluster in one job, whose name begins with shardforge.
groups:
  - name: shardforge
    rules:
      - alert: ShardForgeNodeDown
        expr: up{job=~"shardforge.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
      - alert: ShardForgeAllNodesDown
        # The other alerts need a node's own metrics. With service discovery, the targets go away with the nodes.
        expr: max by (job) (up{job=~"shardforge.*"}) == 0 or absent(up{job=~"shardforge.*"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'No node of {{ or $labels.job "ShardForge" }} answers.'
      - alert: ShardForgeNodeNotReady
        expr: shardforge_ready == 0 unless ignoring (cause) shardforge_sick == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but reaches no majority of its cluster, or is excluded."
      - alert: ShardForgeNodeSick
        # A node that relapses again and again is well for moments in between.
        expr: avg_over_time(shardforge_sick[2m]) > 0.5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is much slower than the other nodes, and leads no shards. The cause: {{ $labels.cause }}."
      - alert: ShardForgeJobFails
        expr: shardforge_job_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The background job "{{ $labels.name }}" keeps failing at {{ $labels.instance }}.'
      - alert: ShardForgeLinkCut
        expr: shardforge_link_cut == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.source }} of {{ $labels.job }} does not reach node {{ $labels.target }}, though both run."
      - alert: ShardForgeUnavailable
        expr: max by (job) (shardforge_unavailable_shards unless shardforge_excluded == 1) > 0 or max by (job) (shardforge_ready) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Shards of {{ $labels.job }} have no leader, as at least one node sees it."
      - alert: ShardForgeUnderReplicated
        expr: max by (job) (shardforge_under_replicated_shards) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} have too few working copies."
      - alert: ShardForgeClockWrong
        expr: shardforge_clock_wrong == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster's time."
      - alert: ShardForgeDiskFull
        expr: shardforge_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
      - alert: ShardForgeDiskFillsUp
        expr: predict_linear(shardforge_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At this rate, the disk of {{ $labels.instance }} is full within six hours."
      - alert: ShardForgeReplicaDamaged
        expr: shardforge_damaged_replicas + shardforge_stopped_replicas > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replicas that are damaged or have stopped."
      - alert: ShardForgeCertificateExpires
        expr: shardforge_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "security.{{ $labels.key }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
      - alert: ShardForgeReloadFailed
        expr: increase(shardforge_reloads_failed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused its new configuration or certificate."
      - alert: ShardForgeLoginsFail
        expr: sum by (job) (increase(shardforge_logins_failed_total[10m])) > 50
        labels: {severity: warning}
        annotations:
          summary: "Many logins to {{ $labels.job }} fail. error.log has their addresses."
      - alert: ShardForgeAuditLogFails
        expr: shardforge_log_file_failing{file="audit.log"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log. shardforge cluster status --jobs shows why."
      - alert: ShardForgeAuditLogNearlyFull
        expr: shardforge_audit_log_bytes / (shardforge_audit_log_max_bytes > 0) > 0.75
        labels: {severity: warning}
        annotations:
          summary: "Move audit.log of {{ $labels.instance }} away. At monitoring.audit_max_size, audited statements fail."
      - alert: ShardForgeLogLosesLines
        expr: >-
          shardforge_log_file_failing{file!="audit.log"} == 1
          or increase(shardforge_log_lines_dropped_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write {{ $labels.file }}, or has dropped lines of it."
  # Only the controller has these metrics. The rules drop its instance, so that an alert outlasts a change of controller.
  - name: shardforge-backups
    rules:
      - alert: ShardForgeBackupFails
        expr: max by (job) (shardforge_backup_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.job }} fail. shardforge cluster status shows the error."
      - alert: ShardForgeBackupChoresFail
        expr: max by (job) (shardforge_backup_chores_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backups of {{ $labels.job }} are damaged, or their full backup, merging or pruning fails. shardforge cluster status shows the error."
      # Backups that commands make have no interval, and are late after a day.
      - alert: ShardForgeBackupLate
        expr: >-
          max by (job) (shardforge_backup_age_seconds)
          > (2 * max by (job) (shardforge_backup_interval_seconds) + 300
          or 0 * max by (job) (shardforge_backup_age_seconds) + 26 * 3600)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
      - alert: ShardForgeNoBackup
        expr: max by (job) (shardforge_backup_missing) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no backup. ALTER SYSTEM SET backup.destination has the cluster make them."
  - name: shardforge-replication
    rules:
      - alert: ShardForgeSlotInactive
        expr: max by (job, database, slot) (shardforge_slot_active) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Nobody reads slot {{ $labels.slot }} of {{ $labels.job }}, which keeps the old versions of all rows."
      - alert: ShardForgeSlotBehind
        expr: max by (job, database, slot) (shardforge_slot_behind_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
      - alert: ShardForgeSlotNearlyLost
        expr: min by (job, database, slot) (shardforge_slot_remaining_seconds < shardforge_slot_behind_seconds)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.job }} is given up in {{ $value | humanizeDuration }}."
      - alert: ShardForgeSlotLost
        expr: max by (job, database, slot) (shardforge_slot_lost) == 1
        labels: {severity: critical}
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.job }} was given up. Drop it, and copy the tables again."
      - alert: ShardForgeStandbyBehind
        expr: max by (job) (shardforge_standby_behind_seconds - shardforge_standby_delay_seconds) > 1800
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The standby {{ $labels.job }} is {{ $value | humanizeDuration }} further behind than its delay asks for."
      - alert: ShardForgeStandbyFails
        expr: max by (job) (shardforge_standby_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} cannot apply backups. See shardforge cluster status."
      - alert: ShardForgeSubscriptionStopped
        expr: max by (job, database, subscription) (shardforge_subscription_enabled) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} is disabled, and its source keeps its log. See pg_stat_subscription."
      - alert: ShardForgeSubscriptionFails
        expr: sum by (job, database, subscription) (increase(shardforge_subscription_errors_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} fails again and again. See pg_stat_subscription."
      - alert: ShardForgeSubscriptionBehind
        expr: max by (job, database, subscription) (shardforge_subscription_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
