# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in start gates, restarts, inherited proofs and power-offs (rules 14, 19 to 22)."""

from tests.sim.mutations.defect import of

RECOVERY = of(
    ("gate-never-closed",
        "    closed = not _may_be_open(machine, node, policy, is_open=is_open)\n",
        "    closed = False\n",
     "No start gate is ever closed."),
    ("gate-closed-in-a-pause",
        "    return is_open or node in machine.writers or not unseen_nodes(machine, policy, is_final=True)\n",
        "    return False\n",
     "A paused primary cannot restart."),
    ("gate-opened-beside-the-unseen",
        "    return is_open or node in machine.writers or not unseen_nodes(machine, policy, is_final=True)\n",
        "    return True\n",
     "A pause opens a stopped primary's gate although an unreachable node may have been promoted."),
    ("powered-off-with-open-gate",
        '    if gate is not None and not gate.holds:\n        return f"the start gate of {primary} is open',
        '    if False:\n        return f"the start gate of {primary} is open',
     "A host whose gate is open is powered off and replaced."),
    ("deliberate-stop-undone",
        "    if facts.control_state in SHUT_DOWN:\n"
        "        return None\n"
        "    # An immediate",
        "    if facts.control_state in SHUT_DOWN:\n"
        "        return DownCause.CRASHED\n"
        "    # An immediate",
     "A server that was stopped deliberately is restarted."),
    ("restart-without-the-key", "(may_start_alone or requested) and all(", "all(",
     "A primary is restarted without its standby although the configuration forbids that."),
    ("restart-beside-the-unseen", "    if unseen and (not may_ignore or any(",
        "    if False and (not may_ignore or any(",
     "A primary is restarted although an unreachable standby may have been promoted."),
    ("new-node-blocks-the-restart", "    return is_empty and not has_run and", "    return False and not has_run and",
     "A primary stays down because of a node that has never had data."),
    ("unmounted-node-counts-as-new", "        return node in self.standby_timelines or node in self.calibrations\n", "        return False\n",
     "A primary is restarted although a node whose volume is not mounted may have been promoted."),
    ("restart-after-a-lost-site", "    has_host_booted = seen_at < 0\n", "    has_host_booted = False\n",
     "A primary starts without its standby after a power cut that also hit the daemon's host."),
    ("starts-without-limit",
        "    if len(restart.failed_starts) < MAX_FAILED_STARTS:\n", "    if True:\n",
     "A server that fails to start is tried forever."),
    ("crashed-standby-left-down",
        "    if node != machine.memory.primary:\n"
        "        return cause.text\n", '    if node != machine.memory.primary:\n        return ""\n',
     "A standby is never restarted."),
    ("nothing-inherited",
        "    if arming.marker and arming.lease:\n"
        "        return replace(",
        '    arming = replace(arming, marker="", supervised=False)\n'
        "    if False:\n"
        "        return replace(",
     "A restarted daemon cannot use the switch that its predecessor armed."),
    ("inherited-ttl-ignored",
        "(renewals.sent_at, armed_at, inherited_at) if at", "(renewals.sent_at, armed_at) if at",
     "An inherited proof does not wait for the TTL."),
    ("powered-off-before-the-election",
        '    return "" if election.candidate is not None else election.sentence\n', '    return ""\n',
     "A host is powered off although no standby could be promoted afterwards."),
    ("power-off-judged-again",
        "unseen_accepted=by_ladder and not (readable or by_dead_man),", "unseen_accepted=False,",
     "The loss is judged again after the power-off."),
    ("started-during-a-power-off",
        "    if node in machine.powering_off:\n"
        '        return f"a power-off', '    if False:\n        return f"a power-off',
     "A server is restarted while its host may still lose power."),
    ("lost-host-waits-for-cooldown",
        "    if diagnosis is Diagnosis.UNREACHABLE:\n"
        "        return True\n"
        "    primary = machine.primary_report.name\n",
        "    if diagnosis is Diagnosis.UNREACHABLE:\n"
        "        return False\n"
        "    primary = machine.primary_report.name\n",
     "With `prefer_restart`, a host that is lost during the cooldown is not replaced."),
    ("hangs-fail-over-forever",
        "    return failovers_in_last_day(machine, now) < policy.max_per_day +"
        " len(policy.nodes)\n", "    return True\n",
     "With `prefer_restart`, a fault that follows the primary moves it around forever."),
    ("guard-claimed-without-a-stop",
        "    return None if job.job is Job.QUARANTINED else Hold.NOTHING\n", "    return Hold.STANDBY_SIGNAL\n",
     "The report says that a standby.signal holds a primary that failoverd never reached."),
)  # fmt: skip
