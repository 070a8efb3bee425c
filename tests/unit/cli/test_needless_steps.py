"""A step succeeds if failoverd has reached its goal first. Any other refusal stays one."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd.cli import context, waiting
from failoverd.cli.main import cli
from failoverd.core.facts.cluster import ControlState, GateState, Guard
from failoverd.core.facts.values import WallTime
from failoverd.core.state.effects import Redirect
from failoverd.core.state.events import OperatorMaintains, OperatorPause
from failoverd.core.state.results import NotConfigured
from failoverd.observability.offered_commands import OFFER_S
from tests.support.builders import PAIR, PG2, WORDS, cut_off, dead, gone, healthy, streaming
from tests.support.failover_stages import NEW_PRIMARY
from tests.support.reported import reported
from tests.support.unblocking import Cluster, ScriptedTime
from tests.support.ways_out import ALONE, STOPPED_STANDBY, lasting

POLICY = replace(PAIR, restart=False)
FENCED = dead(guard=Guard.OURS)
NEEDLESS = "This step is no longer needed: "


class Remembering(Cluster):
    @property
    def status(self):
        return self.daemon.status()


def pair():
    return reported(POLICY, GateState.NONE)


def offering(daemon, line, *nodes):
    steps = lasting(daemon, *nodes).status()["next_steps"]
    assert any(step["command"].startswith(f"failoverd {line}") for step in steps), steps
    return daemon


def typed(daemon, line, meanwhile=None):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(context, "ask", Remembering(daemon, None, None).asked)
        patch.setattr(waiting, "time", ScriptedTime(daemon, meanwhile))
        result = CliRunner().invoke(cli, [*line.split(), "--yes"])
    return result.exit_code, result.output


def failing_over(daemon):
    """Let pg1 be seen dead beside a running standby, so that failoverd begins a failover."""
    for _ in range(40):
        if daemon.sees(dead(), cut_off()).machine.in_procedure:
            return daemon
    raise AssertionError(daemon.state)


def completed(daemon):
    return daemon.promotes_pg2().answered(Redirect, NotConfigured(WORDS)).sees(FENCED, NEW_PRIMARY)


def failed_over(daemon):
    return completed(failing_over(daemon))


def offering_failover():
    """Return a cluster whose steps are to start the standby, and then to promote it."""
    daemon = reported(replace(POLICY, on_clean_stop="wait"), GateState.NONE)
    daemon.told(OperatorPause("ann", WallTime(daemon.now.wall + 45)))
    offering(daemon, "failover --to pg2", dead(ControlState.SHUT_DOWN), cut_off())
    return daemon.sees(dead(ControlState.SHUT_DOWN), cut_off(), after=10)


def test_failover_step_succeeds_if_its_standby_has_taken_over():
    code, output = typed(failed_over(offering_failover()), "failover --to pg2")
    assert code == 0
    assert output.startswith(f"{NEEDLESS}pg2 has taken over in the meantime.")


def test_failover_step_waits_for_the_failover_in_progress():
    daemon = failing_over(offering_failover())
    code, output = typed(daemon, "failover --to pg2", lambda: completed(daemon))
    assert (code, NEEDLESS in output, daemon.machine.epoch) == (0, True, 1)


def test_failover_to_the_primary_is_refused_if_it_was_no_step():
    code, output = typed(failed_over(pair()), "failover --to pg2")
    assert (code, output.splitlines()[-1]) == (1, "refused: pg2 is already the primary")


def test_step_is_forgotten_after_a_while():
    daemon = failed_over(offering_failover()).sees(FENCED, NEW_PRIMARY, after=OFFER_S)
    assert typed(daemon, "failover --to pg2")[0] == 1


def test_failover_step_is_refused_if_its_standby_has_taken_over_and_crashed():
    daemon = failed_over(offering_failover()).sees(FENCED, dead())
    assert typed(daemon, "failover --to pg2")[0] == 1


def test_confirmation_succeeds_if_the_primary_has_been_replaced():
    daemon = failed_over(offering(pair(), "confirm-fenced pg1", gone(), STOPPED_STANDBY))
    for line in ("confirm-fenced pg1 --reason off", "rejoin pg2"):
        code, output = typed(daemon, line)
        assert (code, output.splitlines()[-1]) == (0, f"{NEEDLESS}pg2 is the primary.")


def test_confirmation_is_refused_if_the_primary_has_come_back():
    daemon = offering(pair(), "confirm-fenced pg1", gone(), STOPPED_STANDBY)
    assert typed(daemon.sees(healthy(), streaming()), "confirm-fenced pg1 --reason off")[0] == 1


def test_step_waits_until_the_probes_show_that_a_host_was_powered_off():
    def powered_off_in_the_round(name, at):
        return replace(dead()(name, at), host=gone()(name, at).host)

    daemon = offering(pair(), "unfence pg1", dead(), gone()).sees(dead(), powered_off_in_the_round)
    stays = typed(daemon, "unfence pg1", lambda: daemon.sees(dead(), powered_off_in_the_round))
    assert "too slow" in stays[1]
    assert "Accepted" in typed(daemon, "unfence pg1", lambda: daemon.sees(dead(), gone()))[1]


def test_unfence_succeeds_if_the_primary_has_come_back():
    daemon = offering(pair(), "unfence pg1", dead(), gone())
    daemon.sees(healthy(), streaming()).sees(healthy(), streaming())
    assert typed(daemon, "unfence pg1") == (0, f"{NEEDLESS}pg1 is the primary.\n")
    assert typed(pair(), "unfence pg1")[0] == 1


def test_resume_succeeds_if_the_pause_has_expired():
    assert typed(offering_failover(), "resume") == (0, f"{NEEDLESS}the pause has ended.\n")
    assert typed(pair(), "resume") == (0, "Nothing was changed: failoverd is not paused.\n")


def test_end_of_a_maintenance_succeeds_if_it_has_expired():
    daemon = pair()
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 45)))
    offering(daemon, "maintenance off pg2", gone(), ALONE).sees(gone(), ALONE, after=10)
    assert typed(daemon, "maintenance off pg2") == (0, f"{NEEDLESS}pg2 has left maintenance.\n")
