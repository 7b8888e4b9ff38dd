# Prometheus alert rules for Skiff's own metrics. See docs/tasks/monitoring.md.
groups:
  # The list of problems decides these, and their severity.
  - name: skiff-problems
    rules:
      - alert: SkiffNoLeader
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="QuorumLost"})
        for: 1m
        annotations: &problem
          summary: "{{ $labels.subject }}: {{ $labels.kind }}."
          description: "`skiff status` shows the evidence and the next step."
      - alert: SkiffMemberBehind
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="ServerDown"})
        for: 1m
        annotations: *problem
      - alert: SkiffBackupFailed
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="BackupFailing"})
        for: 1m
        annotations: *problem
      - alert: SkiffBackupOverdue
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="BackupOverdue"})
        for: 1m
        annotations: *problem
      - alert: SkiffCertificateExpiring
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="CertificateExpiring"})
        for: 1m
        annotations: *problem
      - alert: SkiffTaskFailing
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="TaskFailing"})
        for: 1m
        annotations: *problem
      - alert: SkiffNodeSilent
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="MachineLost"})
        for: 1m
        annotations: *problem
      - alert: SkiffIngressErrors
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind=~"SiteDown|SiteDegraded"})
        for: 1m
        annotations: *problem
      - alert: SkiffStorageUnavailable
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="StorageUnavailable"})
        for: 1m
        annotations: *problem
      - alert: SkiffStorageDegraded
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="StorageDegraded"})
        for: 1m
        annotations: *problem
      - alert: SkiffStorageAlmostFull
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", kind="VolumeFull", subject="Storage"})
        for: 1m
        annotations: *problem
      - alert: SkiffProblem
        expr: max without (instance) (skiff_problem{severity=~"critical|warning", subject!="Storage", kind!~"QuorumLost|ServerDown|BackupFailing|BackupOverdue|CertificateExpiring|TaskFailing|MachineLost|SiteDown|SiteDegraded"})
        for: 1m
        annotations: *problem
  # These watch trends and events that the list does not have.
  - name: skiff-store
    rules:
      - alert: SkiffFrequentElections
        expr: sum without (instance) (increase(skiff_store_elections_won_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The Raft leader changed more than 3 times in 15 minutes.
          description: Check the servers' disk latency, their CPU load and the network between them.
      - alert: SkiffStoreAlarm
        expr: skiff_store_alarms > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The store on {{ $labels.instance }} has raised an alarm.
          description: Writes may be rejected. `kubectl get --raw '/readyz?verbose'` names the cause.
  - name: skiff-servers
    rules:
      - alert: SkiffControllerBacklog
        expr: min_over_time(workqueue_depth[10m]) > 100 and skiff_controller_acting
        labels: {severity: warning}
        annotations:
          summary: The controller {{ $labels.name }} has had more than 100 keys queued for 10 minutes.
          description: Look for slow admission webhooks, and for errors in the leader's log.
      - alert: SkiffTaskPanicked
        expr: increase(skiff_panics_total[15m]) > 0 or skiff_panics_total > 0 unless skiff_panics_total offset 15m
        labels: {severity: warning}
        annotations:
          summary: The task {{ $labels.task }} panicked on {{ $labels.instance }}.
          description: It was restarted. This is a bug; report it with the server's log.
      - alert: SkiffAuditEventsLost
        expr: increase(apiserver_audit_error_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} lost audit events.
          description: Check the disk of the audit log and the audit webhook.
  # Only the leader reports these metrics. Without the instance label, an election does not restart `for`.
  - name: skiff-storage
    rules:
      - alert: SkiffStorageRebuildStalled
        expr: min without (instance) (skiff_storage_rebuilt_percent < 100 and changes(skiff_storage_rebuilt_percent[30m]) == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The rebuild of replicated storage stays at {{ $value }}%.
          description: Look for a machine that is down or full in `skiff storage status`.
      - alert: SkiffStorageAlmostReserved
        expr: max without (instance) (skiff_storage_reserved_bytes / (skiff_storage_capacity_bytes > 0)) > 0.9
        for: 15m
        labels: {severity: info}
        annotations:
          summary: Claims and snapshots reserve {{ $value | humanizePercentage }} of replicated storage.
          description: A claim that does not fit stays Pending. Delete claims or snapshots, or run `skiff storage add`.
