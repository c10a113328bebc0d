# Run with `promtool test rules rules_test.yml`. Each rule has a test in which it is first silent and
# then fires. Samples are one minute apart.
rule_files: [rules.yml]
tests:
  - name: SternaJobFailed
    interval: 1m
    input_series:
      - series: 'sterna_job_state{migration="shop",instance="c1",state="Failed"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaJobFailed, eval_time: 9m, exp_alerts: []}
      - alertname: SternaJobFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "Job shop has failed"
              description: "Run `sterna status -j shop` for the error and its remedy."
  - name: SternaJobQueued
    interval: 1m
    input_series:
      - series: 'sterna_job_queue_position{migration="shop",instance="c1"}'
        values: 0+0x9 2+0x50
    alert_rule_test:
      - {alertname: SternaJobQueued, eval_time: 39m, exp_alerts: []}
      - alertname: SternaJobQueued
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, migration: shop}
            exp_annotations:
              summary: "Job shop waits for capacity"
              description: "Run `sterna status -j shop` for the reason."
  - name: SternaJobStalled
    interval: 1m
    input_series:
      - series: 'sterna_job_stalled{migration="shop",instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaJobStalled, eval_time: 10m, exp_alerts: []}
      - alertname: SternaJobStalled
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, migration: shop}
            exp_annotations:
              summary: "Job shop makes no progress"
              description: "Run `sterna status -j shop` for the reason."
  - name: SternaDifferencesFound
    interval: 1m
    input_series:
      - series: 'sterna_job_differences_found{migration="shop",instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaDifferencesFound, eval_time: 9m, exp_alerts: []}
      - alertname: SternaDifferencesFound
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "Job shop found differences between source and target"
              description: "Run `sterna status -j shop`. Delete a verification job after the repair."
  - name: SternaTransactionInDoubt
    interval: 1m
    input_series:
      - series: 'sterna_transactions_in_doubt_age_seconds{migration="shop",instance="c1"}'
        values: 0+60x10
    alert_rule_test:
      - {alertname: SternaTransactionInDoubt, eval_time: 5m, exp_alerts: []}
      - alertname: SternaTransactionInDoubt
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "A prepared transaction of job shop holds locks on the target"
              description: "Run `sterna operator txn list`, and check that a worker can reach the target."
  - name: SternaPartitionsRedone
    interval: 1m
    input_series:
      - series: 'sterna_partitions_redone_total{migration="shop",instance="c1"}'
        values: 0+1x20 25+5x20
    alert_rule_test:
      - {alertname: SternaPartitionsRedone, eval_time: 20m, exp_alerts: []}
      - alertname: SternaPartitionsRedone
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, migration: shop}
            exp_annotations:
              summary: "Job shop repeatedly copies partitions again"
              description: "Run `sterna events -j shop` for the errors and lost workers."
  - name: SternaReplicationLagHigh
    interval: 1m
    input_series:
      - series: 'sterna_cdc_lag_seconds{migration="shop",instance="c1"}'
        values: 1+0x9 90+0x50
    alert_rule_test:
      - {alertname: SternaReplicationLagHigh, eval_time: 14m, exp_alerts: []}
      - alertname: SternaReplicationLagHigh
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, migration: shop}
            exp_annotations:
              summary: "Replication of job shop is more than a minute behind"
              description: "Run `sterna status -j shop` to see what limits it."
  - name: SternaLogHeadroomLow
    interval: 1m
    input_series:
      - series: 'sterna_cdc_headroom_low{migration="shop",instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaLogHeadroomLow, eval_time: 10m, exp_alerts: []}
      - alertname: SternaLogHeadroomLow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "The source will soon remove binlog or WAL data that job shop needs"
              description: "Increase binlog or WAL retention now; otherwise the job will need a resync."
  - name: SternaCutoverUnfinished
    interval: 1m
    input_series:
      - series: 'sterna_cutover_unfinished{migration="shop",instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaCutoverUnfinished, eval_time: 9m, exp_alerts: []}
      - alertname: SternaCutoverUnfinished
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "The cutover of job shop is stuck; applications may be unable to write"
              description: "Run `sterna cutover status -j shop` for the step and its remedy."
  - name: SternaReverseReplicationStopped
    interval: 1m
    input_series:
      - series: 'sterna_reverse_replication_stopped{migration="shop",instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaReverseReplicationStopped, eval_time: 14m, exp_alerts: []}
      - alertname: SternaReverseReplicationStopped
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, migration: shop}
            exp_annotations:
              summary: "Job shop cannot fail back"
              description: "Run `sterna status -j shop`. The active side may be retaining WAL."
  - name: SternaNoLeader
    interval: 1m
    input_series:
      - series: 'sterna_raft_is_leader{instance="c1"}'
        values: 1+0x9 0+0x50
    alert_rule_test:
      - {alertname: SternaNoLeader, eval_time: 10m, exp_alerts: []}
      - alertname: SternaNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "The Sterna cluster has no leader, or no coordinator is up"
              description: "All jobs wait. Start a majority of the coordinators."
  - name: SternaNoLeader without any coordinator
    interval: 1m
    input_series:
      - series: 'sterna_raft_is_leader{instance="c1"}'
        values: 1+0x9 stale
    alert_rule_test:
      - {alertname: SternaNoLeader, eval_time: 10m, exp_alerts: []}
      - alertname: SternaNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "The Sterna cluster has no leader, or no coordinator is up"
              description: "All jobs wait. Start a majority of the coordinators."
  - name: SternaCoordinatorDown
    interval: 1m
    input_series:
      - series: 'up{instance="c1"}'
        values: 1+0x9 0+0x50
      - series: 'sterna_raft_term{instance="c1"}'
        values: 1+0x9 stale
      - series: 'up{instance="other"}'
        values: 0+0x60
    alert_rule_test:
      - {alertname: SternaCoordinatorDown, eval_time: 11m, exp_alerts: []}
      - alertname: SternaCoordinatorDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: c1}
            exp_annotations:
              summary: "Coordinator c1 is down"
              description: "Restart it before another coordinator fails. See `sterna operator raft list-peers`."
  - name: SternaLeaderUnstable
    interval: 1m
    input_series:
      - series: 'sterna_raft_leader_changes_total{instance="c1"}'
        values: 1+0x9 2+1x20
    alert_rule_test:
      - {alertname: SternaLeaderUnstable, eval_time: 10m, exp_alerts: []}
      - alertname: SternaLeaderUnstable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The Sterna leader changes frequently"
              description: "Check the coordinators' network, disks and CPU."
  - name: SternaRaftDiskSlow
    interval: 1m
    input_series:
      - series: 'sterna_raft_fsyncs_total{instance="c1"}'
        values: 0+10x60
      - series: 'sterna_raft_fsync_seconds_total{instance="c1"}'
        values: 0+0.1x20 7+5x40
    alert_rule_test:
      - {alertname: SternaRaftDiskSlow, eval_time: 20m, exp_alerts: []}
      - alertname: SternaRaftDiskSlow
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: c1}
            exp_annotations:
              summary: "Coordinator c1 needs more than 100 ms per durable write"
              description: "Move its data directory to a faster disk."
  - name: SternaStateDirectoryFull
    interval: 1m
    input_series:
      - series: 'sterna_state_dir_full{instance="c1"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaStateDirectoryFull, eval_time: 9m, exp_alerts: []}
      - alertname: SternaStateDirectoryFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: c1}
            exp_annotations:
              summary: "The disk of coordinator c1 is full"
              description: "Free space in its data directory."
  - name: SternaWorkersLost
    interval: 1m
    input_series:
      - series: 'sterna_lease_expirations_total{instance="c1"}'
        values: 0+0x9 1+1x20
    alert_rule_test:
      - {alertname: SternaWorkersLost, eval_time: 10m, exp_alerts: []}
      - alertname: SternaWorkersLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Sterna workers repeatedly lose their leases"
              description: "Check the workers' memory, CPU and network. See `sterna node list`."
  - name: SternaNotificationAbandoned
    interval: 1m
    input_series:
      - series: 'sterna_notifications_total{instance="c1",outcome="abandoned"}'
        values: 0+0x9 1+0x50
    alert_rule_test:
      - {alertname: SternaNotificationAbandoned, eval_time: 9m, exp_alerts: []}
      - alertname: SternaNotificationAbandoned
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A webhook did not accept a Sterna notification"
              description: "The leader's log names the job and the error."
  - name: SternaPolicyInvalid
    interval: 1m
    input_series:
      - series: 'sterna_policy_invalid{instance="c1",worker="w1"}'
        values: 0+0x5 1+0x10
    alert_rule_test:
      - {alertname: SternaPolicyInvalid, eval_time: 5m, exp_alerts: []}
      - alertname: SternaPolicyInvalid
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, worker: w1}
            exp_annotations:
              summary: "Worker w1 cannot load its policy"
              description: "The worker accepts no new rule or job. sterna node list shows the error."
  - name: SternaCertificateExpiring
    interval: 1m
    input_series:
      - series: 'sterna_worker_tls_expiry_timestamp_seconds{instance="c1",certificate="own"}'
        values: 1210200+0x60
    alert_rule_test:
      - {alertname: SternaCertificateExpiring, eval_time: 9m, exp_alerts: []}
      - alertname: SternaCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: c1}
            exp_annotations:
              summary: "A certificate of c1 expires within 14 days"
              description: "Renew the certificate; the process reloads it without a restart."
