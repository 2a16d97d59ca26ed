# Alerts for Prometheus. Add this file to `rule_files` in prometheus.yml.
#
# All servers of one cluster must be scraped by one job of their own, since the rules tell clusters apart by the label `job`.
# `severity: page` means that somebody should be woken, `severity: ticket` that somebody should look on the next working day.
# What each alert means, and what to do: the chapter "Operations" of the guide, raft/src/guide/operations.md.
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

      - alert: QuorateNoMargin
        expr: sum by (job) (quorate_running) <= floor(max by (job) (quorate_voters) / 2) + 1 and max by (job) (quorate_voters) > 2
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "If one more server of {{ $labels.job }} fails, the cluster stops"
          description: "Start the servers that are down, or replace them."

      - alert: QuorateServerDown
        expr: sum by (job) (quorate_running) < max by (job) (quorate_voters)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} servers of {{ $labels.job }} run, and there should be more"
          description: "Start the servers that are down. If they are not to come back, remove them from the cluster."

      - alert: QuorateReplicasDiffer
        expr: max by (job, group, servers, entries) (quorate_replicas_differ) == 1
        labels: { severity: page }
        annotations:
          summary: "The replicas of the group {{ $labels.group }} in {{ $labels.job }} differ ({{ $labels.servers }}) since an entry from {{ $labels.entries }}"
          description: "The state machine is not deterministic. Correct it, choose the right replica, and run `quorate rebuild` for the others."

      - alert: QuorateStorageFull
        expr: quorate_storage_full == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "The server refuses commands while it leads. Free some room, but delete nothing in the server's directory."

      - alert: QuorateDiskAlmostFull
        expr: quorate_disk_free_bytes < 1e9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B left on its disk"
          description: "Free some room before the server has to refuse commands."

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
          description: "A disk, the network or a machine stalls now and then. Look for `kept the node busy` in the logs."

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

      - alert: QuorateFollowerBehind
        expr: quorate_follower_lag_entries > 10000
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.follower }} of {{ $labels.job }} is {{ $value | humanize }} entries behind"
          description: "Until it has caught up, it cannot take the place of another server. Look at its disk and its network."

      - alert: QuorateOverloaded
        expr: rate(quorate_requests_refused_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} turns requests away"
          description: "More commands and reads come than it can handle. See whether the state machine or the disk is slow."

      - alert: QuorateKeysRunOut
        expr: quorate_key_bytes > 0.75 * 0.875 * quorate_session_budget_bytes or quorate_group_keys_used_percent > 75
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "call_once uses more than three quarters of its keys on {{ $labels.instance }}"
          description: "New keys are refused when all are used. Raise the budget with `quorate session-budget`."

      - alert: QuorateSnapshotsFail
        expr: increase(quorate_snapshots_total{outcome="failed"}[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot make snapshots, so its log keeps growing"
          description: "Its log says why. Usually the disk has no room for another copy of the state."

      - alert: QuorateStateMachineFailed
        expr: quorate_groups_failed > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have stopped applying commands"
          description: "`quorate status` shows the command and the error. Correct the cause and restart the server, or use `quorate skip`."

      - alert: QuorateMethodSuspended
        expr: quorate_groups_suspended > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "Timers or migrations of {{ $value }} replicas on {{ $labels.instance }} are suspended"
          description: "Such a call has failed and was skipped. Correct the cause, and then run `quorate resume`."

      - alert: QuorateGroupStopped
        expr: quorate_group_replicas{state="stopped"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} replicas of groups have stopped on {{ $labels.instance }}"
          description: "The log of that server says why. Restart it when the cause is gone."
