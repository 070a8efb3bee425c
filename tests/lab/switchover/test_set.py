"""`failoverd set` on hosts that `failoverd setup` has installed."""

from __future__ import annotations

import pytest

from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.rolling import ROLLS_WITHIN_S, values

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def change(site, *words):
    return site.monitor.failoverd("set", "--yes", *words, timeout_s=ROLLS_WITHIN_S).stdout


def test_max_connections_is_raised_and_lowered_on_every_node(lab):
    site = FailoverdSite.build(lab)
    site.primary.sql("alter system set max_connections = 200")
    refused = site.monitor.failoverd("restart", "--if-pending", "--yes", check=False, timeout_s=60)
    assert "pg2 would become the primary without pg1's pending change" in refused.stderr

    libraries = "pg_stat_statements, auto_explain"
    output = change(
        site, "max_connections=200", f"shared_preload_libraries={libraries}", "--restart"
    )
    assert "2. Switch over to pg2" in output
    assert values(site.servers, "max_connections") == {"200"}
    assert values(site.servers, "shared_preload_libraries") == {libraries}
    site.wait_until_protected()

    output = change(site, "--reset", "max_connections", "--restart")
    assert "1. Restart the primary pg2 in place" in output
    assert values(site.servers, "max_connections") == {"100"}
    site.wait_until_protected()
    site.assert_never_two_primaries()
    assert site.lost_commits(site.application) == []


def test_node_that_was_away_is_reported_until_it_has_the_value(lab):
    site = FailoverdSite.build(lab)
    standby = site.standbys[0]
    site.power_off(standby)
    site.wait(lambda: site.status()["nodes"]["pg2"]["host"] != "ok", "pg2 is away")
    assert "pg2 is left out" in change(site, "work_mem=64MB")
    site.power_on(standby)
    site.wait_until_protected()
    note = "differs from the primary in work_mem"
    assert note in site.monitor.failoverd("check", check=False).stdout
    change(site, "work_mem=64MB")
    assert "work_mem" not in site.monitor.failoverd("check", check=False).stdout
