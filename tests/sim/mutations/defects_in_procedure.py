# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the states of a failover and in what is kept between them."""

from tests.sim.mutations.defect import of

STEP = of(
    (
        "late-replies",
        "    if reply.visit == machine.visit:\n        return True\n",
        "    if awaited is not Awaited.UNTIL_ELECTION or reply.visit == machine.visit:\n        return True\n",
        "An answer to an earlier visit is believed.",
    ),
)
MACHINE = of(
    (
        "observe-acts",
        "*(disarm_effects(machine) if only_disarms else effects_of_state(machine, policy)),",
        "*effects_of_state(machine, policy),",
        "In observe mode effects are asked for.",
    ),
    (
        "manual-acts",
        "    if mode_of(machine, policy) is not Mode.AUTOMATIC and not adopts:\n        if state.would",
        "    if False:\n        if state.would",
        "In manual and observe mode a failover begins by itself.",
    ),
    (
        "one-look",
        "return machine.primary_report.began_at >= state.looked_at + TWO_LOOKS_APART_S",
        "return True",
        "One look is conclusive.",
    ),
    (
        "proof-not-checked",
        "            if not is_valid(proof, state, machine, now):\n                return replace(state, attempt=state.attempt + 1)\n",
        "",
        "A fence proof is not checked.",
    ),
    (
        "revert-after-asking",
        "            if machine.promotion_requested:\n                return replace(state, mode=effects.StopMode.FAST, attempt=state.attempt + 1)\n",
        "",
        "The old primary is given back although another was asked to promote.",
    ),
    (
        "failed-fence-dropped",
        "pending = block(reason, why, now, failed.advice, retry,",
        "pending = block(reason, why, now, failed.advice, None,",
        "A fence that failed is forgotten: its guard stays and nothing returns to it.",
    ),
    (
        "election-undisturbed",
        "    interrupted = interruption(state.proof, machine, now, policy)\n    if interrupted is not None:\n        return interrupted\n    state = replace(\n        state, frozen",
        "    state = replace(state, frozen",
        "Nothing disturbs an election: neither time nor the old primary.",
    ),
    (
        "salvage-undisturbed",
        "    interrupted = interruption(state.proof, machine, now, policy, lasting=True)\n    if interrupted is not None:\n        return interrupted\n",
        "",
        "Nothing disturbs a salvage.",
    ),
    (
        "first-frozen-wins",
        "    is_freezing = standbys_to_await(state, machine, policy) or state.awaits_keeper\n",
        "    is_freezing = not state.frozen and set(state.standbys) - set(state.failed) or state.awaits_keeper\n",
        "The first standby that is frozen is elected, whatever the others hold.",
    ),
    (
        "promotion-given-up",
        "failed.reason, machine, policy))\n    return block(BlockReason.PROMOTION_PENDING, why, now, advice, retry,",
        "failed.reason, machine, policy))\n    return block(BlockReason.PROMOTION_PENDING, why, now, advice, None,",
        "A promotion whose outcome is unknown is given up.",
    ),
    (
        "confirmed-beside-a-writer",
        "            if others:\n                retry",
        "            if False:\n                retry",
        "A new primary is confirmed beside another node that takes writes.",
    ),
    (
        "unconfirmed-is-confirmed",
        "            if state.attempt == 0:\n                return retry\n",
        "",
        "A promotion refused by its last look is not proved anew at once.",
    ),
    (
        "unfence-beside-a-writer",
        "    barred = bool(machine.unexpected_writers or machine.may_be_replaced or machine.frozen_elsewhere)",
        "    barred = False",
        "On the way back a primary beside the old one does not count.",
    ),
    (
        "unfence-asked-beside-a-writer",
        "    if state.guard_owed and not (disarm or others or state.stays_down):\n",
        "    if state.guard_owed and not disarm:\n",
        "The old primary is started beside another that takes writes.",
    ),
    (
        "guard-left",
        "    if ((state.guard_owed and not down) or pending_thaws(machine)) and state.attempt < REVERTS:",
        "    if pending_thaws(machine) and state.attempt < REVERTS:",
        "The way back does not wait for the guard to be taken back.",
    ),
    (
        "freeze-in-any-case",
        "    dead_only = state.mode is effects.StopMode.DEAD_ONLY\n",
        "    dead_only = True\n",
        "A primary that may be alive is robbed of its standbys before it is fenced.",
    ),
    (
        "never-resumed",
        "if state.resuming and machine.incident is not None and machine.memory.primary is not None:",
        "if False:",
        "A procedure that was cut short is not taken up again.",
    ),
    (
        "suspected-and-blind",
        "            if diagnose(machine.view, machine.memory, policy) is Diagnosis.BLIND\n            else successor\n        )\n    if successor.diagnosis is not state.diagnosis:\n",
        "            if False\n            else successor\n        )\n    if False:\n",
        "Suspicion of one kind counts for another.",
    ),
)

SITUATION = of(
    (
        "asked-not-remembered",
        "promotion_requested=machine.promotion_requested | {candidate}",
        "promotion_requested=machine.promotion_requested",
        "Who was asked to promote is not remembered.",
    ),
    (
        "settings-read-twice",
        "saved={node: saved, **machine.saved}, frozen_by_others=foreign",
        "saved={**machine.saved, node: saved}, frozen_by_others=foreign",
        "A standby's settings are read again, and may be what the freeze wrote.",
    ),
    (
        "off-is-guarded",
        "return Job.QUARANTINED if stopped else Job.OWED_GUARD",
        "return Job.QUARANTINED",
        "A host that was turned off counts as guarded.",
    ),
    (
        "visits-stand-still",
        "after = replace(after, visit=before.visit + 1, entered_at",
        "after = replace(after, visit=before.visit, entered_at",
        "Visits are not told apart.",
    ),
    (
        "epoch-of-journal-alone",
        "Epoch(max(self.epoch, self.memory.highest_epoch) + 1)",
        "Epoch(self.epoch + 1)",
        "A new incident takes its number from the journal alone.",
    ),
    (
        "epoch-stands-still",
        "Epoch(max(self.epoch, self.memory.highest_epoch) + 1)",
        "Epoch(max(self.epoch, self.memory.highest_epoch))",
        "A new incident takes a number that was used before.",
    ),
    (
        "guard-not-owed",
        "machine.with_job(primary, NodeJob(Job.OWED_UNGUARD, incident.epoch)),",
        "machine.with_job(primary, NodeJob(Job.OWED_THAW, incident.epoch)),",
        "The guard that a fence lays is not owed.",
    ),
    (
        "old-primary-not-kept-out",
        "        jobs[old] = NodeJob(old_job, machine.epoch)\n",
        "        jobs.pop(old, None)\n",
        "The old primary is not quarantined.",
    ),
    (
        "superseded-not-kept-out",
        "        **{n: NodeJob(Job.QUARANTINED, machine.epoch) for n in fenced},\n",
        "",
        "Whoever was fenced when somebody else was promoted is forgotten.",
    ),
    (
        "frozen-of-another-incident",
        "machine = replace(machine, frozen={}, freezes_from=machine.visit)",
        "machine = replace(machine, freezes_from=machine.visit)",
        "Positions of an earlier incident are believed.",
    ),
    (
        "alive-is-still-asked",
        "            machine = without_known_loss(machine)\n            return machine if _requested_earlier(machine) else machine.without_request(node)\n",
        "            return without_known_loss(machine).without_request(node)\n",
        "A refusal of now is taken for one of every earlier visit.",
    ),
    (
        "confirmed-time",
        "last_confirmed=machine.last_confirmed if is_planned else now.wall,",
        "last_confirmed=machine.last_confirmed,",
        "A confirmation does not begin a cooldown.",
    ),
)
