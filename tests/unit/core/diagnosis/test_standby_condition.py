"""What the status, the verdict, `check` and the health checks say in each standby condition."""

from collections import deque
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.standby_condition import Condition, Lag, condition_of
from failoverd.core.diagnosis.stranded import is_stalled
from failoverd.core.facts.values import Lsn
from failoverd.core.readiness import standby_checks
from failoverd.core.routing.health import CheckKind, HealthCheck, why_check_fails
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.ongoing_problems import Ongoing, Progress
from failoverd.observability.problems.standbys import SILENT_S, standby_problems
from failoverd.observability.status_document import status_document
from tests.support import readiness
from tests.support.builders import PG2, watching

STOPPED, PAUSED = {"receiver": None}, {"replay_paused": True}
UNREADABLE, WRITABLE = STOPPED | {"receiver_readable": False}, STOPPED | {"in_recovery": False}
SILENT = Lag(is_silent=True, receive_s=SILENT_S)

# The condition and what is observed. Then the status's fault, the verdict, the result of `check`,
# why a health check that requires streaming fails, and whether the standby may be stranded.
TABLE = [
    (Condition.DOWN, None, Lag(),
     ("", "cannot be queried", "UNKNOWN", "does not answer", False)),
    (Condition.WRITABLE, WRITABLE, Lag(),
     ("", "does not follow", "FAIL", "is writable", False)),
    (Condition.UNREADABLE, UNREADABLE, Lag(),
     ("", "cannot be queried", "UNKNOWN", "not streaming", False)),
    (Condition.UNREADABLE, UNREADABLE, SILENT,
     ("not streaming", "cannot be queried", "UNKNOWN", "not streaming", False)),
    (Condition.UNREADABLE, UNREADABLE | PAUSED, Lag(),
     ("replay paused", "cannot be queried", "UNKNOWN", "paused", False)),
    (Condition.NOT_STREAMING, STOPPED, Lag(),
     ("not streaming", "not streaming", "FAIL", "not streaming", True)),
    (Condition.NOT_STREAMING, STOPPED | PAUSED, Lag(),
     ("replay paused", "paused", "FAIL", "paused", True)),
    (Condition.SILENT, {}, SILENT,
     ("not streaming", "not streaming", "FAIL", "", False)),
    (Condition.SILENT, PAUSED, SILENT,
     ("replay paused", "paused", "FAIL", "paused", False)),
    (Condition.PAUSED, PAUSED, Lag(replay_s=30),
     ("replay paused", "paused", "WARN", "paused", False)),
    (Condition.RECEIVING_LATE, {}, Lag(receive_s=30, replay_s=30),
     ("receiving late", "receives WAL over 30 s late", "PASS", "", False)),
    (Condition.REPLAYING_LATE, {}, Lag(replay_s=30),
     ("replaying late", "replays WAL over 30 s late", "PASS", "", False)),
    (Condition.STREAMING, {"apply_delay_ms": 1000}, Lag(receive_s=29, replay_s=30),
     ("", "", "PASS", "", False)),
]  # fmt: skip


def test_table_has_every_condition():
    assert {row[0] for row in TABLE} == set(Condition)


@pytest.mark.parametrize("condition", Condition)
def test_fault_in_the_status_has_a_sentence_in_the_verdict(condition):
    assert bool(condition.value.fault) == ("{node}" in condition.value.problem)


def progress(behind_s, *, is_silent=False):
    return {
        PG2: Progress(
            Lsn(0), 0 if is_silent else behind_s, behind_s, deque([(Lsn(1), 0)]), behind_s
        )
    }


@pytest.mark.parametrize(("condition", "facts", "lag", "answers"), TABLE)
def test_each_condition_has_its_answers(condition, facts, lag, answers):
    fault, problem, check, refusal, may_be_stranded = answers
    daemon = watching()
    view, report = daemon.machine.view, daemon.machine.view.report(PG2)
    server = None if facts is None else replace(report.server, upstream_host="pg1", **facts)
    view = replace(view, nodes={**view.nodes, PG2: replace(report, server=server)})
    machine = replace(daemon.machine, view=view)
    ongoing = Ongoing(
        receiving=progress(lag.receive_s, is_silent=lag.is_silent), replaying=progress(lag.replay_s)
    )
    assert condition_of(server, lag) is condition

    health = ClusterHealth(daemon.policy, ongoing=ongoing)
    status = status_document("main", machine, daemon.now, daemon.policy, health=health)
    assert status["nodes"][PG2]["replication_fault"] == fault

    problems = standby_problems(machine, daemon.now, daemon.policy, ongoing)
    assert [problem in found.sentence for found in problems] == ([True] if problem else [])

    survey = replace(readiness.healthy(), view=view, silent={PG2} if lag.is_silent else set())
    assert standby_checks.streaming(survey, PG2).verdict.name == check

    reason = why_check_fails(HealthCheck(CheckKind.REPLICA, streaming=True), machine, PG2)
    assert refusal in reason if refusal else not reason
    assert is_stalled(server) is may_be_stranded
