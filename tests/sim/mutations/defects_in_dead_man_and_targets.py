# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the dead-man switch, redirects and the lease."""

from tests.sim.mutations.defect import of

DEAD_MAN = [
    *of(
        ("armed-while-paused", '        case Paused(by=by):\n            return f"failoverd is paused by {by}"\n', "",
         "A pause leaves the dead-man armed."),
        ("armed-in-any-mode", "    if mode_of(machine, policy) is not Mode.AUTOMATIC:\n        return machine.other_managers_text", "    if False:\n        return machine.other_managers_text",
         "It is armed although nobody would fail over by itself."),
        ("armed-while-blocked", '        case Blocked(returns_to=None) if not _must_keep_marked_switch(machine):\n            return "no standby would take over now"\n', "",
         "It stays armed where nobody could take over any more."),
        ("stopped-beside-a-dead-man", '        case Fencing(mode=StopMode.FAST, incident=incident) if not incident.is_host_shutdown:\n            # A host that is shutting down may vanish first, which leaves only the switch as proof.\n            return f"{primary} is being shut down deliberately"\n', "",
         "A clean stop leaves it armed, so that it fires in the middle of it."),
        ("left-behind-when-stopping", '            return disarm_dead_man(machine, "failoverd is shutting down")\n', "            return machine\n",
         "A daemon that stops in good order leaves it armed."),
        ("not-frozen-for-it", "    return arming.standbys if state.mode is StopMode.IMMEDIATE and may_fail else frozenset()", "    return frozenset()",
         "Its standbys are not frozen, and go on answering it."),
        ("frozen-for-one-within-reach", "may_fail = incident.diagnosis is Diagnosis.UNREACHABLE or incident.is_forced or state.attempt", "may_fail = True",
         "Standbys are frozen before any proof although its host can be reached."),
        ("its-loss-ignored", "        case DeadManLost(name=name, why=why) if arming is not None and name in arming.names:", "        case DeadManLost(name=name, why=why) if False:",
         "A host that says that nothing watches there is not believed."),
        ("void-and-counted-on", "results.EffectFailed(reason=results.DEAD_MAN_VOID,", "results.EffectFailed(reason=results.STALE_EPOCH,",
         "What is no proof any more is counted on again."),
        ("armed-for-nobody", "    if without_disk.candidate is None:\n        return without_disk.sentence\n", "",
         "A primary is ended by its dead-man though nobody could take over."),
        ("counted-on-over-a-boot", "        case Observed() if arming is not None and _booted_since(machine, arming):", "        case Observed() if False:",
         "A host that was booted since counts as watched."),
        ("renewed-while-fenced", "            return None if machine.in_procedure else arming\n", "            return arming\n",
         "It is renewed while its expiry is waited for."),
        ("another-life-is-kept", "(not is_same_server or arming.phase is Phase.INHERITED)", "arming.phase is Phase.INHERITED",
         "A server that was started anew keeps the dead-man of the one before."),
        ("fired-in-vain-forgotten", "    return facts.dead_man == FIRED and facts.guard is Guard.OURS and standbys", "    return False",
         "What it has ended for nothing is not started again."),
    ),
    *of(
        ("fires-at-once", "    return Instant(max(granted_until + EXPIRY_MARGIN_S, sized_until))", "    return Instant(granted_until - LONGEST_WITNESS_GRANT_S)",
         "The proof does not wait for the last grant to end."),
        ("renewals-claim-now", "    return int((uptime_s + max(0.0, now - answered_at)) * 100)", "    return int((uptime_s + 60.0 + max(0.0, now - answered_at)) * 100)",
         "A renewal may be a minute late and is done all the same."),
    ),
    *of(
        ("sent-is-forgotten", "sent_at=max(renewals.sent_at, stamped_at)", "sent_at=renewals.sent_at",
         "Only the arming counts as sent."),
    ),
    *of(
        ("restart-believes-armed", "    phase = Phase.DISARMING if arming.phase is Phase.DISARMING else Phase.ASKED\n", "    return arming\n    phase = Phase.DISARMING if arming.phase is Phase.DISARMING else Phase.ASKED\n",
         "After a restart the arming of another process is believed."),
    ),
]  # fmt: skip
TARGETS = [
    *of(
        ("never-reopened", "    yield from () if state.restart and state.guard_owed and not is_back else redirect\n", "",
         "A target that was closed to a primary that is alive is not opened before its guard is gone."),
        ("drift-unseen", "            and not report.leads_to(job.points_at)\n", "            and False\n",
         "A target that leads elsewhere is not led back."),
        ("old-answers-count", " or reply.visit != machine.visit or effect.primary != primary:\n", ":\n",
         "An answer from before the way was closed counts."),
        ("failed-is-led", "    if isinstance(reply.result, (results.Redirected, results.NotConfigured)):\n", "    if isinstance(reply.result, (results.Redirected, results.NotConfigured, results.EffectFailed)):\n",
         "A target that could not be led counts as led."),
        ("led-to-one-in-doubt", " or (watching and machine.diagnosis not in FINE)", "",
         "Applications are led to a primary that is not well."),
        ("old-looks-count", "            and report.look.began_at > max(job.since, machine.memory.primary_since)\n", "",
         "A look from before a way was led says that it leads elsewhere."),
    ),
    *of(
        ("closed-and-forgotten", "        name: restart_job(job) if job.closes or (pausing and job.pauses) else job", "        name: job",
         "A target that was closed is owed nothing."),
        ("confirmed-and-led-nowhere", "targets={n: replace(restart_job(job), is_owed=True) for n, job in machine.targets.items()}", "targets=machine.targets",
         "A new primary owes the ways nothing."),
    ),
]  # fmt: skip
LEASES = [
    *of(
        ("a-lease-to-its-end", "        return Instant(self.renewed_at + self.ttl_s - ACTS_EXPIRE_S)", "        return Instant(self.renewed_at + self.ttl_s)",
         "Its holder acts until it ends, and its acts come later."),
        ("unknown-is-held", "    return lease is not None and now < lease.acts_until", "    return lease is None or now < lease.acts_until",
         "Who knows of no lease acts."),
        ("an-ended-lease-is-held", "    return lease is not None and now < lease.acts_until", "    return lease is not None",
         "A lease that was not renewed is held for ever."),
        ("frozen-for-any-term", '    return f"{FROZEN_SLOT}{epoch}_{term}" if term else f"{FROZEN_SLOT}{epoch}"', '    return f"{FROZEN_SLOT}{epoch}"',
         "A standby that another holder has frozen is promoted."),
    ),
]  # fmt: skip
