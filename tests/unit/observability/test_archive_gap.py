"""The status names a gap in the WAL archive until an operator acknowledges it."""

from dataclasses import replace

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import GateState
from failoverd.core.state.effects import PreparePrimary, Redirect, Thaw
from failoverd.core.state.events import OperatorAcknowledges
from failoverd.core.state.results import PrimaryPrepared, Thawed
from tests.support.builders import PAIR, WORDS, cut_off, dead, healthy
from tests.support.failover_stages import NOTHING
from tests.support.reported import reported

GAP = "2 WAL files are MISSING"


def screen(cluster):
    for _ in range(3):
        cluster.sees(dead(), healthy(timeline=2))
    return status_screen(cluster.status())


def test_gap_outlasts_a_restart_and_ends_with_the_printed_command():
    cluster = reported(replace(PAIR, restart=False), GateState.NONE)
    cluster.sees(dead(), cut_off()).sees(dead(), cut_off()).promotes_pg2()
    cluster.answered(Redirect, NOTHING).answered(Thaw, Thawed(WORDS))
    cluster = cluster.answered(PreparePrimary, PrimaryPrepared(WORDS, GAP)).restarted(away_s=60)
    assert f"{GAP}. Then run: failoverd ack" in screen(cluster)
    assert "archive" not in screen(cluster.told(OperatorAcknowledges("ann")))
