# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the decision to fail over, in fence proofs and in the election."""

from tests.sim.mutations.defect import of

DECISION = of(
    (
        "rules-not-asked",
        "    if refused is not None and not (rate_limited and election.candidate is None):\n        return refused\n",
        "",
        "A failover begins whatever cooldown, daily limit and a primary never seen healthy say.",
    ),
    (
        "beside-a-writer",
        "machine.other_writers\n    if writers:\n",
        "machine.other_writers\n    if False:\n",
        "It begins although another node takes writes.",
    ),
    (
        "beside-another-daemon",
        "    if frozen:\n",
        "    if False:\n",
        "It begins although another daemon has frozen a standby, and may have asked it to promote.",
    ),
    (
        "fence-without-candidate",
        "    if election.candidate is None:\n        down = ",
        "    if False:\n        down = ",
        "The primary is fenced although nobody could take over.",
    ),
    (
        "cooldown-clock-backwards",
        "return policy.cooldown_s if passed < 0 else",
        "return 0.0 if passed < 0 else",
        "A wall clock that went backwards ends the cooldown.",
    ),
    (
        "no-cooldown",
        "    if remaining > 0:\n        why",
        "    if False:\n        why",
        "There is no cooldown.",
    ),
    (
        "one-failover-too-many",
        "    if count >= policy.max_per_day:\n        why",
        "    if count > policy.max_per_day:\n        why",
        "One automatic failover more than `max_per_day`.",
    ),
    (
        "never-seen-healthy",
        "if not machine.memory.seen_healthy:\n        why",
        "if False:\n        why",
        "A primary that was never seen healthy is failed over.",
    ),
    (
        "shoot-the-living",
        "Diagnosis.UNCLEAR:\n            return StopMode.IMMEDIATE\n",
        "Diagnosis.UNCLEAR:\n            return StopMode.FAST\n",
        "A primary that hung is stopped although the last look finds it well.",
    ),
    (
        "shoot-the-restarted",
        "            return StopMode.DEAD_ONLY\n",
        "            return StopMode.FAST\n",
        "A primary that crashed is stopped although it was started again meanwhile.",
    ),
    (
        "lossy-switchover",
        "        limit = 0\n",
        "        pass\n",
        "A healthy primary is given up at a loss.",
    ),
    (
        "one-node-is-everyone",
        "    if not all(machine.view.report(node).round for node in policy.nodes):\n        return state",
        "    if not any(machine.view.report(node).round for node in policy.nodes):\n        return state",
        "A restart decides after looking at one node.",
    ),
)

PROOF = of(
    ("epoch-of-proof", " and proof.epoch == machine.epoch", "",
     "A proof of an earlier incident is taken."),
    ("proof-for-ever", "return now.monotonic - proof.proved_at > PROOF_LIFETIME_S", "return False",
     "A proof never grows old."),
    ("superseded-election", "    if needs_no_fence(machine, policy):\n        return Starting()\n    rivals",
     "    rivals", "An election goes on although somebody else was promoted on a later timeline."),
    ("writer-in-election", "    if rivals and rivals != [promoted_node(machine)]:\n", "    if False:\n",
     "An election goes on beside another node that takes writes."),
    ("void-proof-kept", "proof.node in machine.writers and old is not None and", "False and",
     "The old primary, seen writable, does not void its proof."),
    ("asked-forgotten", "sorted(machine.promotion_requested)\n    if not requested:\n", "sorted(machine.promotion_requested)\n    if True:\n",
     "After a proof another node may be elected than the one that was asked to promote."),
    ("superseded-by-the-asked", "writer in self.promotion_requested or ", "",
     "The node that we asked to promote counts as somebody else's primary."),
    ("older-primary-supersedes", "server.timeline > self.memory.timeline",
     "server.timeline != self.memory.timeline",
     "A writable node of an older timeline ends the incident."),
    ("fence-again-always", "    if node := promoted_node(machine):\n        return (guarded",
     "    return True\n    if node := promoted_node(machine):\n        return (guarded", "A fence is retried whatever the primary looks like by now."),
    ("blocked-before-a-look", "    if machine.primary_report.began_at < state.since:\n        return state\n", "",
     "What was seen before a fence failed decides about what follows it."),
    ("asked-is-dead", "if dead and not machine.promotion_requested else", "if dead else",
     "After a restart an old primary is fenced as dead although somebody was asked to promote."),
    ("put-right-ignored", "return sole and server is not None and 0 <", "return False and 0 <",
     "An old primary that somebody has made the primary again is fenced."),
)  # fmt: skip

ELECTION = of(
    (
        "least-advanced",
        "            -self.reach.bytes,\n",
        "            self.reach.bytes,\n",
        "The standby that is furthest behind wins.",
    ),
    (
        "priority-before-position",
        "            -self.reach.bytes,\n",
        "            -self.priority,\n            -self.reach.bytes,\n",
        "Priority goes before position.",
    ),
    (
        "unfrozen-candidate",
        '        return memory.forked.get(report.name, "was not disconnected from the old primary")\n',
        '        return server.received_lsn or "does not say how much WAL it has"\n',
        "A standby that could not be frozen may win, at a position that still moves.",
    ),
    (
        "ancestry",
        "if position > fork and not _ends_in_partial_record(server, position, fork):",
        "if False:",
        "A standby that has WAL beyond the fork counts as lagging.",
    ),
    (
        "timeline-used-again",
        "return memory.timeline if own < memory.timeline else Timeline(0)",
        "return Timeline(0)",
        "A standby on an earlier timeline is promoted to the old primary's number.",
    ),
    (
        "another-cluster",
        '    if server.system_identifier != memory.system_identifier:\n        return f"belongs',
        '    if False:\n        return f"belongs',
        "A server of another cluster may win.",
    ),
    (
        "excused-all-the-same",
        "promise.kept is not None and refusal is None:",
        "promise.kept is not None:",
        "Who may lack what another standby was promised is said to lose nothing of it.",
    ),
    (
        "promise-off-by-one",
        "max(1, total - requirement.count + 1)",
        "max(1, total - requirement.count)",
        "One synchronous standby too few is at hand.",
    ),
    (
        "behind-the-promised",
        "if is_final and position < furthest:",
        "if False:",
        "A standby behind a promised one may win.",
    ),
    (
        "loss-unlimited",
        "    if loss.lost_bytes > terms.max_loss_bytes:\n",
        "    if False:\n",
        "`max_data_loss` is not held to.",
    ),
    (
        "checkpoint-not-received",
        "position > checkpoint:",
        "position >= checkpoint:",
        "A standby that lies at the shutdown checkpoint, and lacks it, counts as complete.",
    ),
    (
        "estimate-is-proof",
        'WalLoss(lost, False, f"{unproven_loss_text',
        'WalLoss(lost, True, f"{unproven_loss_text',
        "An estimated loss is said to be proven.",
    ),
    (
        "rate-ignored",
        "_estimate(memory.primary_lsn - position, unseen_s,",
        "_estimate(memory.primary_lsn - position, 0.0,",
        "What was written since the last look is not estimated.",
    ),
    (
        "never-wins",
        "    if node.never:\n        return",
        "    if False:\n        return",
        "A node of `priority: never` may win.",
    ),
    (
        "below-the-primary's-settings",
        "        if value < required.get(name, value)\n",
        "        if False\n",
        "A standby that its settings would stop may win. (In place of one on paused replay, which is"
        " no refusal any more.)",
    ),
)
