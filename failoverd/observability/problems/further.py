"""The table of the problems that follow the leading ones, each with its advice.

A row is a function under `@row`, which says when it is consulted, and when announced work
explains its problems (planned.py). It yields a `Problem`, whose `hint` is the advice. The status,
the page, `check`, the metrics and the notifications follow from that. Problems of the same level
are shown in the order of the rows.

`Kind.CHECK` with a subject of its own suits general advice, and already has an alert.
"""

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.consumer_slots import awaited_consumers
from failoverd.core.facts.cluster import BECOME, HOST_KEY, NO_HOST_KEY, SILENT, Outcome
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.losses import Commits, Loss
from failoverd.core.facts.safeguards import GATE_PARTS, Safeguard, missing_text
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.preview import FailoverPreview
from failoverd.core.failover.sync_setting import has_fallen_back
from failoverd.core.policy import Policy
from failoverd.core.readiness.fixes import psql
from failoverd.core.reconcile.coverage import coverage, is_configured
from failoverd.core.reconcile.dead_man_status import is_being_armed
from failoverd.core.reconcile.keeper import is_left_behind
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.way_back import setup_command
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.observability.headline import clock_time
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems import planned
from failoverd.observability.problems.checks import FailedChecks, check_problems, silent_nodes
from failoverd.observability.problems.leading import has_working_primary
from failoverd.observability.problems.problem import CLUSTER_OPTION, Kind, Level, Problem, fitted
from failoverd.observability.problems.standbys import has_own_problem, standby_problems
from failoverd.observability.synchronous_status import keeper_status
from failoverd.text import as_sentence, capital, size, they

MIN_FREE_BYTES = 128 << 20
"""The free space below which a server has no room to grow."""

_UNVERIFIED = "Synchronous replication is not verified yet."


@dataclass(frozen=True, slots=True)
class VerdictFacts:
    """Everything that a row may look at."""

    machine: Machine
    now: Now
    policy: Policy
    ongoing: Ongoing
    preview: FailoverPreview
    failed_checks: FailedChecks | None
    known: list[Problem]
    """The leading problems, and those of the earlier rows."""


class Scope(enum.Enum):
    """When a row is consulted."""

    ALWAYS = enum.auto()
    UNLESS_HELD = enum.auto()
    """Not during an announced restore or upgrade, in which its advice would be wrong."""
    WHILE_PRIMARY_WORKS = enum.auto()
    """Neither during a hold, nor during an outage, from which the problem would merely follow."""


Finder = Callable[[VerdictFacts], Iterator[Problem]]

ROWS: list[tuple[Scope, planned.Rule, Finder]] = []


def row(scope: Scope, is_planned: planned.Rule) -> Callable[[Finder], Finder]:
    """Return a decorator that appends a function to the table."""

    def append(find: Finder) -> Finder:
        ROWS.append((scope, is_planned, find))
        return find

    return append


def add_further_problems(facts: VerdictFacts, *, is_held: bool) -> None:
    """Append the problems of each row that applies now to `facts.known`."""
    applies = {
        Scope.ALWAYS: True,
        Scope.UNLESS_HELD: not is_held,
        Scope.WHILE_PRIMARY_WORKS: not is_held and has_working_primary(facts.machine),
    }
    for scope, is_planned, find in ROWS:
        if applies[scope]:
            found = tuple(find(facts))  # A row must not see its own problems as known.
            facts.known.extend(planned.apply_rule(is_planned, p, facts.machine) for p in found)


@row(Scope.ALWAYS, planned.never)
def journal_problems(facts: VerdictFacts) -> Iterator[Problem]:
    if facts.machine.view.is_journal_disk_full:
        sentence = "The disk of failoverd's state_dir is full."
        hint = "Free space on failoverd's own host. `failoverd check` names the directory."
        yield Problem(Kind.DISK_FULL, Level.CRITICAL, sentence, hint=hint)


@row(Scope.UNLESS_HELD, planned.never)
def disk_problems(facts: VerdictFacts) -> Iterator[Problem]:
    primary = facts.machine.memory.primary
    for node in sorted(facts.policy.nodes, key=lambda name: (name != primary, name)):
        if (free_bytes := facts.ongoing.free_bytes.get(node, MIN_FREE_BYTES)) < MIN_FREE_BYTES:
            sentence = f"The disk of {node} is nearly full."
            if node == primary:
                sentence = f"The disk of the primary {node} has {size(free_bytes)} free."
            yield Problem(Kind.DISK_FULL, Level.CRITICAL, sentence, node)


@row(Scope.UNLESS_HELD, planned.while_its_node_restarts)
def restart_problems(facts: VerdictFacts) -> Iterator[Problem]:
    for node, restart in sorted(facts.machine.restarts.items()):
        if restart.phase is RestartPhase.GAVE_UP:
            sentence = f"{node} does not start, and failoverd has stopped trying."
            yield Problem(Kind.RESTART_FAILED, Level.CRITICAL, sentence, node, needs_operator=True)
        elif has_own_problem(facts.machine, node):
            yield Problem(Kind.NODE, Level.DEGRADED, f"{node} is being restarted.", node)


@row(Scope.WHILE_PRIMARY_WORKS, planned.never)
def guarantee_problems(facts: VerdictFacts) -> Iterator[Problem]:
    """Yield each way in which commits are less protected than configured."""
    machine, policy, ongoing = facts.machine, facts.policy, facts.ongoing
    if (relaxed := machine.relaxed) is not None:
        full = f"{relaxed.by} has allowed asynchronous commits until {clock_time(relaxed.until)}."
        yield fitted(
            Kind.RELAXED, Level.DEGRADED, Message(full), "Asynchronous commits are allowed."
        )
    elif (sentence := _guarantee_gap(machine, policy)) and not ongoing.commits_hang(machine):
        is_changing = machine.synchronous is not None or sentence is _UNVERIFIED
        yield Problem(Kind.ASYNCHRONOUS, Level.DEGRADED, sentence, is_in_hand=is_changing)
    if machine.view.is_replication_password_refused:
        sentence = "The primary refuses failoverd's replication password."
        yield Problem(Kind.CHECK, Level.DEGRADED, sentence, "secrets", needs_operator=True)
    keeper = keeper_status(machine, policy, ongoing)
    if keeper and keeper["stopped"]:
        yield Problem(Kind.KEEPER, Level.DEGRADED, "The keeper is not streaming.")
    elif keeper and machine.keeper_seen is not None and machine.keeper_seen.lacks_room:
        hint = "Free space on the keeper's disk. If that is not full, raise keeper.max_size."
        yield Problem(Kind.DISK_FULL, Level.DEGRADED, "The keeper has no space.", KEEPER, hint=hint)
    if keeper and not machine.given_up_wal.issuperset(keeper["set_aside"]):
        sentence = "The keeper has WAL that the primary lacks: see `failoverd check`."
        yield Problem(Kind.KEEPER, Level.DEGRADED, sentence, "set_aside")


@row(Scope.ALWAYS, planned.never)
def asynchronous_commits(facts: VerdictFacts) -> Iterator[Problem]:
    """Yield asynchronous commits in the states in which the previous row is not consulted."""
    machine = facts.machine
    is_said = any(problem.kind in (Kind.ASYNCHRONOUS, Kind.RELAXED) for problem in facts.known)
    primary = machine.memory.primary
    server = machine.view.server(primary)
    if is_said or machine.relaxed is not None or server is None or server.in_recovery:
        return
    is_unset = parse_setting(server.synchronous_standby_names) is None
    if is_unset and (sentence := _guarantee_gap(machine, facts.policy)):
        loss = f"If you go back to a standby's data, you lose what {primary} commits meanwhile."
        detail = loss if machine.is_held else ""
        yield Problem(Kind.ASYNCHRONOUS, Level.DEGRADED, sentence, detail=detail)


def _guarantee_gap(machine: Machine, policy: Policy) -> str:
    """Say how the primary falls short of `synchronous: managed` or `strict`, or return ""."""
    server, guarantee = machine.primary_report.server, machine.memory.promise
    primary = machine.memory.primary
    standbys = sum(name != primary and not node.never for name, node in policy.nodes.items())
    wanted = min(policy.synchronous_count, standbys + policy.keeper)
    wanted = wanted if standbys or policy.synchronous_strict else 0
    if server is None or not policy.synchronous_managed or not wanted:
        return ""
    required = parse_setting(server.synchronous_standby_names)
    if required is None:
        return "Commits are asynchronous."
    if required.count < wanted:
        return f"Commits wait for only {required.count} of {wanted} standbys."
    if has_fallen_back(machine, policy, server.synchronous_standby_names):
        return "Commits do not wait for another site."
    if guarantee and (guarantee.void or guarantee.impostor):
        return "Synchronous replication is not in force."
    if not (guarantee and guarantee.kept):
        return _UNVERIFIED
    return f"No standby has all of {primary}'s commits." if machine.fallback else ""


@row(Scope.WHILE_PRIMARY_WORKS, planned.while_its_node_restarts)
def problems_of_standbys(facts: VerdictFacts) -> Iterator[Problem]:
    yield from standby_problems(facts.machine, facts.now, facts.policy, facts.ongoing)


@row(Scope.UNLESS_HELD, planned.never)
def safeguard_problems(facts: VerdictFacts) -> Iterator[Problem]:
    # A missing safeguard can keep the primary from starting.
    if has_working_primary(facts.machine) or any(problem.needs_operator for problem in facts.known):
        yield from _missing_safeguards(facts.machine, facts.policy)
    else:
        yield from _ungated_primary(facts.machine)


def _ungated_primary(machine: Machine) -> Iterator[Problem]:
    """Yield a problem if a failed primary lacks its gate, which matters for `confirm-fenced`."""
    node = machine.memory.primary
    if node and (gate := machine.gates.get(node)) and not gate.missing.isdisjoint(GATE_PARTS):
        sentence = f"The start gate of {node} is missing."
        detail = f"If {node} boots without having been fenced, it accepts writes."
        yield Problem(Kind.SAFEGUARD, Level.DEGRADED, sentence, node, detail)


def _missing_safeguards(machine: Machine, policy: Policy) -> list[Problem]:
    """Return a problem for each part of the installation that has gone missing on a host."""
    found: list[tuple[NodeName, str]] = []
    for node in sorted(policy.nodes):
        look, gate = machine.view.report(node).host.look, machine.gates.get(node)
        if machine.awaits_upgrade(node) or machine.must_be_added_again(node):
            continue
        has_other_fix = look.code in (HOST_KEY, NO_HOST_KEY, BECOME)
        if look.outcome is Outcome.MISCONFIGURED and not has_other_fix:
            found.append((node, f"failoverd's SSH key or its program does not work on {node}."))
        elif gate is not None and (has_working_primary(machine) or node == machine.memory.primary):
            found += [
                (node, missing_text(part, node)) for part in Safeguard if part in gate.missing
            ]
    problems = [Problem(Kind.SAFEGUARD, Level.DEGRADED, s, node, "", True) for node, s in found]
    if problems and not has_working_primary(machine):  # Otherwise the way back has this step.
        fix = f"To reinstall what is missing: {setup_command(machine)}{CLUSTER_OPTION}"
        # The repair of a broken login is one of the outage's steps, which replace a hint.
        is_reached = machine.view.report(found[0][0]).host.look.ok
        first = replace(problems[0], detail=fix) if is_reached else replace(problems[0], hint=fix)
        problems[0] = first
    return problems


@row(Scope.WHILE_PRIMARY_WORKS, planned.while_standby_is_away)
def coverage_problems(facts: VerdictFacts) -> Iterator[Problem]:
    machine, now, policy, preview = facts.machine, facts.now, facts.policy, facts.preview
    if late := machine.targets_to_redirect:
        sentence = f"{they(late, 'does', 'do')} not point at the primary."
        short = "Some redirect targets do not point at the primary."
        yield replace(
            fitted(Kind.COVERAGE, Level.DEGRADED, Message(sentence), short), subject="redirect"
        )
    if preview.obstacles:
        sentence, hint = "No automatic failover is possible.", _only_copy_text(machine, policy)
        yield Problem(Kind.COVERAGE, Level.DEGRADED, sentence, hint=hint)
    elif (
        is_configured(policy)["host_loss"]
        and coverage(machine, now, policy, preview).host_loss.node is None
    ):
        sentence = "No failover would follow a host loss."
        if is_arming := is_being_armed(machine, now, policy):
            sentence = "Protection against a lost host starts in a few seconds."
        yield Problem(Kind.COVERAGE, Level.DEGRADED, sentence, is_in_hand=is_arming)


def _only_copy_text(machine: Machine, policy: Policy) -> str:
    """Say that no standby is left although the keeper acknowledges commits, or return ""."""
    primary = machine.memory.primary
    others = [node for node in policy.nodes if node != primary]
    if not (policy.keeper and all(is_left_behind(machine, node) for node in others)):
        return ""
    if machine.memory.shut_down_standbys:
        return ""
    sentence = f"There is one usable copy of the data, on {primary}."
    if any(machine.view.report(node).host.look.outcome not in SILENT for node in others):
        return sentence  # A step or a note says how that node comes back.
    site = " --site SITE" if policy.site_of(primary) else ""
    return f"{sentence} To add another: failoverd add HOST{site}{CLUSTER_OPTION}"


@row(Scope.WHILE_PRIMARY_WORKS, planned.while_settings_spread)
def consumer_and_check_problems(facts: VerdictFacts) -> Iterator[Problem]:
    """Yield both in one row, because a consumer's problem must not hide a failed check."""
    machine, policy = facts.machine, facts.policy
    yield from _lagging_consumers(machine, policy)
    yield from check_problems(facts.failed_checks, facts.known, silent_nodes(machine, policy))


def _lagging_consumers(machine: Machine, policy: Policy) -> Iterator[Problem]:
    """Yield a problem for each WAL consumer that has not resumed since the primary changed."""
    primary, present = machine.memory.primary, {slot.name for slot in machine.memory.slots}
    for name in awaited_consumers(machine.memory, policy.nodes):
        if name in present:
            sentence = f"The consumer of the slot {name} has not resumed on {primary}."
            drop = psql(f"select pg_drop_replication_slot('{name}')")
            detail = (
                f"If the consumer of {name} cannot get its next WAL from {primary}, reset it and"
                f" take a new base backup. If it is gone for good, run on {primary}: {drop}"
            )
        else:
            sentence = f"{primary} lacks the old primary's slot {name}."
            create = psql(f"select pg_create_physical_replication_slot('{name}', true)")
            detail = f"If this lasts, run on {primary}: {create}"
        yield Problem(Kind.REPLICATION, Level.DEGRADED, sentence, name, detail)


@row(Scope.WHILE_PRIMARY_WORKS, planned.never)
def archive_problems(facts: VerdictFacts) -> Iterator[Problem]:
    """Yield a problem for a gap in the archive. Only the operator knows when a backup covers it."""
    if gaps := sorted(facts.machine.memory.archive_gaps):
        sentence = "A restore may fail at a gap in the WAL archive."
        explanation = " ".join(as_sentence(capital(gap)) for gap in gaps)
        detail = f"{explanation} Then run: failoverd ack{CLUSTER_OPTION}"
        yield Problem(Kind.CHECK, Level.DEGRADED, sentence, "archive_gap", detail, True)


@row(Scope.WHILE_PRIMARY_WORKS, planned.never)
def loss_problems(facts: VerdictFacts) -> Iterator[Problem]:
    """Yield a problem for lost data, of which nothing else may be left to show."""
    if losses := [loss for loss in facts.machine.memory.losses if loss.is_known]:
        is_certain = any(
            loss.objects.is_verified or loss.commits is Commits.LOST for loss in losses
        )
        verb = "was" if is_certain else "may have been"
        sentence = f"Data {verb} lost when {losses[-1].new_primary} took over."
        if all(loss.has_written_since and not loss.objects.objects for loss in losses):
            sentence = f"Data of {losses[-1].old_primary} {verb} lost."
        report = f"For the repairs: failoverd report{CLUSTER_OPTION}"
        detail = " ".join([*map(_loss_text, losses), report])
        yield Problem(Kind.CHECK, Level.DEGRADED, sentence, "data_loss", detail, True)


def _loss_text(loss: Loss) -> str:
    commits = {Commits.LOST: "commits", Commits.SUSPECTED: "possibly commits"}.get(loss.commits)
    old, new, later = loss.old_primary, loss.new_primary, ""
    if loss.has_written_since and loss.commits is Commits.LOST:
        commits, later = None, f"{old} accepted writes beside {new}, which lacks commits of {old}."
    parts = [commits and f"{commits} of {old}", losses_text(loss.objects)]
    lost = ", and ".join(filter(None, parts))
    return " ".join(filter(None, [lost and f"The change to {new} lost {lost}.", later]))
