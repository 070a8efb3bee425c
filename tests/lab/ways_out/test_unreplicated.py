"""The oracle for data notices what a real cluster loses."""

import pytest

from tests.lab.ways_out import unreplicated
from tests.lab.ways_out.clusters import Layout, boot_cluster
from tests.lab.ways_out.logical_peer import CONNECT, SUBSCRIPTION
from tests.lab.ways_out.unreplicated import DataOracle
from tests.lab.ways_out.verdict import Finding
from tests.lab.ways_out.world import World

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def test_oracle_fails_a_switchover_that_is_allowed_to_lose_data(lab, monkeypatch, tmp_path):
    monkeypatch.setattr(unreplicated, "REPORT_S", 5)
    layout = Layout(has_keeper=True, is_default=True, is_logical=True)
    cluster = boot_cluster(lab, layout, tmp_path / "images")
    oracle = DataOracle(World(cluster), has_unlogged=True)
    cluster.reconfigure({"accept_differences": ["warning:unreplicated_data"]})
    # The publication of the cluster passes on no deletion, so the subscriber has a row too many.
    cluster.primary.sql(f"{CONNECT}alter publication orders set (publish = 'insert')")
    cluster.primary.sql(f"{CONNECT}delete from orders where id = 1")

    complaints = dict(oracle.do_planned_work("switchover"))

    for name in ("public.staging", "public.tickets", SUBSCRIPTION, "lacks 1 [1]", "1 too many"):
        assert name in complaints[Finding.LOST_OBJECTS]
    assert f"no report lists ['oracle_reader', '{SUBSCRIPTION}']" in complaints[Finding.WRONG_CLAIM]
    assert "status is not degraded" in complaints[Finding.WRONG_CLAIM]
