# `promtool test rules docs/monitoring/alerts.test.yml` checks the alerts against these stories.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  # A cluster of three that works, and another that loses one server after two minutes.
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
              summary: "2 servers of hurt run, and there should be more"
              description: "Start the servers that are down. If they are not to come back, remove them from the cluster."
      - { alertname: QuorateNoMargin, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateNoMargin
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: hurt, severity: page }
            exp_annotations:
              summary: "hurt can take no more failures"
              description: "`quorate status` says which server or link does not work."
      - { alertname: QuorateNoLeader, eval_time: 20m, exp_alerts: [] }

  # The disk of one server hangs, and another one has refused a stranger.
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
              summary: "b keeps having the event overloaded"
              description: "The log of that server says what to do."
      - alertname: QuorateCriticalCondition
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: jobs, instance: a, condition: disk_stalled, severity: page }
            exp_annotations:
              summary: "a has the condition disk_stalled"
              description: "`quorate status` and the log of that server say what to do."
      - { alertname: QuorateWarningCondition, eval_time: 10m, exp_alerts: [] }

  # One server still knows a leader, and then none does.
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
              summary: "jobs has no leader, so it accepts no commands"
              description: "More than half of the servers must run and reach each other. Their logs say what is missing."

  # Two commands of a hundred fail.
  - interval: 1m
    input_series:
      - { series: 'quorate_commands_total{job="jobs", outcome="applied"}', values: "0+98x20" }
      - { series: 'quorate_commands_total{job="jobs", outcome="rejected"}', values: "0+2x20" }
    alert_rule_test:
      - alertname: QuorateCommandsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: jobs, severity: page }
            exp_annotations:
              summary: "2% of the commands to jobs fail"
              description: "Look for a full disk, a missing leader, and servers that are overloaded."

  # Two servers report the same difference, until the third is rebuilt.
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
              summary: "The replicas of the group orders in jobs differ (n1 n2 | n3) since an entry from 5 to 9"
              description: "Run `quorate verify`, which names the replicas and says what to do. Do not rebuild any before you know the cause."
      - { alertname: QuorateReplicasDiffer, eval_time: 4m, exp_alerts: [] }
