"""Each row of the table of problems has an example, a line in the manual, and an alert."""

from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.losses import Commits, Loss
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.failover.preview import preview_failover
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase, ServerRestart
from failoverd.core.state.rolling_restart import RestartRequest, RollingRestart
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems import further
from failoverd.observability.problems.checks import FailedCheck
from failoverd.observability.problems.problem import Kind, Level
from failoverd.observability.verdict import judge
from tests.support import monitored
from tests.support.builders import PAIR, PG1, PG2, gone, healthy, watching
from tests.support.unattended import healthy_cluster, primary, standby

MANUAL = Path(__file__).parents[3] / "docs" / "monitoring.md"
CALM = watching()
ROLLING_RESTART = RollingRestart(1, "ann", RestartRequest(), PG1, (PG2,))


class Example(NamedTuple):
    facts: further.VerdictFacts
    kind: Kind
    in_manual: str
    """The words that describe the problem in its kind's line of monitoring.md."""
    is_planned: bool = False
    """Whether the problem is only pending while a rolling restart restarts pg2."""


def facts(machine: Machine = CALM.machine, policy=PAIR, checks=(), **ongoing):
    preview = preview_failover(machine, CALM.now, policy)
    return further.VerdictFacts(machine, CALM.now, policy, Ongoing(**ongoing), preview, checks, [])


FULL_JOURNAL = replace(CALM.machine, view=replace(CALM.machine.view, is_journal_disk_full=True))
RESTARTING = replace(CALM.machine, restarts={PG2: ServerRestart(RestartPhase.REQUESTED, False, "")})
STANDBY_DOWN = watching().sees(healthy(), gone()).machine
UNGATED = healthy_cluster(PAIR).sees(primary(GateState.NONE), standby()).machine
GAP = replace(CALM.machine, memory=replace(CALM.machine.memory, archive_gaps=frozenset({"a gap"})))
LOSS = Loss(PG1, PG2, Inventory(), Commits.LOST)
LOST = replace(CALM.machine, memory=replace(CALM.machine.memory, losses=(LOSS,)))

EXAMPLES = {
    "journal_problems": Example(facts(FULL_JOURNAL), Kind.DISK_FULL, "failoverd's journal"),
    "disk_problems": Example(facts(free_bytes={PG2: 0}), Kind.DISK_FULL, "less than 128 MB"),
    "restart_problems": Example(facts(RESTARTING), Kind.NODE, "is down", is_planned=True),
    "guarantee_problems": Example(
        facts(policy=replace(PAIR, synchronous_managed=True)), Kind.ASYNCHRONOUS, "less protected"
    ),
    "asynchronous_commits": Example(
        facts(policy=replace(PAIR, synchronous_managed=True)), Kind.ASYNCHRONOUS, "less protected"
    ),
    "problems_of_standbys": Example(facts(STANDBY_DOWN), Kind.NODE, "is down", is_planned=True),
    "safeguard_problems": Example(facts(UNGATED), Kind.SAFEGUARD, "lacks a part"),
    "coverage_problems": Example(
        facts(STANDBY_DOWN), Kind.COVERAGE, "should lead to a failover", is_planned=True
    ),
    "consumer_and_check_problems": Example(
        facts(checks=[FailedCheck("equal_settings", PG2, "fail")]),
        Kind.CHECK, "(readiness.md) fails", is_planned=True,
    ),
    "archive_problems": Example(facts(GAP), Kind.CHECK, "gap in the WAL archive"),
    "loss_problems": Example(facts(LOST), Kind.CHECK, "a change of primary has lost"),
}  # fmt: skip

ALERTS = {
    Kind.STARTING: None,  # It is always pending.
    Kind.FAILOVER: "FailoverdWritesDown",
    Kind.BLOCKED: "FailoverdBlocked",
    Kind.SPLIT_BRAIN: "FailoverdSplitBrain",
    Kind.PRIMARY: "FailoverdPrimarySuspect",
    Kind.WRITES_DOWN: "FailoverdWritesDown",
    Kind.COMMITS_HANG: "FailoverdCommitsHang",
    Kind.DISK_FULL: "FailoverdDiskFull",
    Kind.RESTART_FAILED: "FailoverdRestartFailed",
    Kind.PAUSED: "FailoverdPaused",
    Kind.ROLLING_RESTART: None,  # The problems that it leaves behind have alerts of their own.
    Kind.ASYNCHRONOUS: "FailoverdReplicationDegraded",
    Kind.RELAXED: "FailoverdSynchronousRelaxed",
    Kind.KEEPER: "FailoverdKeeperNotStreaming",
    Kind.NODE: "FailoverdStandbyDown",
    Kind.REPLICATION: "FailoverdReplicationDegraded",
    Kind.SAFEGUARD: "FailoverdNotReady",
    Kind.COVERAGE: "FailoverdCoverageLapsed",
    Kind.CHECK: "FailoverdLatentFault",
}
"""The alert that is meant to report each kind. Most of them query a more specific metric."""


@pytest.fixture(params=[find for *_, find in further.ROWS], ids=lambda find: find.__name__)
def row(request):
    assert request.param.__name__ in EXAMPLES, "add a cluster that has this problem to EXAMPLES"
    return request.param


def test_row_finds_the_problem_of_its_example_and_none_in_a_healthy_cluster(row):
    example = EXAMPLES[row.__name__]
    assert [problem.kind for problem in row(example.facts)] == [example.kind]
    assert list(row(facts())) == []


def test_rolling_restart_excuses_only_the_planned_problems(row):
    example = EXAMPLES[row.__name__]
    given, (problem,) = example.facts, row(example.facts)
    machine = replace(given.machine, rolling_restart=ROLLING_RESTART)
    verdict = judge(
        machine, given.now, given.policy, given.ongoing, given.preview, given.failed_checks
    )
    (level,) = {other.level for other in verdict.problems if other.sentence == problem.sentence}
    assert (level is Level.PENDING) is example.is_planned, "choose the row's rule in planned.py"


def test_manual_describes_the_problem_of_each_row(row):
    example = EXAMPLES[row.__name__]
    lines = [line for line in MANUAL.read_text().splitlines() if line.startswith("| `")]
    of_kind = "".join(line for line in lines if f"`{example.kind}`" in line.split("|")[1])
    assert example.in_manual in of_kind, f"describe it under `{example.kind}` in {MANUAL.name}"


@pytest.mark.parametrize("kind", Kind)
def test_kind_has_an_alert_or_a_reason_for_none(kind):
    assert kind in ALERTS, (
        f'Make a rule in {monitored.RULES.name} match failoverd_problem{{kind="{kind}"}}, and name'
        " that alert in ALERTS. Or use Kind.CHECK, which FailoverdLatentFault already matches."
    )
    assert ALERTS[kind] in {None, *(rule["alert"] for rule in monitored.alerts())}
