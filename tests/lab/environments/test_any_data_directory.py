"""An old primary rejoins even if the name of its data directory has special characters."""

import pytest

from tests.lab.harness.clusters.with_rejoin import (
    planned,
    rewind_old_primary,
)
from tests.lab.harness.hosts import monitor, server

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]


@pytest.fixture
def odd_data_dir(monkeypatch):
    name = "-f o'brien 100%s \u00fc back\\slash semi;colon&co *"
    path = f"{server.HOME}/15/{name}"
    for module in (server, monitor):
        monkeypatch.setattr(module, "DATA_DIR", path)
        monkeypatch.setattr(module, "SERVER_LOG", f"{path}/log/postgresql.log")
    return path


def test_diverged_primary_is_rewound_in_oddly_named_directory(lab, odd_data_dir):
    cluster = planned(lab, rejoin="manual", failover={"salvage": False})
    cluster.lab.part(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_postmaster()
    cluster.lab.heal()
    cluster.wait_until_failed_over()
    rewind_old_primary(cluster, 60)
