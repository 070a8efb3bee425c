"""The status names what keeps a standby from accepting connections, and the way out."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Guard, Installation, Outcome
from tests.support.advice import advice_for
from tests.support.builders import PAIR, PG2, dead, healthy, says, watching

POLICY = replace(PAIR, can_rejoin=True)
WAL_FILE, NEXT_FILE = "000000020000000000000003", "000000010000000000000004"
REMOVED = f"致命错误: 所要求的WAL段{WAL_FILE}已经被删除"


def advice(primary, service="", **facts):
    def starting(name, at):
        report = says(Outcome.STARTING_UP)(name, at)
        host_facts = replace(report.host.facts, guard=Guard.FOREIGN, **facts)
        return replace(report, host=replace(report.host, facts=host_facts))

    machine = watching(POLICY).sees(primary, starting).machine
    installations = {PG2: Installation("/data", "/bin", 5432, "/run", service)}
    machine = replace(machine, memory=replace(machine.memory, installations=installations))
    return advice_for(machine, PG2, POLICY).splitlines()


@pytest.mark.parametrize(
    ("facts", "cause", "command"),
    [
        ({"last_error": REMOVED}, f"needs the WAL file {WAL_FILE}", "rebuild"),
        ({"last_error": REMOVED, "recovering": WAL_FILE}, REMOVED, "rebuild"),
        (
            {"last_error": REMOVED, "recovering": NEXT_FILE},
            f"at the WAL file {NEXT_FILE}",
            "rebuild",
        ),
        ({"last_error": "FATAL: no password"}, "FATAL: no password", "rebuild"),
        ({"postmaster_status": "standby"}, "hot_standby is off", "rejoin"),
    ],
)
def test_cause_is_followed_by_a_command(facts, cause, command):
    problem, next_step = advice(healthy(), **facts)
    assert cause in problem
    assert next_step.endswith(f": failoverd {command} pg2")


def test_no_copy_is_suggested_without_a_primary():
    (problem,) = advice(dead(), last_error=REMOVED)
    assert REMOVED in problem


def test_journal_of_a_unit_is_named_only_if_no_error_was_read():
    assert "`journalctl -e -u pg.service`" in advice(healthy(), "pg.service")[0]
    assert "journalctl" not in advice(healthy(), "pg.service", last_error=REMOVED)[0]
    assert "journalctl" not in advice(healthy())[0]
