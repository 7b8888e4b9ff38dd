# Prometheus alert rules for Skiff's own metrics. See docs/tasks/monitoring.md.
groups:
  - name: skiff-problems
    rules:
      - alert: SkiffProblem
        expr: max without (instance) (skiff_problem{severity=~"critical|warning"})
        for: 1m
        annotations: &problem
          summary: "{{ $labels.subject }}: {{ $labels.kind }}."
          description: "`skiff status` shows the evidence and the next step."
      # The others have a name and a fixed severity of their own. A new cause or severity does not restart their `for`.
      - record: skiff:problem
        expr: max without (instance, cause, severity) (skiff_problem)
      - alert: SkiffNodeSilent
        expr: |
          label_replace(max without (kind) (skiff:problem{kind=~"MachineLost|NodeNotReady"}), "node", "$1", "subject", "Machine (.*)")
            and on (node) min by (node) (skiff_node_silence_seconds) > 30
        for: 1m
        labels: &warning {severity: warning}
        annotations:
          summary: No server receives heartbeats from node {{ $labels.node }}.
          description: Run `skiff status` on the node.
      - alert: SkiffTaskFailing
        expr: skiff_task_failing > 0 and on () skiff:problem{kind="TaskFailing"}
        for: 5m
        labels: *warning
        annotations:
          summary: The task {{ $labels.task }} keeps failing on {{ $labels.instance }}.
          description: "`skiff status` shows its last error."
      - alert: SkiffBackupFailed
        expr: skiff_backup_failed > 0 and on () skiff:problem{kind="BackupFailing"}
        for: 5m
        labels: *warning
        annotations:
          summary: The last scheduled backup on {{ $labels.instance }} failed.
          description: "`skiff status` shows the error."
      - alert: SkiffBackupOverdue
        expr: skiff_backup_overdue > 0 and on () skiff:problem{kind="BackupOverdue"}
        for: 15m
        labels: *warning
        annotations:
          summary: The scheduled backup on {{ $labels.instance }} is overdue.
          description: "`skiff status` on that server shows the last backup."
      - alert: SkiffStorageUnavailable
        expr: skiff:problem{kind="StorageUnavailable"}
        for: 1m
        labels: {severity: critical}
        annotations: *problem
      # The list has only the worst problem of storage, so its metrics select the alert.
      - alert: SkiffStorageDegraded
        expr: max without (kind) (skiff:problem{subject="Storage"}) and on () skiff_storage_copies == 2
        for: 10m
        labels: *warning
        annotations:
          summary: Replicated volumes have two of three copies, and stop if another machine fails.
          description: &storage "`skiff storage status` shows the cause and the next step."
      - alert: SkiffStorageProblem
        expr: skiff:problem{kind="StorageDegraded"} and on () (skiff_storage_problems > 0 and skiff_storage_copies >= 3)
        for: 15m
        labels: *warning
        annotations:
          summary: Replicated storage has all its copies, but reports a problem.
          description: *storage
      - alert: SkiffStorageAlmostFull
        expr: |
          max without (kind) (skiff:problem{subject="Storage"})
            and on () skiff_storage_used_bytes / (skiff_storage_capacity_bytes > 0) >= 0.85
        for: 5m
        labels: *warning
        annotations:
          summary: Replicated storage is at least 85% full.
          description: Delete claims or snapshots, or run `skiff storage add`.
  # These watch single processes, trends and events, which the list does not have.
  - name: skiff-store
    rules:
      - alert: SkiffNoLeader
        expr: skiff_store_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} has no Raft leader.
          description: Its API is unavailable until a majority of the servers is reachable. Run `skiff status` on each server.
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
      - alert: SkiffMemberBehind
        expr: max without (instance) (skiff_store_revision offset 5m) > min without (instance) (skiff_store_revision)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A server is more than 5 minutes behind the others.
          description: Compare skiff_store_revision between the servers, and read the log of the one that lags.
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
  - name: skiff-nodes
    rules:
      - alert: SkiffIngressErrors
        expr: |
          sum without (status) (rate(skiff_ingress_answers_total{status="5xx"}[5m]))
            / sum without (status) (rate(skiff_ingress_answers_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of the Ingress responses on {{ $labels.instance }} are server errors.
          description: Look for Services without ready endpoints.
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
