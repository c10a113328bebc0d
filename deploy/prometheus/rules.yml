# Prometheus alerting rules for one Sterna cluster. Scrape all coordinators and workers, and adjust
# the thresholds to your workload. See docs/operations/monitoring.md.
groups:
  - name: sterna-jobs
    rules:
      - alert: SternaJobFailed
        expr: max by (migration) (sterna_job_state{state="Failed"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.migration }} has failed"
          description: "Run `sterna status -j {{ $labels.migration }}` for the error and its remedy."
      - alert: SternaJobQueued
        expr: max by (migration) (sterna_job_queue_position) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.migration }} waits for capacity"
          description: "Run `sterna status -j {{ $labels.migration }}` for the reason."
      - alert: SternaJobStalled
        expr: max by (migration) (sterna_job_stalled) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.migration }} makes no progress"
          description: "Run `sterna status -j {{ $labels.migration }}` for the reason."
      - alert: SternaDifferencesFound
        expr: max by (migration) (sterna_job_differences_found) == 1
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.migration }} found differences between source and target"
          description: "Run `sterna status -j {{ $labels.migration }}`. Delete a verification job after the repair."
      - alert: SternaTransactionInDoubt
        expr: max by (migration) (sterna_transactions_in_doubt_age_seconds) > 300
        labels: {severity: critical}
        annotations:
          summary: "A prepared transaction of job {{ $labels.migration }} holds locks on the target"
          description: "Run `sterna operator txn list`, and check that a worker can reach the target."
      - alert: SternaPartitionsRedone
        expr: max by (migration) (increase(sterna_partitions_redone_total[15m])) > 20
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.migration }} repeatedly copies partitions again"
          description: "Run `sterna events -j {{ $labels.migration }}` for the errors and lost workers."
  - name: sterna-replication
    rules:
      - alert: SternaReplicationLagHigh
        expr: max by (migration) (sterna_cdc_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication of job {{ $labels.migration }} is more than a minute behind"
          description: "Run `sterna status -j {{ $labels.migration }}` to see what limits it."
      - alert: SternaLogHeadroomLow
        expr: max by (migration) (sterna_cdc_headroom_low) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The source will soon remove binlog or WAL data that job {{ $labels.migration }} needs"
          description: "Increase binlog or WAL retention now; otherwise the job will need a resync."
      - alert: SternaCutoverUnfinished
        expr: max by (migration) (sterna_cutover_unfinished) == 1
        labels: {severity: critical}
        annotations:
          summary: "The cutover of job {{ $labels.migration }} is stuck; applications may be unable to write"
          description: "Run `sterna cutover status -j {{ $labels.migration }}` for the step and its remedy."
      - alert: SternaReverseReplicationStopped
        expr: max by (migration) (sterna_reverse_replication_stopped) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.migration }} cannot fail back"
          description: "Run `sterna status -j {{ $labels.migration }}`. The active side may be retaining WAL."
  - name: sterna-cluster
    rules:
      # `max(sterna_raft_is_leader) == 0` would be silent when no coordinator is up.
      - alert: SternaNoLeader
        expr: absent(sterna_raft_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The Sterna cluster has no leader, or no coordinator is up"
          description: "All jobs wait. Start a majority of the coordinators."
      - alert: SternaCoordinatorDown
        expr: max by (instance) (up == 0 and on (instance) last_over_time(sterna_raft_term[1d]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} is down"
          description: "Restart it before another coordinator fails. See `sterna operator raft list-peers`."
      - alert: SternaLeaderUnstable
        expr: max(increase(sterna_raft_leader_changes_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "The Sterna leader changes frequently"
          description: "Check the coordinators' network, disks and CPU."
      - alert: SternaRaftDiskSlow
        expr: >-
          max by (instance) (rate(sterna_raft_fsync_seconds_total[5m]) /
          rate(sterna_raft_fsyncs_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} needs more than 100 ms per durable write"
          description: "Move its data directory to a faster disk."
      - alert: SternaStateDirectoryFull
        expr: max by (instance) (sterna_state_dir_full) == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of coordinator {{ $labels.instance }} is full"
          description: "Free space in its data directory."
      - alert: SternaWorkersLost
        expr: sum(increase(sterna_lease_expirations_total[15m])) > 2
        labels: {severity: warning}
        annotations:
          summary: "Sterna workers repeatedly lose their leases"
          description: "Check the workers' memory, CPU and network. See `sterna node list`."
      - alert: SternaNotificationAbandoned
        expr: sum(increase(sterna_notifications_total{outcome="abandoned"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A webhook did not accept a Sterna notification"
          description: "The leader's log names the job and the error."
      - alert: SternaPolicyInvalid
        expr: max by (worker) (sterna_policy_invalid) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} cannot load its policy"
          description: "The worker accepts no new rule or job. sterna node list shows the error."
      - alert: SternaCertificateExpiring
        expr: >-
          min by (instance) (sterna_tls_expiry_timestamp_seconds or
          sterna_worker_tls_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days"
          description: "Renew the certificate; the process reloads it without a restart."
