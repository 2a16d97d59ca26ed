# Prometheus alerting rules. Add this file to `rule_files` in prometheus.yml.
#
# Use one scrape job per cluster: the rules distinguish clusters by the `job` label.
# `severity: page` needs immediate attention; `severity: ticket` can wait until the next business day.
# See docs/guide/operations.md and docs/guide/conditions.md for remedies.
groups:
  - name: quorate
    rules:
      # The other rules need a server that reports. This one keeps firing for a week, so silence it if you retire a cluster.
      - alert: QuorateAllServersDown
        expr: max by (job) (max_over_time(quorate_running[1w])) unless max by (job) (quorate_running == 1)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "No server of {{ $labels.job }} is running, or Prometheus cannot reach any"
          description: "Start the servers, or check the network between them and Prometheus."

      - alert: QuorateNoLeader
        expr: max by (job) (quorate_leader_known) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept commands"
          description: "A majority of the servers must be running and able to reach each other. Check their logs for the cause."

      - alert: QuorateUnavailable
        expr: max by (job) (quorate_available) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A group in {{ $labels.job }} has no quorum of healthy servers"
          description: "Run `quorate status` to identify the group and the cause."

      # Remove this alert if a group intentionally has fewer than three replicas.
      - alert: QuorateNoMargin
        expr: max by (job) (quorate_fault_tolerance) == 0 and max by (job) (quorate_voters) > 2
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} can tolerate no more failures"
          description: "Run `quorate status` to identify the failed server or link."

      # Servers evaluate their own conditions, so these two alerts are consistent with the logs and `quorate status`.
      - alert: QuorateCriticalCondition
        expr: max by (job, instance, condition) (quorate_conditions{severity="critical"}) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} reports condition {{ $labels.condition }}"
          description: "See `quorate status` or the server's log for details."

      - alert: QuorateWarningCondition
        expr: max by (job, instance, condition) (quorate_conditions{severity="warning"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} reports condition {{ $labels.condition }}"
          description: "See `quorate status` or the server's log for details."

      # Other events, such as rejecting an unauthenticated peer, are harmless.
      - alert: QuorateRepeatedEvent
        expr: >-
          max by (job, instance, event) (increase(quorate_events_total{
          event=~"follower_diverged|snapshot_too_slow|message_too_large|address_taken|overloaded|clients_throttled|client_refused|log_lines_dropped"
          }[2m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} repeatedly reports event {{ $labels.event }}"
          description: "See the server's log for details."

      - alert: QuorateServerDown
        expr: sum by (job) (quorate_running) < max by (job) (quorate_voters + quorate_learners)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Only {{ $value }} of the servers in {{ $labels.job }} are running"
          description: "Restart the servers that are down, or remove them from the cluster if they are permanently lost."

      - alert: QuorateReplicasDiffer
        expr: max by (job, group, servers, entries) (quorate_replicas_diverged) == 1
        labels: { severity: page }
        annotations:
          summary: "Replicas of group {{ $labels.group }} in {{ $labels.job }} diverged ({{ $labels.servers }}), starting in entries {{ $labels.entries }}"
          description: "Run `quorate verify` to identify the replicas and the next steps. Do not rebuild any replica until you know the cause."

      # Clients retry the rejections of a failover, but each stays in the rate for 5m. `for` outlasts a rolling restart.
      - alert: QuorateCommandsFail
        expr: >-
          sum by (job) (rate(quorate_commands_total{outcome!="applied"}[5m]))
          / sum by (job) (rate(quorate_commands_total[5m])) > 0.01
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of commands to {{ $labels.job }} are failing"
          description: "Check for a full disk, a missing leader or overloaded servers."

      # Sums the changes of each minute. `increase` would extrapolate three changes to more than 3, and count a restart.
      - alert: QuorateLeaderUnstable
        expr: >-
          max by (job) (sum_over_time(
          clamp_min(quorate_leader_changes_total - quorate_leader_changes_total offset 1m, 0)[1h:1m]
          )) > 3
        labels: { severity: ticket }
        annotations:
          summary: "The leader of {{ $labels.job }} changed {{ $value | humanize }} times in the last hour"
          description: "A disk, the network or a machine is stalling intermittently. Look for `main loop iteration took` in the logs."

      # A quantile is exact only at a bucket bound. The bounds are powers of two, in microseconds.
      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_write_seconds_bucket[5m]))) > 0.131072
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "p99 disk write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Every command waits for a disk write on a majority of the servers. Check for other I/O load on this disk."

      - alert: QuorateCommandsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(quorate_command_seconds_bucket[5m]))) > 1.048576
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "p99 command latency in {{ $labels.job }} is {{ $value | humanizeDuration }}"
          description: "Compare quorate_write_seconds, quorate_apply_seconds and the round-trip times between servers."
