"""If every node is in recovery, failoverd promotes none, and the status names one command."""

from dataclasses import replace

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import Installation
from tests.support.builders import (
    HOSTS,
    PAIR,
    PG1,
    PG2,
    Daemon,
    cut_off,
    dead,
    gone,
    streaming,
    watching,
)
from tests.support.unblocking import Cluster
from tests.support.ways_out import STOPPED_STANDBY, lasting, lines_of, way_out_of

with_and_without_journal = pytest.mark.parametrize("start", [watching, Daemon])


def screen(daemon, pg1, pg2):
    for _ in range(3):
        assert daemon.sees(pg1, pg2, after=10).asks == ()
    return status_screen(Cluster(daemon, pg1, pg2).status)


@with_and_without_journal
@pytest.mark.parametrize(
    ("pg1", "pg2", "best"),
    [
        (cut_off(), streaming(), PG1),
        (cut_off(), streaming(upstream="192.0.2.99"), PG1),
        (cut_off(500), cut_off(), PG2),
        (cut_off(), cut_off(500, timeline=2), PG2),
    ],
)
def test_status_names_the_cause_the_risk_and_the_most_advanced_node(start, pg1, pg2, best):
    text = screen(start(), pg1, pg2)
    assert "every node is in recovery.\n1. Unless a primary runs elsewhere" in text
    assert f":\n   sudo -u postgres psql -c 'select pg_promote()'   # on {best}\n" in text
    assert f"This gives up whatever {best} lacks" in text
    assert "failoverd rejoin" not in text


@with_and_without_journal
@pytest.mark.parametrize(
    ("pg1", "pg2", "cause"),
    [
        (streaming(upstream="192.0.2.99"), streaming(), "pg1 streams from 192.0.2.99"),
        (cut_off(recovery_target=True), streaming(), "pg1 has a recovery target"),
        (cut_off(500, is_replaying=True), cut_off(), "pg1 is still replaying"),
        (cut_off(), cut_off(-500, system_identifier="8"), "different clusters"),
    ],
)
def test_no_promotion_is_suggested_if_it_could_do_harm(start, pg1, pg2, cause):
    text = screen(start(), pg1, pg2)
    assert cause in text
    assert "pg_promote" not in text


@with_and_without_journal
def test_silent_node_must_be_off_before_the_promotion(start):
    lines = screen(start(), cut_off(), gone()).splitlines()
    assert lines[1] == "1. Make sure that pg2 is off and stays off."
    assert lines[3].endswith("pg_promote()'   # on pg1")


def test_tie_goes_to_the_node_that_the_other_follows():
    assert "# on pg2" in screen(Daemon(), streaming(upstream=HOSTS[PG2]), cut_off())


def test_wal_of_an_excluded_node_counts_as_lost():
    policy = replace(PAIR, nodes={**PAIR.nodes, PG2: replace(PAIR.nodes[PG2], never=True)})
    text = screen(watching(policy), cut_off(), cut_off(-500))
    assert "This gives up whatever pg1 lacks, at least 500 bytes" in text


def test_command_names_the_servers_own_port_and_socket():
    machine = watching().sees(cut_off(), streaming()).machine
    installations = {PG1: Installation("/data", "/bin", 5433, "/my sockets")}
    machine = replace(machine, memory=replace(machine.memory, installations=installations))
    assert way_out_of(replace(watching(), machine=machine)).command.startswith(
        "sudo -u postgres psql -p 5433 -h '/my sockets' -c"
    )


def test_hanging_archive_does_not_withhold_the_command_for_ever():
    nodes = cut_off(is_replaying=True), streaming()
    assert "# on pg1" in screen(watching().sees(*nodes, after=30), *nodes)


def test_former_primary_with_a_dormant_delay_is_not_passed_over():
    delayed = cut_off(500, position_unknown=True, apply_delay_ms=60_000)
    assert "hides how much WAL pg1 has" in screen(watching(), delayed, cut_off())


def test_stopped_standby_is_started_before_the_promotion():
    steps = way_out_of(lasting(watching(), cut_off(), STOPPED_STANDBY)).steps
    assert [step.action for step in steps] == ["start_server", "promote"]


def test_node_that_would_start_as_a_primary_is_kept_off_for_the_promotion():
    lines = lines_of(way_out_of(lasting(watching(), cut_off(), dead())))
    assert lines == ["keep_off pg2", "sudo -u postgres psql -c 'select pg_promote()'"]


def test_primary_that_crashed_after_a_switchover_by_hand_is_adopted():
    nodes = cut_off(timeline=2), dead(timeline=2)
    daemon = lasting(watching(), *nodes)
    way = way_out_of(daemon)
    assert lines_of(way) == ["failoverd adopt pg2", "failoverd unfence pg2"]
    daemon.told(way.steps[0].event)
    assert lines_of(way_out_of(lasting(daemon, *nodes))) == ["failoverd unfence pg2"]
