"""A freeze that the journal lacks is thawed only while no node can have been promoted."""

from dataclasses import replace

from failoverd.core.facts.evidence import SavedSettings
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Fence, Thaw
from failoverd.core.state.results import Thawed
from tests.support.builders import (
    FAILED,
    PAIR,
    PG2,
    TRIO,
    WORDS,
    cut_off,
    dead,
    frozen_elsewhere,
    gone,
    healthy,
    watching,
)


def test_standby_of_a_healthy_primary_is_thawed_with_its_hosts_settings():
    daemon = watching().sees(healthy(), frozen_elsewhere)
    assert daemon.asked(Thaw) == [Thaw(PG2, daemon.machine.epoch, SavedSettings(()))]
    assert daemon.answered(Thaw, Thawed(WORDS)).machine.jobs == {}


def test_refused_thaw_keeps_the_failover_blocked():
    daemon = watching().sees(dead(), frozen_elsewhere).answered(Thaw, FAILED)
    assert daemon.sees(dead(), frozen_elsewhere).asked(Thaw) == []
    assert daemon.sees(dead(), frozen_elsewhere).asked(Fence) == []


def test_nothing_is_thawed_while_another_node_may_have_been_promoted():
    assert watching(TRIO).sees(dead(), frozen_elsewhere, gone()).asked(Thaw) == []


def test_standby_that_vanishes_before_its_thaw_blocks_the_failover():
    daemon = watching(TRIO).sees(dead(), frozen_elsewhere, frozen_elsewhere)
    for _ in range(5):
        assert daemon.sees(dead(), gone(), cut_off()).asked(Fence) == []


def test_observing_daemon_records_no_job():
    daemon = watching(replace(PAIR, mode=Mode.OBSERVE)).sees(healthy(), frozen_elsewhere)
    assert daemon.machine.jobs == {}
