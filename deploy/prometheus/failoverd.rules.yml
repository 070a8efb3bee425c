# Prometheus alerts for failoverd. The thresholds assume the default configuration; adjust as needed.
# A node in maintenance raises no alerts until its maintenance expires. Other nodes alert as usual.
# Each `runbook_url` is a path in the repository. Prefix it with the URL of your copy of the docs.
groups:
  - name: failoverd
    rules:
      - alert: FailoverdAbsent
        expr: absent(failoverd_build_info) or up{job="failoverd"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "failoverd is not reporting metrics"
          description: >-
            Prometheus gets no metrics from failoverd. If the daemon is down, PostgreSQL keeps
            running, but this daemon cannot replace a failed primary. Run `systemctl status
            failoverd` on its host.
          runbook_url: docs/recovery.md#failoverdabsent

      - alert: FailoverdWritesDown
        expr: >-
          failoverd_problem{kind="writes_down"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: no primary is seen to accept writes"
          description: >-
            For 15 s, failoverd has had no evidence that a primary accepts writes, and no announced
            work explains that. Run `failoverd status` for the cause and the steps to take.
          runbook_url: docs/recovery.md#failoverdwritesdown

      - alert: FailoverdSplitBrain
        expr: >-
          failoverd_diagnosis{diagnosis="split_brain"} == 1
          or sum by (instance, job, cluster) (failoverd_node_role{role="primary"}) > 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: more than one node is a primary"
          description: >-
            Several nodes of cluster {{ $labels.cluster }} are running as primaries, and only one
            node's commits can be kept. Run `failoverd status` to identify them, then stop
            application writes to the wrong one.
          runbook_url: docs/recovery.md#failoverdsplitbrain

      - alert: FailoverdBlocked
        expr: failoverd_blocked == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: failoverd is blocked and needs an operator (reason: {{ $labels.reason }})"
          description: >-
            failoverd cannot continue safely without an operator. Run `failoverd status` for the
            reason and the command that resolves it.
          runbook_url: docs/recovery.md#failoverdblocked

      - alert: FailoverdPrimarySuspect
        # The second part catches a crash loop, whose outages are each too short for any other page.
        expr: >-
          failoverd_state{state="suspect"} == 1
          or (failoverd_state{state="suspect"}
          and on (instance, job, cluster) sum by (instance, job, cluster)
          (increase(failoverd_state_transitions_total{from_state="watching",to_state="suspect"}[10m])) > 2.5
          and on (instance, job, cluster)
          (increase(failoverd_probe_failures_total{kind="fresh",outcome=~"refused|starting_up"}[10m]) > 0
          and on (instance, job, cluster, node) failoverd_primary == 1))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: the primary is unhealthy"
          description: >-
            The primary of {{ $labels.cluster }} is failing its health checks or keeps crashing, but
            no failover has started. It may still be serving clients, or `failover.mode` may require
            an operator. Run `failoverd status` and `failoverd history` for the reason.
          runbook_url: docs/recovery.md#failoverdprimarysuspect

      - alert: FailoverdCommitsHang
        expr: >-
          failoverd_commits_hang == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: commits hang without a synchronous standby"
          description: >-
            The primary has fewer synchronous standbys than it requires. Run `failoverd status` to
            see which are missing, and how to let commits continue.
          runbook_url: docs/recovery.md#failoverdcommitshang

      - alert: FailoverdDiskFull
        expr: >-
          failoverd_problem{kind="disk_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: a node's disk is nearly full"
          description: >-
            Less than 128 MB are free. `failoverd status` names the node. Free space or enlarge the disk.
          runbook_url: docs/recovery.md#failoverddiskfull

      - alert: FailoverdReplicationDegraded
        expr: >-
          failoverd_problem{kind=~"replication|asynchronous"} == 1
          unless on (instance, job, cluster) failoverd_ready_but_for_maintenance > failoverd_ready
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: replication is degraded (problem: {{ $labels.kind }})"
          description: >-
            A standby does not receive or replay WAL, or commits have become asynchronous. Run
            `failoverd status`.
          runbook_url: docs/recovery.md#failoverdreplicationdegraded

      - alert: FailoverdKeeperNotStreaming
        expr: >-
          failoverd_keeper_state{state="streaming"} == 0
          and on (instance, job, cluster) failoverd_diagnosis{diagnosis=~"healthy|sync_blocked"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the keeper is not streaming"
          description: >-
            Only the standbys acknowledge commits. Run `failoverd status` for the cause and the fix.
          runbook_url: docs/recovery.md#failoverdkeepernotstreaming

      - alert: FailoverdKeeperNearlyFull
        expr: >-
          failoverd_keeper_room_bytes < failoverd_keeper_exclusive_bytes / 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the keeper has room for only {{ $value | humanize1024 }}B of WAL"
          description: >-
            A full keeper stops acknowledging commits. Let the standby catch up, free space on the
            keeper's disk, or raise `keeper.max_size`.
          runbook_url: docs/recovery.md#failoverdkeepernearlyfull

      - alert: FailoverdFailoverHappened
        expr: increase(failoverd_failovers_total{outcome="succeeded",trigger!="switchover"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: a standby was promoted to primary (trigger: {{ $labels.trigger }})"
          description: >-
            Run `failoverd report` for the cause, any data loss and the remaining steps.
          runbook_url: docs/recovery.md#failoverdfailoverhappened

      - alert: FailoverdFailoverFailed
        expr: increase(failoverd_failovers_total{outcome=~"reverted|refused"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: a failover did not complete ({{ $labels.outcome }})"
          description: >-
            If the outcome is `refused`, the failover did not start. If it is `reverted`, no standby
            could be promoted, and the changes were undone. Run `failoverd report` for the reason.
          runbook_url: docs/recovery.md#failoverdfailoverfailed

      - alert: FailoverdNotReady
        expr: >-
          failoverd_ready == 0
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
          unless on (instance, job, cluster) failoverd_ready_but_for_maintenance == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: not ready for automatic failover"
          description: >-
            An automatic failover has not been possible for five minutes. Run `failoverd status` or
            `failoverd check` for the cause and the fix.
          runbook_url: docs/recovery.md#failoverdnotready

      - alert: FailoverdLatentFault
        # FailoverdNotReady covers a check that fails.
        expr: >-
          failoverd_problem{kind="check"} == 1
          unless on (instance, job, cluster) failoverd_verdict{level="pending"} == 1
          unless on (instance, job, cluster) failoverd_ready_but_for_maintenance == 0
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: a check has found a fault that can do harm later"
          description: >-
            A failover would work, but a restart, a dropped connection or a change of roles could
            cause an outage, a loss or a broken backup. Run `failoverd status` for the fault and its fix.
          runbook_url: docs/recovery.md#failoverdlatentfault

      - alert: FailoverdCoverageLapsed
        expr: >-
          failoverd_covered == 0 and failoverd_coverage_configured == 1
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
          unless on (instance, job, cluster) failoverd_ready_but_for_maintenance > failoverd_ready
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: a {{ $labels.fault }} of the primary would need an operator"
          description: >-
            failoverd is configured to recover from this fault on its own, but cannot at the moment.
            The second line of `failoverd status` gives the reason.
          runbook_url: docs/recovery.md#failoverdcoveragelapsed

      - alert: FailoverdRedirectFailing
        expr: >-
          failoverd_redirect_end_to_end{result="failed"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: connections through {{ $labels.target }} do not reach the primary"
          description: >-
            A connection through this redirect target is refused or reaches another server. Run
            `failoverd status` for the address or name server that is wrong.
          runbook_url: docs/recovery.md#failoverdredirectfailing

      - alert: FailoverdApplicationFailing
        expr: >-
          failoverd_application_ok == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: the application cannot use the primary"
          description: >-
            The login or query of the `application` section fails. failoverd does not fail over
            because of this. Run `failoverd status` for the error.
          runbook_url: docs/recovery.md#failoverdapplicationfailing

      - alert: FailoverdRestartFailed
        expr: >-
          failoverd_restart_given_up == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} does not start"
          description: >-
            The server failed to start three times in ten minutes, and failoverd has stopped trying.
            `failoverd status` quotes its log. Fix the cause, then run `failoverd ack`.
          runbook_url: docs/recovery.md#failoverdrestartfailed

      - alert: FailoverdPrimaryRestarted
        expr: >-
          increase(failoverd_restarts_total{role="primary"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the primary {{ $labels.node }} was restarted"
          description: >-
            The primary was down, and failoverd started it again. Run `failoverd report`, and look
            for the cause in the server's log.
          runbook_url: docs/recovery.md#failoverdprimaryrestarted

      - alert: FailoverdStandbyDown
        expr: >-
          failoverd_node_up == 0
          unless on (instance, job, cluster, node) failoverd_primary == 1
          unless on (instance, job, cluster, node) failoverd_maintenance_end_timestamp_seconds
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the standby {{ $labels.node }} is down"
          description: >-
            PostgreSQL on this node has not answered for two minutes. Run `failoverd status` to see
            why it was not restarted.
          runbook_url: docs/recovery.md#failoverdstandbydown

      - alert: FailoverdNoStandby
        expr: >-
          max by (instance, job, cluster) (failoverd_node_role{role="standby"}
          unless on (instance, job, cluster, node) failoverd_primary == 1
          unless on (instance, job, cluster, node) failoverd_maintenance_end_timestamp_seconds) == 0
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: no standby is available"
          description: >-
            If the primary of {{ $labels.cluster }} fails now, there is no standby to promote.
          runbook_url: docs/recovery.md#failoverdnostandby

      - alert: FailoverdLag
        expr: >-
          min by (instance, job, cluster) (failoverd_wal_at_risk_bytes
          unless on (instance, job, cluster, node) failoverd_maintenance_end_timestamp_seconds)
          > 16 * 1024 * 1024
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: every standby is at least {{ $value | humanize1024 }}B behind"
          description: >-
            This much WAL would be lost if the primary's host were lost now. Above
            `failover.max_data_loss` (16 MB by default), a promotion requires an operator. Run
            `failoverd status` for the lag of each standby.
          runbook_url: docs/recovery.md#failoverdlag

      - alert: FailoverdLeaseLost
        expr: max by (cluster) (failoverd_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: no failoverd daemon is the leader"
          description: >-
            No daemon holds the leader lock in etcd, so a failed primary would not be replaced.
            Check etcd with `etcdctl endpoint health`.
          runbook_url: docs/recovery.md#failoverdleaselost

      - alert: FailoverdReloadFailed
        expr: increase(failoverd_config_reloads_total{outcome="refused"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A configuration reload was rejected"
          description: >-
            failoverd is still using the previous configuration. Run `failoverd check` for the file,
            line and key of each error.
          runbook_url: docs/recovery.md#failoverdreloadfailed

      - alert: FailoverdLoopLate
        expr: failoverd_event_loop_lag_seconds > 0.2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "failoverd's event loop is running {{ $value | humanizeDuration }} late"
          description: >-
            failoverd is not getting enough CPU time, which delays the detection of a failed
            primary. Check the load on its host.
          runbook_url: docs/recovery.md#failoverdlooplate

      - alert: FailoverdPaused
        expr: >-
          failoverd_paused == 1
          unless on (instance, job, cluster) failoverd_maintenance_end_timestamp_seconds{node=""}
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: paused for more than an hour"
          description: >-
            A failed primary is not replaced while the cluster is paused. Run `failoverd resume` if
            the pause is no longer needed.
          runbook_url: docs/recovery.md#failoverdpaused
