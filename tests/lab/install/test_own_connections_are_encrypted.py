"""After a plain `setup`, no connection of failoverd's roles carries data without encryption.

The servers have PostgreSQL's own default, `ssl = off`.
"""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

UNENCRYPTED = """
select usename || ' as ' || application_name from pg_stat_ssl join pg_stat_activity using (pid)
 where usename like 'failoverd%' and client_addr is not null and not ssl
"""


def test_daemon_keeper_and_rejoined_standby_use_tls(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until(lambda: cluster.primary.name == "pg2", 60, "pg2 is the primary")
    cluster.wait_until_protected()

    assert not (unencrypted := cluster.primary.sql(UNENCRYPTED)), unencrypted
