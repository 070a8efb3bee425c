# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in holds, and in the choice of a history after a restore (rule 31)."""

from tests.sim.mutations.defect import of

RESTORES = of(
    ("restore-unnoticed", "    if memory.primary is None or memory.is_primary_abandoned:\n        return memory\n    primary = view.report", "    if True:\n        return memory\n    primary = view.report",
     "A restore of the primary is not recognized."),
    ("restored-node-rejoins", "        machine.memory.may_have_lost_commits(node)\n        or other", "        other",
     "A node with the other history is overwritten without a command."),
    ("restored-node-writes", " or _is_restored(machine, n)", "",
     "A standby that is restored and promotes itself is not fenced."),
    ("hold-closes-nothing", "if target.closes or target.pauses or", "if target.pauses or",
     "A hold leaves applications on the primary."),
    ("hold-detaches-nothing", "return self.phase in (HoldPhase.DETACHING, HoldPhase.READY)", "return False",
     "A hold leaves the standbys attached."),
    ("hold-forgotten", "hold: PrimaryHold | None = stored(None, added=True)", "hold: PrimaryHold | None = stored(None, added=True, on_restart=CLEAR)",
     "A new leader forgets the hold."),
    ("restored-history-judges", "memory = with_former_history(memory)", "pass",
     "A failover to the former history is judged by the restored one."),
)  # fmt: skip
