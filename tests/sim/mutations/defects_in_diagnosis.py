# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the daemon's memory, diagnosis and evidence."""

from tests.sim.mutations.defect import of

MEMORY = of(
    (
        "uncalibrated",
        "return facts if calibration.is_of(facts) else None",
        "return facts",
        "A look of another boot, user or directory proves silence.",
    ),
    (
        "never-calibrated",
        "    if calibration is None or facts.system_identifier != memory.system_identifier:\n        return None\n",
        "    if calibration is None:\n        return facts\n",
        "A look that was never calibrated proves silence.",
    ),
    (
        "refusal-is-death",
        "    if primary.heard:\n        rounds, doubt = 0, None",
        "    if primary.held.ok:\n        rounds, doubt = 0, None",
        "A refusal (too many connections, starting up) counts as a failed round.",
    ),
    (
        "our-fault-counts",
        "if primary.our_fault or view.our_network_down or view.journal_failing or not primary.round:",
        "if not primary.round:",
        "Rounds that we spoilt ourselves count against the primary.",
    ),
    (
        "standbys-not-heard",
        "    reached = standby.reach_primary\n",
        "    return None\n    reached = standby.reach_primary\n",
        "What standbys and their hosts hear of the primary does not count.",
    ),
    (
        "calibrated-by-anything",
        "        or not (server.backend_pid in pids or is_restart)\n",
        "",
        "A host's look is calibrated although it does not see our own session's process.",
    ),
    (
        "hosts-epoch-forgotten",
        "    if facts.epoch > memory.highest_epoch:",
        "    if False:",
        "The epochs that hosts have seen are not regarded.",
    ),
    (
        "still-is-moving",
        "server.received_lsn > before and",
        "server.received_lsn >= before and",
        "A standby that stands still counts as hearing the primary.",
    ),
    (
        "version-forgotten-checkpoint",
        "    if memory.primary_lsn is not None and memory.primary_lsn >= facts.checkpoint_lsn:\n        return memory\n",
        "",
        "An old checkpoint is taken for the primary's last position.",
    ),
)

DIAGNOSIS = of(
    (
        "threshold-off-by-one",
        "memory.failed_rounds < policy.failures and",
        "memory.failed_rounds < policy.failures - 1 and",
        "One failed round too few is enough.",
    ),
    (
        "threshold-without-time",
        "return now - memory.last_alive_at >= policy.threshold_s",
        "return True",
        "Failed rounds alone are enough, however short the time.",
    ),
    (
        "stopped-in-one-look",
        " or doubt.began_at <= doubt.stopped_at",
        "",
        "One look at stopped processes is enough.",
    ),
    (
        "disk-counts-as-stopped",
        'and {state for _, state in facts.processes} == {"T"}',
        'and {state for _, state in facts.processes} <= {"T", "D"}',
        "Processes that wait for their disk count as stopped.",
    ),
    (
        "unreachable-at-once",
        "Diagnosis.UNREACHABLE, unreachable, FailsOver.AFTER_THRESHOLD",
        "Diagnosis.UNREACHABLE, unreachable, FailsOver.AFTER_TWO_LOOKS",
        "Two looks at a silent primary are enough.",
    ),
    (
        "partitioned-calls",
        "Diagnosis.PARTITIONED, partitioned, FailsOver.NEVER",
        "Diagnosis.PARTITIONED, partitioned, FailsOver.AFTER_THRESHOLD",
        "A primary that others reach is failed over.",
    ),
    (
        "busy-calls",
        "Diagnosis.BUSY, busy, FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER",
        "Diagnosis.BUSY, busy, FailsOver.AFTER_TWO_LOOKS",
        "A primary that refuses connections is failed over.",
    ),
    (
        "recovering-calls",
        "Diagnosis.RECOVERING, recovering, FailsOver.AFTER_RECOVERY_LIMIT",
        "Diagnosis.RECOVERING, recovering, FailsOver.AFTER_TWO_LOOKS",
        "A primary in crash recovery is failed over at once.",
    ),
)

EVIDENCE = of(
    (
        "orphans-ignored",
        "if facts is None or facts.processes or facts.listener or not sql_is_silent(view):",
        "if facts is None or not sql_is_silent(view):",
        "Processes that are left do not speak against a crash.",
    ),
    (
        "streaming-ignored",
        "return None if streams else facts",
        "return facts",
        "A standby that still streams does not speak against a crash.",
    ),
    (
        "not-blind",
        "    if view.primary.our_fault or view.view.our_network_down or view.view.journal_failing:\n        return True\n",
        "",
        "Our own faults are taken for the primary's.",
    ),
    (
        "no-standby-heard",
        "    if not any(r.answers for r in view.standbys) or somebody_hears(view):\n        return False\n",
        "",
        "A silent primary is unreachable although no standby answers.",
    ),
    (
        "no-vantage",
        "return tried_by_standby_host or silence_s > WAL_RECEIVER_TIMEOUT_S",
        "return True",
        "A silent primary is unreachable although no standby's host has tried it.",
    ),
    (
        "guard-is-demotion",
        "    if view.primary.held_by_our_guard or ",
        "    if ",
        "An old primary under our guard counts as demoted by somebody.",
    ),
)
