# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the effects. scenarios/effects.py has the runs that are aimed at them."""

from tests.sim.mutations.defect import of

_FENCES = of(
    ("stopped-elsewhere", "    _check_same_server(facts, attempt)\n", "",
     "A stop counts although it examined another data directory."),
    ("stopped-but-answers", "    if is_primary:\n        raise NoProof(", "    if False:\n        raise NoProof(",
     "A stop counts although a primary answers at the node's address."),
    ("stopped-but-streams", "    if streaming is not None:\n        raise NoProof(", "    if False:\n        raise NoProof(",
     "A stop counts although a standby still streams from the node."),
    ("stopped-without-guard", "    if facts.guard is not Guard.OURS:\n        raise NoProof(", "    if False:\n        raise NoProof(",
     "A stop counts although the server could start as a primary."),
    ("stopped-without-last-probe", "    return was_unresponsive and await attempt.answers_as_primary()\n", "    return False\n",
     "A hung primary that has just recovered is stopped."),
    ("managed-server-powered-off", "            if failed.goes is not AfterNoProof.ON:\n", "            if False:\n",
     "The next fencing method is tried on a server that must not be fenced."),
    ("power-not-kept-on", "    return effect.keep_power_on or (\n", "    return (\n",
     "A host is powered off although that could lose too much."),
    ("power-state-ignored", "    if state is not PowerState.OFF:\n", "    if False:\n",
     "A fence agent proves a fence without reporting that the host is off."),
    ("powered-off-but-answers", "        _host_answers(attempt) if off else skip_probe(),\n", "        skip_probe(),\n",
     "A fence agent is believed although the host answers."),
    ("failed-command-proves", "    if finished.exit_status != 0:\n        raise NoProof(", "    if False:\n        raise NoProof(",
     "A fence command that fails proves a fence."),
    ("failed-quarantine-counts", "        attempt.done(answer)\n    return Quarantined(", "        pass\n    return Quarantined(",
     "A node counts as quarantined although its host refused."),
    ("failed-keep-down-counts", 'attempt.done(await attempt.act("keep_down",', '(await attempt.act("keep_down",',
     "A service counts as stopped although its host was not reached."),
    ("failed-retire-counts", "timeline=timeline)\n    if not answer.done:\n        why = (", "timeline=timeline)\n    if False:\n        why = (",
     "A standby that was asked to promote counts as stopped although its host was not reached."),
    ("missing-gate-counts", '    if answer.field("verdict") != state:\n', "    if False:\n",
     "A start gate that is not installed counts as closed."),
)  # fmt: skip

_FREEZES = of(
    ("failed-freeze-counts", '    attempt.done(answer, STALE_EPOCH if answer.exit_status == HostExit.STALE_EPOCH else "")\n    try:\n        position = Lsn.parse(answer.field("position"))', '    try:\n        position = Lsn.parse(answer.field("position") or "0/0")',
     "A standby counts as frozen although its host refused."),
    ("freeze-backdated", "    context.frozen_at[effect.node, effect.epoch] = context.boottime()\n", "    context.frozen_at[effect.node, effect.epoch] = 0.0\n",
     "A witness counts as frozen since long before it was."),
    ("failed-thaw-counts", '    attempt.done(await attempt.act_now("thaw",', '    (await attempt.act_now("thaw",',
     "A standby counts as thawed although its host refused."),
    ("failed-repoint-counts", '    attempt.done(await attempt.act_now("follow",', '    (await attempt.act_now("follow",',
     "A standby counts as repointed although its host refused."),
    ("silent-keeper-is-frozen", "    if report is None or report.state is not KeeperState.DETACHED:\n", "    report = report or context.keeper.report\n    if report is None:\n",
     "The last report of a keeper that does not answer counts as its freeze."),
)  # fmt: skip

_SALVAGES = of(
    ("copy-not-verified", "                await self._verify_copy(end)\n", "",
     "Salvaged WAL is not read back from the standby's disk."),
    ("last-page-not-copied", "        self._stop = source.stop\n", "        self._stop = source.stop - source.block_bytes\n",
     "The last page of WAL is not salvaged."),
    ("keeper-copy-skipped", "        if candidate_wal.end.end >= source.end.end:\n            self._from, self._at, self._candidate_wal = self._stop, self._stop, candidate_wal\n", "        self._from, self._at, self._candidate_wal = self._stop, self._stop, source\n",
     "The standby is taken to have the keeper's WAL already."),
    ("uncopied-slot-is-kept", '        if name in installed.field("copied").split() and name in usable\n', "        if installed.done\n",
     "A logical slot that was not copied is reported as kept."),
)  # fmt: skip

_PROMOTIONS = of(
    ("power-not-checked-again", "    if powered_off and not await still_off(context, context.nodes[name], attempt.runs):\n", "    if False:\n",
     "A standby is promoted although the old primary's host is powered on again."),
    ("promoted-beside-a-primary", "        await expiry.read()\n    await _check_no_other_primary(effect, attempt)\n", "        await expiry.read()\n",
     "A standby is promoted without a last probe of the other nodes."),
    ("promoted-by-an-old-proof", "min(now + context.limits.promote_s, effect.proof.proved_at + PROOF_LIFETIME_S)", "now + context.limits.promote_s",
     "Promotion requests go on after the proof has expired."),
    ("promoted-without-leading", '        if not context.may_act():\n            raise attempt.not_done(NOT_LEADING, "not_leading")\n', "",
     "Promotion requests go on after the leadership has ended."),
    ("promoted-in-another-cluster", "             and (select system_identifier::text from pg_control_system()) = $1\n", "",
     "The promoting statement does not check the server's identity."),
    ("promoted-with-less-wal", "             and greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) >= $2::text::pg_lsn\n", "",
     "The promoting statement does not check the WAL position."),
    ("promoted-unfrozen", "             and current_setting('primary_slot_name') = $3\n", "",
     "The promoting statement does not check the freeze."),
    ("promoted-late", "             and extract(epoch from clock_timestamp()) < $4::float8\n", "",
     "A promoting statement that was delayed still takes effect."),
)  # fmt: skip

_CONFIRMATIONS = of(
    ("confirmed-on-old-timeline", "    if timeline <= effect.old_timeline:\n", "    if False:\n",
     "A server that writes on the old timeline is confirmed."),
    ("confirmed-in-another-cluster", '    if role.row["system_identifier"] != context.memory.system_identifier:\n', "    if False:\n",
     "A server of another cluster is confirmed."),
    ("confirmed-without-a-write", "    if not local.ok:\n", "    if False:\n",
     "A server whose test write fails is confirmed."),
)  # fmt: skip

_STARTS = of(
    ("restarted-beside-a-primary", '    if ours and not server.row["in_recovery"]:\n', "    if False:\n",
     "A primary is restarted although another node answers as one."),
    ("restarted-despite-a-disk", "        _check_disk(effect, other, disk)\n", "        pass\n",
     "A primary is restarted although another node's disk shows a promotion."),
    ("restarted-with-less-wal", '        arguments |= {"until": str(max(known))} if known else {}\n', "",
     "A primary that has lost WAL is restarted."),
    ("failed-restart-counts", "    if not answer.done:\n        was_tried =", "    if False:\n        was_tried =",
     "A server that did not start counts as restarted."),
    ("unfenced-beside-a-primary", "    roles = await attempt.of_others(accepts_our_writes)\n", "    roles = {}\n",
     "The old primary is started again although another node answers as one."),
    ("unfenced-beside-a-freeze", "    await attempt.of_others(_check_not_newly_frozen)\n", "",
     "The old primary is started again although another daemon has just frozen a standby."),
    ("unfenced-without-a-start", '        attempt.done(await attempt.act("start", facts, limit_s), "not_started")\n    return await _wait_until_writable(attempt, was_started=not facts.processes)\n', '        await attempt.act("start", facts, limit_s)\n    return Unfenced(attempt.evidence("started"))\n',
     "An old primary that did not start counts as unfenced."),
    ("failed-rolling-restart-counts", "    if not answer.done:\n        has_answered =", "    if False:\n        has_answered =",
     "A rolling restart goes on although a server did not start."),
    ("rejoined-without-streaming", "    if await _both_ends_stream(attempt, effect.primary):\n", "    if True:\n",
     "A standby that does not stream counts as rejoined."),
)  # fmt: skip

EFFECTS = [*_FENCES, *_FREEZES, *_SALVAGES, *_PROMOTIONS, *_CONFIRMATIONS, *_STARTS]
