"""When a host probe that finds no server is trusted."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.calibration import calibrated_host, update_calibrations
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ClusterView, GateState
from failoverd.core.state.events import Observed
from tests.support.builders import PAIR, PG1, PG2, cut_off, dead, healthy, host, streaming, watching


def test_host_is_calibrated_when_host_and_sql_probes_see_same_server():
    calibration = watching().machine.memory.calibrations[PG1]
    assert (calibration.boot_id, calibration.postmaster_pid) == ("boot", 10)
    foreign = replace(healthy()(PG1, 1.0), server=None)
    blank = replace(watching().machine.memory, calibrations={})
    assert not observe(blank, ClusterView({PG1: foreign}), PAIR).calibrations


def with_host_facts(node, **changes):
    report = node(PG1, 110.0)
    return replace(report, host=replace(report.host, facts=replace(report.host.facts, **changes)))


@pytest.mark.parametrize("pid", [10, 11], ids=["no backend", "no postmaster"])
def test_host_that_does_not_show_the_servers_processes_is_not_calibrated(pid):
    assert update_calibrations({}, with_host_facts(healthy()))
    assert not update_calibrations({}, with_host_facts(healthy(), processes=((pid, "S"),)))


GATED_REBOOT = {"boot_id": "second", "start_gate": GateState.CLOSED}


@pytest.mark.parametrize(
    ("changes", "holds"),
    [
        ({}, True),
        ({"user": "root"}, False),
        ({"directory_identity": "8:2"}, False),
        ({"directory_identity": "9:1"}, False),
        (GATED_REBOOT | {"start_gate": GateState.OPEN}, False),
        ({"boot_id": "second", "guard_predates_boot": True}, True),
        ({"boot_id": "second", "guard_predates_boot": True, "directory_identity": "8:2"}, False),
        (GATED_REBOOT | {"directory_identity": "8:2"}, False),
        (GATED_REBOOT | {"directory_identity": "9:1"}, True),
    ],
)
def test_calibration_holds_only_for_its_user_directory_and_boot(changes, holds):
    facts = calibrated_host(watching().machine.memory, with_host_facts(dead(), **changes))
    assert (facts is not None) is holds


def test_crash_is_not_diagnosed_from_directory_the_server_no_longer_uses():
    daemon = watching()
    elsewhere = replace(healthy(postmaster_started="1700000900")(PG1, 104.0), host=host(104.0))
    daemon.happens(Observed(ClusterView({PG1: elsewhere, PG2: streaming()(PG2, 104.0)})))
    daemon.sees(dead(), cut_off(), after=2).sees(dead(), cut_off())
    assert daemon.machine.diagnosis is Diagnosis.UNCLEAR


def test_restarted_server_is_recalibrated_by_next_host_probe():
    daemon = watching().sees(healthy(postmaster_started="1700000900"), streaming())
    assert PG1 not in daemon.machine.memory.calibrations
    again = healthy(postmaster_started="1700000900")(PG1, 105.0)
    facts = replace(again.host.facts, postmaster_started="1700000900")
    again = replace(again, host=replace(again.host, facts=facts))
    daemon.happens(Observed(ClusterView({PG1: again, PG2: streaming()(PG2, 105.0)})))
    assert daemon.machine.memory.calibrations[PG1].postmaster_started == "1700000900"


def test_restarted_server_stays_calibrated_if_the_host_was_probed_while_it_started():
    known = watching().machine.memory.calibrations
    started = {"postmaster_started": "1700000900"}
    report = with_host_facts(healthy(**started), processes=((10, "S"),), **started)
    assert update_calibrations(known, report)[PG1].postmaster_started == "1700000900"
    assert not update_calibrations({}, report)
