"""`failoverd maintenance`: the primary crashes while its standby is in maintenance."""

from __future__ import annotations

import pytest

from tests.lab.harness.planned import planned, wait_until_all_stream

pytestmark = pytest.mark.lab


def dies_and_is_replaced_once_somebody_says_so(w, primary, worked_on):
    primary.kill9_postmaster()
    w.wait(lambda: w.status()["state"] == "blocked", 20, "it says that nobody may take over")
    command = f"failoverd maintenance off {worked_on}"
    assert w.status()["blocked"]["command"] == command
    w.lab.monitor.failoverd("maintenance", "off", worked_on)
    w.wait(lambda: w.status()["primary"] == worked_on, 30, f"{worked_on} took over")


@pytest.mark.campaign
def test_a_standby_that_is_worked_on_takes_over_only_once_somebody_says_so(lab):
    w = planned(lab)
    said = lab.monitor.failoverd("maintenance", "on", "pg2", "--reason", "a new kernel").stdout
    assert "pg2 may be stopped or rebooted now" in said
    assert "If pg1 failed now, no standby would take over" in said
    assert "maintenance until" in lab.monitor.failoverd("status").stdout
    dies_and_is_replaced_once_somebody_says_so(w, w.pg1, "pg2")


@pytest.mark.campaign
@pytest.mark.timeout(240)
def test_a_primary_is_moved_first_and_a_restart_of_the_daemon_changes_nothing(lab):
    w = planned(lab)
    said = lab.monitor.failoverd("maintenance", "on", "pg1", "--switchover", timeout_s=120).stdout
    assert "pg1 may be stopped or rebooted now" in said
    w.pg1.pg_ctl_stop("fast")
    w.daemon.stop()
    w.restart()
    w.pg1.start()
    wait_until_all_stream(w)
    assert lab.monitor.metric("failoverd_maintenance_end_timestamp_seconds", node="pg1")
    dies_and_is_replaced_once_somebody_says_so(w, w.pg2, "pg1")
