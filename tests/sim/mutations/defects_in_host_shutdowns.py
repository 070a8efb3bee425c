# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the handling of a host's shutdown (rule 34)."""

from tests.sim.mutations.defect import of

HOST_SHUTDOWNS = of(
    ("shutdown-unannounced", "if not report.announces_shutdown or machine.hold:", "if machine.hold:",
     "A switchover begins without an announcement."),
    ("shutdown-ignored", "switchover = shutdown_switchover(machine, now, policy)", "switchover = None",
     "The announcement starts no switchover."),
    ("shutdown-in-any-mode", "is_allowed = mode_of(machine, policy) is Mode.AUTOMATIC and ", "is_allowed = ",
     "A shutdown starts a switchover in manual mode."),
    ("shutdown-despite-wait", " or policy.on_clean_stop is not Choice.FAILOVER", "",
     "A shutdown starts a switchover although on_clean_stop is wait."),
    ("shutdown-is-a-failover", "new_incident(machine, Trigger.SWITCHOVER, machine.diagnosis)", "new_incident(machine, Trigger.COMMAND, machine.diagnosis)",
     "A shutdown starts the cooldown."),
    ("shutdown-leaves-site", "return not self.is_automatic or self.is_site_confirmed", "return self.trigger is not Trigger.AUTOMATIC or self.is_site_confirmed",
     "A shutdown moves the primary to another site."),
    ("shutdown-disarms", "incident=incident) if not incident.is_host_shutdown:", "incident=incident):",
     "The dead-man switch is disarmed, although the host may vanish before its fence."),
    ("shutdown-awaits-switch", "    if isinstance(rung, models.DeadMan) and effect.mode is StopMode.FAST and is_armed:\n", "    if False:\n",
     "A clean stop that fails waits for a dead-man switch whose witnesses are not frozen."),
    ("shutdown-blocks", "state = replace(state, restart=False, then=None)", "state = replace(state, restart=False)",
     "A switchover that fails blocks the failover, and disarms the dead-man switch."),
    ("shutdown-never-ends", "and _is_host_back(machine, node, now))", "and False)",
     "A host that is back stays in maintenance."),
    ("shutdown-of-standby-ignored", "wanted.setdefault(node, shutdown_maintenance(now))", "pass",
     "A standby whose host is shutting down is promoted."),
    ("shutdown-of-successor", "policy.nodes.keys() - _primaries(machine)", "policy.nodes.keys() - {machine.memory.primary}",
     "An elected standby is promoted while it is in maintenance."),
    ("shutdown-rejoins-early", "        if report.refuses_starts:", "        if False:",
     "A node is rewound while its host is shutting down."),
    ("shutdown-rejoins-late", "return job.was_shut_down and job.epoch == machine.epoch", "return False",
     "The old primary waits for rejoin_delay after its boot."),
)  # fmt: skip
