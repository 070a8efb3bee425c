# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in guarantees, salvage, daemon restarts, jobs, commands and the journal."""

from tests.sim.mutations.defect import of

OTHERS = [
    *of(
        (
            "promise-dropped",
            "names, synchronous, earlier=earlier, since=written,",
            "names, synchronous, since=written,",
            "A changed promise voids the one that was in force.",
        ),
    ),
    *of(
        (
            "loss-after-salvage",
            "replace(terms, curable=False, from_keeper=False,",
            "replace(terms, from_keeper=False,",
            "What salvage finds to be lost is not held to `max_data_loss`.",
        ),
    ),
    *of(
        ("restart-believes-frozen", "dict[NodeName, Frozen], on_restart=CLEAR", "dict[NodeName, Frozen]",
         "After a restart standbys count as frozen as they were."),
        ("restart-forgets-the-promotion", "            state = Starting(resuming=machine.in_procedure)\n",
         '            state = Starting(resuming=machine.in_procedure and type(machine.state).__name__ != "Promoting")\n',
         "A restart in the middle of a promotion begins from nothing."),
        ("restart-forgets-the-blocked", "            state = Starting(resuming=machine.in_procedure)\n", "            state = Starting(resuming=machine.in_procedure and not isinstance(machine.state, Blocked))\n",
         "A restart while a fence or a promotion is pending begins from nothing."),
        ("clock-backwards-kept", "    if machine.last_confirmed is not None and machine.last_confirmed > now.wall:\n", "    if False:\n",
         "A wall clock that went backwards is not noticed."),
        ("clock-set-unnoticed", "        was_set = self.leads and abs(set_by_s) >= CLOCK_WAS_SET_S\n", "        was_set = False\n",
         "What was to last a time ends by a clock that was set meanwhile."),
    ),
    *of(
        ("late-thaw", "            in_time = reply.visit >= machine.freezes_from\n", "            in_time = True\n",
         "A thaw of before a freeze is taken for one of after it."),
        ("unguard-beside-a-writer", "        case Job.OWED_UNGUARD if not (machine.other_writers or machine.may_be_replaced):\n", "        case Job.OWED_UNGUARD:\n",
         "A guard is taken back although another node takes writes."),
        ("comes-back-unfenced", "        case Job.QUARANTINED if _takes_writes_again(machine, node):\n", "        case Job.QUARANTINED if False:\n",
         "An old primary that comes back is not fenced."),
        ("first-contact", "            return effects.Quarantine(node, machine.epoch, job.attempt)\n", "            return None\n",
         "A host that was turned off is not guarded at the first contact."),
        ("thaw-forgotten", "            machine = _mark_attached(machine, node, now)\n            done", "            machine = replace(_mark_attached(machine, node, now), saved={})\n            done",
         "One thaw pays what is owed to all."),
        ("follows-nobody", "done and not report.has_our_guard and streams_directly(report, primary, policy)", "done and not report.has_our_guard",
         "An old primary that streams from anybody is a standby again."),
    ),
    *of(
        ("older-timeline-adopted", "for node, server in servers if server.timeline >= self.memory.timeline", "for node, server in servers",
         "A writable node below the highest confirmed timeline is adopted."),
        ("two-are-one", "return len(self.writers) > 1", "return len(self.writers) > 2",
         "Two writable nodes are no split brain."),
    ),
    *of(
        ("vouched-while-heard", "    if alive := _why_primary_may_run(machine, policy):\n        return alive\n", "",
         "A word is taken against a primary that answers."),
        ("paused-in-procedure", "    return machine.state if machine.in_procedure or machine.is_redirecting else Paused(by)\n", "    return Paused(by)\n",
         "A pause ends a failover in the middle."),
        ("order-in-procedure", "Settling):\n        return IN_PROGRESS\n    if restore.goes_back(", "Settling):\n        pass\n    if restore.goes_back(",
         "A second failover is ordered in the middle of one."),
    ),
    *of(
        ("asks-before-it-writes", "        if records:\n            error, at", "        yield self._effects_to_start(decided.effects)\n        if records:\n            error, at",
         "Effects are asked for before the journal is written."),
        ("failed-write-goes-on", "            if error:\n                yield from", "            if False:\n                yield from",
         "A journal that cannot be written holds nothing back."),
        ("asked-again-and-again", "            if (visit, effect) in self._started or effect in self._queued:\n                continue\n", "",
         "What is under way is asked for again with each look."),
    ),
    *of(
        ("not-journaled", "    if _durable_machine_fields(before) != _durable_machine_fields(after):\n        return True\n", "",
         "What changes beside a transition is not journaled."),
    ),
    *of(
        ("any-is-one", '(int(match["count"]), match["names"])', '(1, match["names"])',
         "`ANY 2 (...)` is read as one."),
    ),
]  # fmt: skip
