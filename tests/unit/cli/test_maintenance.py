"""`failoverd maintenance on NODE` reports when the node may be stopped."""

from dataclasses import replace

import pytest

from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.state.events import OperatorPause
from failoverd.observability.status_document import status_document
from tests.support import unblocking
from tests.support.builders import PAIR, PG2, gone, healthy, sender, streaming, watching
from tests.support.dead_man import armed
from tests.support.health import checked
from tests.support.strict_pair import FULL, StrictPair
from tests.support.unblocking import run_command

ON = ["maintenance", "on", "pg2"]


@pytest.mark.parametrize(("names", "options"), [("", []), ("pg2", ["--yes"])])
@pytest.mark.long
def test_maintenance_fails_while_the_dead_man_switch_relies_on_the_node(names, options):
    primary = healthy(sync=names, senders=(sender(PG2, "sync" if names else "async"),))
    daemon = armed().sees(primary, streaming())
    result = run_command(daemon, [*ON, *options], lambda: daemon.sees(primary, streaming()))
    assert (result.exit_code, "on pg1 still relies on pg2" in result.stderr) == (4, True)
    assert ("would hang" in result.stdout) is bool(names)


@pytest.mark.parametrize(("answer", "exit_code"), [(None, 1), ("n", 1), ("y", 0)])
def test_maintenance_of_the_last_receiver_needs_consent(answer, exit_code):
    pair = StrictPair().runs().runs(5, FULL)
    result = run_command(pair, ON, pair.runs, answer=answer)
    assert result.stdout.startswith("Warning: commits on pg1 wait for pg2")
    assert (result.exit_code, PG2 in pair.machine.memory.maintenance) == (exit_code, not exit_code)
    assert "may be stopped" not in result.stdout


def test_maintenance_does_not_ask_while_the_keeper_streams():
    pair = StrictPair().runs()
    assert run_command(pair, ON, pair.runs).stdout.startswith("pg2 may be stopped")


def test_maintenance_fails_if_the_other_receiver_is_lost_meanwhile():
    pair = StrictPair().runs()
    result = run_command(pair, ON, lambda: pair.runs(1, FULL))
    assert (result.exit_code, "do not stop it yet" in result.stderr) == (1, True)


def test_managed_standby_is_the_last_receiver_during_a_pause():
    pair = StrictPair(replace(PAIR, synchronous_managed=True)).runs(sync='ANY 1 ("pg2")')
    result = run_command(pair.told(OperatorPause("ann")), ON, pair.runs)
    assert (result.exit_code, "would hang" in result.stdout) == (1, True)


def test_failover_says_first_that_commits_of_the_successor_would_wait():
    pair = StrictPair().runs()
    assert "commits wait" not in run_command(pair, ["failover"], pair.runs).stdout
    result = run_command(pair.runs(5, FULL), ["failover"], pair.runs)
    assert "if pg2 takes over, its commits wait while pg1 is down" in result.stdout


@pytest.mark.parametrize("polls", [1, 10])
@pytest.mark.parametrize("is_synchronous", [True, False])
def test_maintenance_asks_if_a_synchronous_primary_cannot_be_queried(is_synchronous, polls):
    pair = StrictPair().runs() if is_synchronous else StrictPair(PAIR).runs(sync="")
    pair.keeps_seeing(gone(), streaming(), polls=polls)
    result = run_command(pair, ON, lambda: pair.sees(gone(), streaming()), answer="n")
    assert result.stdout.startswith("Warning: pg1 cannot be queried") is is_synchronous
    assert (PG2 in pair.machine.memory.maintenance) is not is_synchronous


def test_maintenance_off_ends_with_the_verdict_of_the_checks(monkeypatch):
    daemon = watching().told(OperatorPause("ann"))
    checked_at = daemon.at + 8

    def with_checks(*arguments):
        checks = (Check(Verdict.PASS, "", name="lag"),) if daemon.at >= checked_at else ()
        return status_document(*arguments, health=checked(daemon, checks))

    monkeypatch.setattr(unblocking, "status_document", with_checks)
    result = run_command(
        daemon, ["maintenance", "off"], lambda: daemon.sees(healthy(), streaming())
    )
    assert result.stdout.endswith("All is well: pg1 is the primary.\n")
