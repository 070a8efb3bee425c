# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the primary's record and lease (rules 19, 20, 21 and 26)."""

from tests.sim.mutations.defect import of

_STARTS = of(
    ("no-record", "        *(() if observing else primary_record_effects(machine)),\n", "",
     "The primary's host is never told its peers, so it cannot start without the daemon."),
    ("record-lacks-a-peer", "report.host.facts, frozenset(policy.nodes) - {node}", "report.host.facts, frozenset(sorted(policy.nodes.keys() - {node})[:1])",
     "The record names only one of the other nodes."),
    ("unknown-node-promoted", "    return dict.fromkeys(policy.nodes.keys() - record.known_peers - {record.node}, why)", "    return {}",
     "A node that the old primary would not ask is promoted after a fence that left no guard."),
    ("peers-known-unconfirmed", "        known = peers & old.known_peers if old.node == node else peers\n", "        known = peers\n",
     "A new peer counts as known before the host has confirmed the record."),
    ("gate-open-across-boots", "    this_boot = not closed and mode_of(machine, policy) is not Mode.OBSERVE\n", "    this_boot = False\n",
     "A pause opens the gate durably, so an image from that time starts without asking."),
    ("command-before-freeze", "    if predates_freeze(state, machine):\n", "    if False:\n",
     "A fence command counts although the peers could permit a start after it."),
    ("killed-primary-waits", "_was_stopped_by_switch(down_facts(machine, node)) or _failed_while_daemon_was_away(machine)", "False",
     "A new daemon process does not restart a primary that its switch stopped."),
    ("killed-restarted-without-the-key", "    if may_start_alone and (\n", "    if (\n",
     "A primary that its switch stopped is restarted without its standby, although the configuration forbids that."),
    ("requested-start-refused", " and has_given_up and cause is not DownCause.REQUESTED:", " and has_given_up:",
     "The retry limit refuses a start that someone requested."),
)  # fmt: skip
_RENEWALS = of(
    ("no-renewal-over-sql", "        session = await self._open_session(node)\n", "        session = None\n",
     "A primary without SSH is not renewed."),
    ("no-renewal-over-ssh", "        if clock.boottime() - self._sql_acknowledged_at < FRESH_S:\n", "        if True:\n",
     "A primary that refuses SQL is not renewed."),
    ("renewed-only-while-armed", "    if arming is None or arming.node != machine.memory.primary or machine.promotion_requested:\n", "    if arming is None or not arming.can_prove or arming.node != machine.memory.primary or machine.promotion_requested:\n",
     "Renewals end before the host has confirmed the release."),
    ("missing-watcher-ignored", "    return renewals if renewals.unwatched_since else replace(renewals, unwatched_since=at)", "    return renewals",
     "A primary that answers without its watcher still counts as watched."),
    ("missing-marker-ignored", "        case Observed() if arming is not None and (witness := _unmarked_witness(machine, arming)):", "        case Observed() if arming is not None and (witness := None):",
     "A witness without its marker does not show that the lease was released."),
)  # fmt: skip
_PROOF = of(
    ("unarmed-switch-proves", "        or not arming.can_prove\n        or not attempt.name ==", "        or not attempt.name ==",
     "A switch that the journal does not record as armed proves a fence."),
    ("marker-not-checked", '        if not answer.row["marked"]:\n', "        if False:\n",
     "A lease that its watcher has released proves a fence."),
    ("freeze-not-checked", '        if not (answer.row["frozen"] or name in context.memory.promoted_nodes):\n', "        if False:\n",
     "A witness that is still attached does not matter."),
    ("one-witness-is-enough", "    context, names = attempt.context, sorted(arming.standbys)\n", "    context, names = attempt.context, sorted(arming.standbys)[:1]\n",
     "Only the first witness must be frozen."),
    ("freeze-not-checked-again", "    if problem := await _undetached_witness(arming, attempt):\n", '    if problem := "":\n',
     "A witness that loses its freeze during the wait goes unnoticed."),
    ("early-expiry-unconfirmed", "LOOK_LIMIT_S, **lease)).done\n", "LOOK_LIMIT_S, **lease)) is not None\n",
     "The request to end the lease early counts as its end."),
    ("early-expiry-of-a-live-primary", "    if not effect.is_forced and await attempt.answers_as_primary():\n", "    if False:\n",
     "The lease of a primary that has recovered is ended early."),
    ("late-thaw-ignored", "            state = after_late_thaw(node, machine, policy)\n", "            pass\n",
     "A thaw from an earlier attempt does not void the proof."),
    ("freeze-takes-no-time", "max(renewed + arming.ttl_s + RENEWAL_SLACK_S, vouched_until)", "renewed + arming.ttl_s + RENEWAL_SLACK_S",
     "A witness that was just frozen cannot have vouched a moment ago."),
    ("renewal-grants-nothing", "max(renewed + arming.ttl_s + RENEWAL_SLACK_S, vouched_until)", "vouched_until",
     "The proof does not wait for the last renewal to run out."),
    ("no-expiry-margin", "    return Instant(granted_until + EXPIRY_MARGIN_S)", "    return Instant(granted_until)",
     "The proof leaves no time for a watcher that is late."),
    ("every-watcher-is-supervised", "    if arming.supervised:\n        return Instant(math.inf)\n", "    if True:\n        return Instant(math.inf)\n",
     "A watcher that nothing restarts is taken to be running."),
    ("acknowledged-for-ever", "    return Instant(max(times) + HOLD_S - HOLD_MARGIN_S)", "    return Instant(math.inf)",
     "An acknowledgment of any age shows that the watcher runs."),
    ("view-not-checked", '        if answer.field("marked") != "1":\n', "        if False:\n",
     "A new daemon process relies on a watcher that has died."),
)  # fmt: skip
_SALVAGE = of(
    ("salvage-only-after-stop", "    return proof.kind is ProofKind.STOPPED or answers\n", "    return proof.kind is ProofKind.STOPPED\n",
     "WAL is salvaged only if the method `stop` proved the fence."),
)  # fmt: skip
PRIMARY_LEASE = [*_STARTS, *_RENEWALS, *_PROOF, *_SALVAGE]
