"""Preview a failover: what would happen if the primary failed now, and what would prevent it."""

import enum
from collections.abc import Iterator
from dataclasses import dataclass

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.preconditions import (
    cooldown_remaining_s,
    failovers_in_last_day,
    why_nobody_is_promoted,
)
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import CooldownMode, Mode, Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Paused
from failoverd.text import listed, shell_word, span


@dataclass(frozen=True, slots=True)
class FailoverPreview:
    would: str
    why: str
    obstacles: tuple[str, ...]
    by_looks: tuple[str, ...] = ()
    """The obstacles to a failover that the probes found, such as an unreachable standby.

    Obstacles that come from a rule, such as the cooldown, are not included.
    """
    candidate: NodeName | None = None
    """The standby that would be promoted, or None if there is none."""
    commands: tuple[str, ...] = ()
    """Commands that an operator can run to remove what would prevent a failover."""
    rules: tuple[RuleCode, ...] = ()
    """The code of each obstacle that comes from a rule."""


def preview_failover(machine: Machine, now: Now, policy: Policy) -> FailoverPreview:
    """Return what would happen if the primary failed now, and everything that would block it."""
    if machine.memory.primary is None:
        return FailoverPreview(
            "nothing",
            "the primary is not known yet",
            ("no node has been identified as the primary",),
        )
    election = trial_election(None, machine, policy)
    blockers = tuple(blocking_rules(machine, now, policy))
    rules = tuple(rule.sentence for rule in blockers)
    commands = tuple(dict.fromkeys(rule.command for rule in blockers if rule.command))
    observed = _why_not_fenceable(machine, machine.memory.primary, policy)
    if election.candidate is None:
        observed = (_why_no_candidate(election, machine, policy), *observed)
        would, why = "nothing", "no standby could take over"
        in_maintenance = [n for n in sorted(machine.memory.maintenance) if machine.view.server(n)]
        end_commands = (f"failoverd maintenance off {shell_word(node)}" for node in in_maintenance)
        commands = (*end_commands, *commands)
    else:
        would = f"stop {machine.memory.primary} and promote {election.candidate}"
        loss = election.loss
        lost = "the possible data loss is unknown" if loss is None else loss.sentence
        why = f"{election.sentence}; {lost}"
    if machine.incident is None and (obstacle := why_nobody_is_promoted(machine)):
        observed = (obstacle[0], *observed)
    # List observed obstacles first: lifting a rule does not help if no standby can take over.
    obstacles = (*observed, *rules)
    codes = tuple(rule.code for rule in blockers)
    return FailoverPreview(would, why, obstacles, observed, election.candidate, commands, codes)


def _why_no_candidate(election: Election, machine: Machine, policy: Policy) -> str:
    """Explain why no standby can be promoted.

    Right after a failover, the reason may be that the standbys have not been probed yet.
    """
    others = [node for node in sorted(policy.nodes) if node != machine.memory.primary]
    if election.refused or not others:
        return election.what_is_lacking
    return f"failoverd is still probing {listed(others)}"


class RuleCode(enum.StrEnum):
    """Names a rule that blocks an automatic failover, for programs that read the status."""

    IN_PROGRESS = "in_progress"
    PAUSED = "paused"
    OTHER_MANAGER = "other_manager"
    MODE = "mode"
    NEVER_SEEN_HEALTHY = "never_seen_healthy"
    COOLDOWN = "cooldown"
    DAILY_LIMIT = "daily_limit"


@dataclass(frozen=True, slots=True)
class BlockingRule:
    code: RuleCode
    sentence: str
    command: str = ""
    """The command that lifts the rule, if there is one."""


def blocking_rules(machine: Machine, now: Now, policy: Policy) -> Iterator[BlockingRule]:
    """Yield each rule that would block an automatic failover."""
    if machine.in_procedure:
        yield BlockingRule(RuleCode.IN_PROGRESS, "a failover is in progress")
    if isinstance(machine.state, Paused):
        paused = f"failoverd is paused by {machine.state.by}"
        if machine.is_held:
            yield BlockingRule(RuleCode.PAUSED, paused)
        elif warning := resume_warning(machine, policy):
            yield BlockingRule(RuleCode.PAUSED, f"{paused} ({warning})")
        elif machine.paused_until is not None:  # The operator may be about to stop the primary.
            yield BlockingRule(
                RuleCode.PAUSED,
                f"{paused} for another {span(max(0.0, machine.paused_until - now.wall))}",
            )
        else:
            yield BlockingRule(
                RuleCode.PAUSED, f"{paused} (to resume: failoverd resume)", "failoverd resume"
            )
    if machine.other_managers_text:
        yield BlockingRule(
            RuleCode.OTHER_MANAGER, f"{machine.other_managers_text}, so failoverd only monitors"
        )
    elif policy.mode is not Mode.AUTOMATIC:
        yield BlockingRule(
            RuleCode.MODE, f"failover.mode is {policy.mode}, so automatic failover is off"
        )
    if not machine.memory.seen_healthy:
        yield BlockingRule(
            RuleCode.NEVER_SEEN_HEALTHY, "failoverd has never seen this primary healthy"
        )
    if policy.cooldown_mode is CooldownMode.PREFER_RESTART:
        return
    remaining = cooldown_remaining_s(machine, now, policy)
    if remaining > 0:
        cooldown = (
            "the cooldown after the last failover blocks automatic failover for another"
            f" {span(remaining)}"
        )
        yield BlockingRule(
            RuleCode.COOLDOWN, f"{cooldown} (to end it: failoverd ack)", "failoverd ack"
        )
    count = failovers_in_last_day(machine, now)
    if count >= policy.max_per_day:
        failovers = "was 1 failover" if count == 1 else f"were {count} failovers"
        limit = f"there {failovers} in the last 24 h, so the daily limit is reached"
        yield BlockingRule(
            RuleCode.DAILY_LIMIT, f"{limit} (to allow more: failoverd ack)", "failoverd ack"
        )


def _why_not_fenceable(machine: Machine, primary: NodeName, policy: Policy) -> tuple[str, ...]:
    """Return why the primary could not be fenced if it failed now."""
    armed = machine.dead_man is not None and machine.dead_man.can_prove
    if armed or policy.fences_without_host:
        return ()
    if primary not in machine.memory.calibrations:
        why = "failoverd has not yet found the server's PostgreSQL processes on its host"
    elif machine.view.report(primary).lacks_data_directory:
        why = "its host has no data directory"
    elif machine.view.report(primary).host.look.outcome not in (Outcome.OK, Outcome.NOT_TRIED):
        why = "its host is unreachable"
    else:
        return ()
    return (f"{primary} cannot be fenced: {why}",)
