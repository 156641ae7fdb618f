# Prometheus alert rules. They expect all nodes of a cluster in one job, whose name starts with shardforge.
groups:
  - name: shardforge
    rules:
      - alert: ShardForgeNodeDown
        expr: up{job=~"shardforge.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
      - alert: ShardForgeAllNodesDown
        # The other alerts need metrics from a live node. With service discovery, the targets disappear with the nodes.
        expr: max by (job) (up{job=~"shardforge.*"}) == 0 or absent(up{job=~"shardforge.*"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'No node of {{ or $labels.job "ShardForge" }} is responding.'
      - alert: ShardForgeNodeNotReady
        expr: shardforge_ready == 0 unless ignoring (cause) shardforge_sick == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready: it cannot reach a majority of its cluster, or is excluded."
      - alert: ShardForgeNodeSick
        # Averaged, because a flapping node looks healthy for short periods.
        expr: avg_over_time(shardforge_sick[2m]) > 0.5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is much slower than the other nodes, so it leads no shards. Cause: {{ $labels.cause }}."
      - alert: ShardForgeJobFails
        expr: shardforge_job_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The background job "{{ $labels.name }}" keeps failing on {{ $labels.instance }}.'
      - alert: ShardForgeLinkCut
        expr: shardforge_link_cut == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.source }} of {{ $labels.job }} cannot reach node {{ $labels.target }}, although both are running."
      - alert: ShardForgeUnavailable
        expr: max by (job) (shardforge_unavailable_shards unless shardforge_excluded == 1) > 0 or max by (job) (shardforge_ready) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "At least one node reports that shards of {{ $labels.job }} have no leader."
      - alert: ShardForgeUnderReplicated
        expr: max by (job) (shardforge_under_replicated_shards) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} have too few healthy replicas."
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
          summary: "At the current rate, the disk of {{ $labels.instance }} will be full within six hours."
      - alert: ShardForgeReplicaDamaged
        expr: shardforge_damaged_replicas + shardforge_stopped_replicas > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replicas that are corrupt or have stopped."
      - alert: ShardForgeCertificateExpires
        expr: shardforge_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "security.{{ $labels.key }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
      - alert: ShardForgeReloadFailed
        expr: increase(shardforge_reloads_failed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected its new configuration or certificate."
      - alert: ShardForgeLoginsFail
        expr: sum by (job) (increase(shardforge_logins_failed_total[10m])) > 50
        labels: {severity: warning}
        annotations:
          summary: "Many logins to {{ $labels.job }} are failing. See error.log for the client addresses."
      - alert: ShardForgeAuditLogFails
        expr: shardforge_log_file_failing{file="audit.log"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log. Run `shardforge cluster status --jobs` for the cause."
      - alert: ShardForgeAuditLogNearlyFull
        expr: shardforge_audit_log_bytes / (shardforge_audit_log_max_bytes > 0) > 0.75
        labels: {severity: warning}
        annotations:
          summary: "audit.log on {{ $labels.instance }} is nearly full. Move it away: audited statements fail when it reaches monitoring.audit_max_size."
      - alert: ShardForgeLogLosesLines
        expr: >-
          shardforge_log_file_failing{file!="audit.log"} == 1
          or increase(shardforge_log_lines_dropped_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write {{ $labels.file }}, or has dropped lines from it."
  # Only the controller exports these metrics. The rules drop the instance label, so alerts survive a controller change.
  - name: shardforge-backups
    rules:
      - alert: ShardForgeBackupFails
        expr: max by (job) (shardforge_backup_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.job }} are failing. Run `shardforge cluster status` for the error."
      - alert: ShardForgeBackupChoresFail
        expr: max by (job) (shardforge_backup_chores_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backups of {{ $labels.job }} are corrupt, or a full backup, merge or prune is failing. Run `shardforge cluster status` for the error."
      # Manual backups have no interval, so they count as late after a day.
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
          summary: "{{ $labels.job }} has no backup. Schedule backups with ALTER SYSTEM SET backup.destination."
  - name: shardforge-replication
    rules:
      - alert: ShardForgeSlotInactive
        expr: max by (job, database, slot) (shardforge_slot_active) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Replication slot {{ $labels.slot }} of {{ $labels.job }} has no consumer, and is retaining the old versions of all rows."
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
          summary: "Slot {{ $labels.slot }} of {{ $labels.job }} will be invalidated in {{ $value | humanizeDuration }}."
      - alert: ShardForgeSlotLost
        expr: max by (job, database, slot) (shardforge_slot_lost) == 1
        labels: {severity: critical}
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.job }} was invalidated. Drop it, and copy the tables again."
      - alert: ShardForgeStandbyBehind
        expr: max by (job) (shardforge_standby_behind_seconds - shardforge_standby_delay_seconds) > 1800
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The standby {{ $labels.job }} is {{ $value | humanizeDuration }} further behind than its configured delay."
      - alert: ShardForgeStandbyFails
        expr: max by (job) (shardforge_standby_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} cannot apply backups. Run `shardforge cluster status` for the error."
      - alert: ShardForgeSubscriptionStopped
        expr: max by (job, database, subscription) (shardforge_subscription_enabled) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} is disabled, so its publisher is retaining WAL. See pg_stat_subscription."
      - alert: ShardForgeSubscriptionFails
        expr: sum by (job, database, subscription) (increase(shardforge_subscription_errors_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} keeps failing. See pg_stat_subscription."
      - alert: ShardForgeSubscriptionBehind
        expr: max by (job, database, subscription) (shardforge_subscription_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
