# Alerts for Prometheus. Add this file to `rule_files` in prometheus.yml.
#
# All servers of one cluster must be scraped by one job of their own, since the rules tell clusters apart by the label `job`.
# `severity: page` means that somebody should be woken, `severity: ticket` that somebody should look on the next working day.
# docs/guide/operations.md and docs/guide/conditions.md say what to do.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: max by (job) (quorate_leader_known) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} has no leader, so it accepts no commands"
          description: "More than half of the servers must run and reach each other. Their logs say what is missing."

      - alert: QuorateUnavailable
        expr: max by (job) (quorate_available) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A group of {{ $labels.job }} has no majority of healthy servers"
          description: "`quorate status` names the group, and says what is wrong."

      # Remove this alert if a group has fewer than three replicas on purpose.
      - alert: QuorateNoMargin
        expr: max by (job) (quorate_fault_tolerance) == 0 and max by (job) (quorate_voters) > 2
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} can take no more failures"
          description: "`quorate status` says which server or link does not work."

      # The servers judge their conditions themselves, so these two alerts agree with their logs and with `quorate status`.
      - alert: QuorateCriticalCondition
        expr: max by (job, instance, condition) (quorate_conditions{severity="critical"}) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has the condition {{ $labels.condition }}"
          description: "`quorate status` and the log of that server say what to do."

      - alert: QuorateWarningCondition
        expr: max by (job, instance, condition) (quorate_conditions{severity="warning"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has the condition {{ $labels.condition }}"
          description: "`quorate status` and the log of that server say what to do."

      # Other events, such as a stranger who is refused, do no harm.
      - alert: QuorateRepeatedEvent
        expr: >-
          max by (job, instance, event) (increase(quorate_events_total{
          event=~"follower_diverged|snapshot_too_slow|message_too_large|address_taken|overloaded|clients_throttled|client_refused|log_lines_dropped"
          }[2m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} keeps having the event {{ $labels.event }}"
          description: "The log of that server says what to do."

      - alert: QuorateServerDown
        expr: sum by (job) (quorate_running) < max by (job) (quorate_voters + quorate_learners)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} servers of {{ $labels.job }} run, and there should be more"
          description: "Start the servers that are down. If they are not to come back, remove them from the cluster."

      - alert: QuorateReplicasDiffer
        expr: max by (job, group, servers, entries) (quorate_replicas_diverged) == 1
        labels: { severity: page }
        annotations:
          summary: "The replicas of the group {{ $labels.group }} in {{ $labels.job }} differ ({{ $labels.servers }}) since an entry from {{ $labels.entries }}"
          description: "Run `quorate verify`, which names the replicas and says what to do. Do not rebuild any before you know the cause."

      - alert: QuorateCommandsFail
        expr: >-
          sum by (job) (rate(quorate_commands_total{outcome!="applied"}[5m]))
          / sum by (job) (rate(quorate_commands_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the commands to {{ $labels.job }} fail"
          description: "Look for a full disk, a missing leader, and servers that are overloaded."

      - alert: QuorateLeaderUnstable
        expr: max by (job) (increase(quorate_leader_changes_total[1h])) > 3
        labels: { severity: ticket }
        annotations:
          summary: "The leader of {{ $labels.job }} has changed {{ $value | humanize }} times in an hour"
          description: "A disk, the network or a machine stalls now and then. Look for `one iteration of the main loop` in the logs."

      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_write_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Writes of {{ $labels.instance }} to its disk take up to {{ $value | humanizeDuration }}"
          description: "Every command waits for the disks of more than half of the servers. Look what else uses this one."

      - alert: QuorateCommandsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(quorate_command_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Commands to {{ $labels.job }} take up to {{ $value | humanizeDuration }}"
          description: "Compare quorate_write_seconds, quorate_apply_seconds and the round trips between the servers."
