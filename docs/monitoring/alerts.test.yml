# `promtool test rules docs/monitoring/alerts.test.yml` tests the alerts against these scenarios.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  # A healthy three-server cluster, and another that loses one server after two minutes.
  - interval: 1m
    input_series:
      - { series: 'quorate_running{job="well", instance="a"}', values: "1x30" }
      - { series: 'quorate_running{job="well", instance="b"}', values: "1x30" }
      - { series: 'quorate_running{job="well", instance="c"}', values: "1x30" }
      - { series: 'quorate_voters{job="well", instance="a"}', values: "3x30" }
      - { series: 'quorate_learners{job="well", instance="a"}', values: "0x30" }
      - { series: 'quorate_leader_known{job="well", instance="a"}', values: "1x30" }
      - { series: 'quorate_running{job="hurt", instance="a"}', values: "1x30" }
      - { series: 'quorate_running{job="hurt", instance="b"}', values: "1x30" }
      - { series: 'quorate_running{job="hurt", instance="c"}', values: "1 1 stale" }
      - { series: 'quorate_voters{job="hurt", instance="a"}', values: "3x30" }
      - { series: 'quorate_learners{job="hurt", instance="a"}', values: "0x30" }
      - { series: 'quorate_fault_tolerance{job="well", instance="a"}', values: "1x30" }
      - { series: 'quorate_fault_tolerance{job="hurt", instance="a"}', values: "1 1 0x28" }
    alert_rule_test:
      - { alertname: QuorateServerDown, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateServerDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: hurt, severity: ticket }
            exp_annotations:
              summary: "Only 2 of the servers in hurt are running"
              description: "Restart the servers that are down, or remove them from the cluster if they are permanently lost."
      - { alertname: QuorateNoMargin, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateNoMargin
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: hurt, severity: page }
            exp_annotations:
              summary: "hurt can tolerate no more failures"
              description: "Run `quorate status` to identify the failed server or link."
      - { alertname: QuorateNoLeader, eval_time: 20m, exp_alerts: [] }

  # One server's disk stalls. Another server is overloaded and rejects an unauthenticated peer.
  - interval: 1m
    input_series:
      - { series: 'quorate_conditions{job="jobs", instance="a", condition="disk_stalled", severity="critical"}', values: "0 1x10" }
      - { series: 'quorate_conditions{job="jobs", instance="b", condition="disk_stalled", severity="critical"}', values: "0x11" }
      - { series: 'quorate_events_total{job="jobs", instance="b", event="caller_refused_secret"}', values: "0+1x11" }
      - { series: 'quorate_events_total{job="jobs", instance="b", event="overloaded"}', values: "0+1x11" }
    alert_rule_test:
      - alertname: QuorateRepeatedEvent
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: jobs, instance: b, event: overloaded, severity: ticket }
            exp_annotations:
              summary: "b repeatedly reports event overloaded"
              description: "See the server's log for details."
      - alertname: QuorateCriticalCondition
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: jobs, instance: a, condition: disk_stalled, severity: page }
            exp_annotations:
              summary: "a reports condition disk_stalled"
              description: "See `quorate status` or the server's log for details."
      - { alertname: QuorateWarningCondition, eval_time: 10m, exp_alerts: [] }

  # At first one server still has a leader; later none does.
  - interval: 1m
    input_series:
      - { series: 'quorate_leader_known{job="jobs", instance="a"}', values: "1 1 1 0x10" }
      - { series: 'quorate_leader_known{job="jobs", instance="b"}', values: "0x13" }
    alert_rule_test:
      - { alertname: QuorateNoLeader, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: jobs, severity: page }
            exp_annotations:
              summary: "jobs has no leader and cannot accept commands"
              description: "A majority of the servers must be running and able to reach each other. Check their logs for the cause."

  # 2% of commands fail.
  - interval: 1m
    input_series:
      - { series: 'quorate_commands_total{job="jobs", outcome="applied"}', values: "0+98x30" }
      - { series: 'quorate_commands_total{job="jobs", outcome="rejected"}', values: "0+2x30" }
    alert_rule_test:
      - alertname: QuorateCommandsFail
        eval_time: 17m
        exp_alerts:
          - exp_labels: { job: jobs, severity: page }
            exp_annotations:
              summary: "2% of commands to jobs are failing"
              description: "Check for a full disk, a missing leader or overloaded servers."

  # Counters from a simulated cluster whose leader restarts three times, two minutes apart. The clients send a command
  # every five seconds, and retry two of them successfully. The steady state after the first 20 samples is extrapolated.
  - interval: 30s
    input_series:
      - { series: 'quorate_commands_total{job="jobs", instance="a", outcome="applied"}', values: "0 6 12 18 24 0 0 0 0 1 1 1 1 3x40" }
      - { series: 'quorate_commands_total{job="jobs", instance="a", outcome="rejected"}', values: "0x12 1x40" }
      - { series: 'quorate_commands_total{job="jobs", instance="b", outcome="applied"}', values: "0 0 0 0 0 2 2 2 2 9 15 21 27 0x40" }
      - { series: 'quorate_commands_total{job="jobs", instance="b", outcome="rejected"}', values: "0x8 1 1 1 1 0x40" }
      - { series: 'quorate_commands_total{job="jobs", instance="c", outcome="applied"}', values: "0 0 0 0 0 6 12 18 24 0 0 0 0 6+6x40" }
    alert_rule_test:
      - { alertname: QuorateCommandsFail, eval_time: 10m, exp_alerts: [] }
      - { alertname: QuorateCommandsFail, eval_time: 11m, exp_alerts: [] }
      - { alertname: QuorateCommandsFail, eval_time: 20m, exp_alerts: [] }

  # Two servers report the same divergence until the third is rebuilt.
  - interval: 1m
    input_series:
      - { series: 'quorate_replicas_diverged{job="jobs", instance="a", group="orders", servers="n1 n2 | n3", entries="5 to 9"}', values: "1 1 1 stale" }
      - { series: 'quorate_replicas_diverged{job="jobs", instance="b", group="orders", servers="n1 n2 | n3", entries="5 to 9"}', values: "1 1 1 stale" }
    alert_rule_test:
      - alertname: QuorateReplicasDiffer
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: jobs, group: orders, servers: "n1 n2 | n3", entries: "5 to 9", severity: page }
            exp_annotations:
              summary: "Replicas of group orders in jobs diverged (n1 n2 | n3), starting in entries 5 to 9"
              description: "Run `quorate verify` to identify the replicas and the next steps. Do not rebuild any replica until you know the cause."
      - { alertname: QuorateReplicasDiffer, eval_time: 4m, exp_alerts: [] }

  # All servers of one cluster go down, and later return. Another cluster keeps one server.
  - interval: 1m
    input_series:
      - { series: 'quorate_running{job="gone", instance="a"}', values: "1 1 stale _x120 1x5" }
      - { series: 'quorate_running{job="gone", instance="b"}', values: "1 1 0 stale" }
      - { series: 'quorate_running{job="hurt", instance="a"}', values: "1x130" }
      - { series: 'quorate_running{job="hurt", instance="b"}', values: "1 1 stale" }
    alert_rule_test:
      - { alertname: QuorateAllServersDown, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateAllServersDown
        eval_time: 2h
        exp_alerts:
          - exp_labels: { job: gone, severity: page }
            exp_annotations:
              summary: "No server of gone is running, or Prometheus cannot reach any"
              description: "Start the servers, or check the network between them and Prometheus."
      - { alertname: QuorateAllServersDown, eval_time: 125m, exp_alerts: [] }

  # A cluster is unavailable, has a lasting warning, and keeps changing its leader. Another one is fine.
  - interval: 1m
    input_series:
      - { series: 'quorate_available{job="hurt", instance="a"}', values: "0x20" }
      - { series: 'quorate_available{job="well", instance="a"}', values: "1x20" }
      - { series: 'quorate_conditions{job="hurt", instance="a", condition="disk_slow", severity="warning"}', values: "1x20" }
      - { series: 'quorate_leader_changes_total{job="hurt", instance="a"}', values: "0x30 4x40" }
      - { series: 'quorate_leader_changes_total{job="well", instance="a"}', values: "0x30 2x40" }
    alert_rule_test:
      - alertname: QuorateUnavailable
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: hurt, severity: page }
            exp_annotations:
              summary: "A group in hurt has no quorum of healthy servers"
              description: "Run `quorate status` to identify the group and the cause."
      - alertname: QuorateWarningCondition
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: hurt, instance: a, condition: disk_slow, severity: ticket }
            exp_annotations:
              summary: "a reports condition disk_slow"
              description: "See `quorate status` or the server's log for details."
      - alertname: QuorateLeaderUnstable
        eval_time: 1h
        exp_alerts:
          - exp_labels: { job: hurt, severity: ticket }
            exp_annotations:
              summary: "The leader of hurt changed 4 times in the last hour"
              description: "A disk, the network or a machine is stalling intermittently. Look for `main loop iteration took` in the logs."

  # Three leader changes are tolerated, also in a new cluster or around a restart. The fourth fires the alert.
  # As in production, the scrapes do not coincide with the evaluations.
  - interval: 35s
    input_series:
      - { series: 'quorate_leader_changes_total{job="three", instance="a"}', values: "1x40 2x9 3x9 4x60" }
      - { series: 'quorate_leader_changes_total{job="new", instance="a"}', values: "_x100 1 1 2 3 4x20" }
      - { series: 'quorate_leader_changes_total{job="restarted", instance="a"}', values: "5x40 6x9 7x9 8x9 1x50" }
      - { series: 'quorate_leader_changes_total{job="four", instance="a"}', values: "1x40 2x9 3x9 stale 1x9 2x9 3x40" }
    alert_rule_test:
      - alertname: QuorateLeaderUnstable
        eval_time: 62m
        exp_alerts:
          - exp_labels: { job: four, severity: ticket }
            exp_annotations:
              summary: "The leader of four changed 4 times in the last hour"
              description: "A disk, the network or a machine is stalling intermittently. Look for `main loop iteration took` in the logs."

  # The other rules that use `rate` or `increase` are at their thresholds: 1% failed or slow, and a single event.
  - interval: 15s
    input_series:
      - { series: 'quorate_commands_total{job="jobs", outcome="applied"}', values: "0+99x120" }
      - { series: 'quorate_commands_total{job="jobs", outcome="rejected"}', values: "0+1x120" }
      - { series: 'quorate_write_seconds_bucket{job="jobs", instance="a", le="0.131072"}', values: "0+99x120" }
      - { series: 'quorate_write_seconds_bucket{job="jobs", instance="a", le="0.262144"}', values: "0+100x120" }
      - { series: 'quorate_write_seconds_bucket{job="jobs", instance="a", le="+Inf"}', values: "0+100x120" }
      - { series: 'quorate_command_seconds_bucket{job="jobs", le="1.048576"}', values: "0+99x120" }
      - { series: 'quorate_command_seconds_bucket{job="jobs", le="2.097152"}', values: "0+100x120" }
      - { series: 'quorate_command_seconds_bucket{job="jobs", le="+Inf"}', values: "0+100x120" }
      - { series: 'quorate_events_total{job="jobs", instance="a", event="overloaded"}', values: "0x40 1x80" }
    alert_rule_test:
      - { alertname: QuorateCommandsFail, eval_time: 25m, exp_alerts: [] }
      - { alertname: QuorateDiskSlow, eval_time: 25m, exp_alerts: [] }
      - { alertname: QuorateCommandsSlow, eval_time: 25m, exp_alerts: [] }
      - { alertname: QuorateRepeatedEvent, eval_time: 16m, exp_alerts: [] }

  # In one cluster, 2% of the latencies exceed the thresholds. In the other, all lie in the bucket just below.
  - interval: 1m
    input_series:
      - { series: 'quorate_write_seconds_bucket{job="slow", instance="a", le="0.065536"}', values: "0+0x20" }
      - { series: 'quorate_write_seconds_bucket{job="slow", instance="a", le="0.131072"}', values: "0+98x30" }
      - { series: 'quorate_write_seconds_bucket{job="slow", instance="a", le="0.262144"}', values: "0+100x20" }
      - { series: 'quorate_write_seconds_bucket{job="slow", instance="a", le="+Inf"}', values: "0+100x20" }
      - { series: 'quorate_write_seconds_bucket{job="well", instance="a", le="0.065536"}', values: "0+0x20" }
      - { series: 'quorate_write_seconds_bucket{job="well", instance="a", le="0.131072"}', values: "0+100x20" }
      - { series: 'quorate_write_seconds_bucket{job="well", instance="a", le="0.262144"}', values: "0+100x20" }
      - { series: 'quorate_write_seconds_bucket{job="well", instance="a", le="+Inf"}', values: "0+100x20" }
      - { series: 'quorate_command_seconds_bucket{job="slow", le="0.524288"}', values: "0+0x20" }
      - { series: 'quorate_command_seconds_bucket{job="slow", le="1.048576"}', values: "0+98x30" }
      - { series: 'quorate_command_seconds_bucket{job="slow", le="2.097152"}', values: "0+100x20" }
      - { series: 'quorate_command_seconds_bucket{job="slow", le="+Inf"}', values: "0+100x20" }
      - { series: 'quorate_command_seconds_bucket{job="well", le="0.524288"}', values: "0+0x20" }
      - { series: 'quorate_command_seconds_bucket{job="well", le="1.048576"}', values: "0+100x20" }
      - { series: 'quorate_command_seconds_bucket{job="well", le="2.097152"}', values: "0+100x20" }
      - { series: 'quorate_command_seconds_bucket{job="well", le="+Inf"}', values: "0+100x20" }
    alert_rule_test:
      - alertname: QuorateDiskSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: slow, instance: a, severity: ticket }
            exp_annotations:
              summary: "p99 disk write latency on a is 196.6ms"
              description: "Every command waits for a disk write on a majority of the servers. Check for other I/O load on this disk."
      - alertname: QuorateCommandsSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: slow, severity: ticket }
            exp_annotations:
              summary: "p99 command latency in slow is 1.573s"
              description: "Compare quorate_write_seconds, quorate_apply_seconds and the round-trip times between servers."
