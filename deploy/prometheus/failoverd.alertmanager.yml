# Alertmanager configuration for failoverd.rules.yml (docs/monitoring.md#what-is-delivered).
# Fill in the receivers, or copy the two `routes` and the `inhibit_rules` into your own file.
receivers:
  - name: on-call  # Add a pagerduty_configs, webhook_configs or similar section to each.
  - name: default

route:
  receiver: default
  # `instance` keeps apart clusters that have the same name. If all names are unique, you can remove
  # it from `group_by`, so that several daemons of one cluster share a notification.
  routes:
    - matchers: ['alertname =~ "Failoverd.*"', 'severity = "critical"']
      receiver: on-call
      group_by: [alertname, instance, cluster]
      group_wait: 5s
      group_interval: 30s
    - matchers: ['alertname =~ "Failoverd.*"']
      receiver: default
      group_by: [alertname, instance, cluster]
      group_wait: 30s
      group_interval: 1m

# Each rule applies within one cluster of one daemon. The alert rules make the source fire no later
# than its targets, and resolve later.
inhibit_rules:
  # An outage pages once, with the most specific alert that can fire first.
  - source_matchers: ['alertname = "FailoverdCommitsHang"']
    target_matchers: ['alertname = "FailoverdWritesDown"']
    equal: [job, instance, cluster]
  - source_matchers: ['alertname = "FailoverdWritesDown"']
    target_matchers:
      - 'alertname =~ "Failoverd(Blocked|PrimarySuspect|RedirectFailing|ApplicationFailing)"'
    equal: [job, instance, cluster]
  - source_matchers: ['alertname = "FailoverdSplitBrain"']
    target_matchers: ['alertname = "FailoverdBlocked"', 'reason = "split_brain"']
    equal: [job, instance, cluster]

  # An alert about one host inhibits the consequences on that host only.
  - source_matchers: ['alertname = "FailoverdDiskFull"', 'node != ""']
    target_matchers: ['alertname = "FailoverdRestartFailed"']
    equal: [job, instance, cluster, node]
  - source_matchers: ['alertname =~ "Failoverd(DiskFull|RestartFailed|CommitsHang)"', 'node != ""']
    target_matchers: ['alertname =~ "Failoverd(NoStandby|StandbyDown|ReplicationDegraded)"']
    equal: [job, instance, cluster, node]
  - source_matchers: ['alertname = "FailoverdNoStandby"']
    target_matchers: ['alertname =~ "Failoverd(StandbyDown|ReplicationDegraded)"']
    equal: [job, instance, cluster, node]

  # The same applies to failoverd's own host, which has no `node`.
  - source_matchers: ['alertname = "FailoverdDiskFull"', 'node = ""']
    target_matchers: ['alertname =~ "FailoverdKeeper.*"', 'state != "not_streaming"']
    equal: [job, instance, cluster]
