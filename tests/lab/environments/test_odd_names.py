"""Failover, redirect and rejoin work with special characters in names and passwords."""

import json
from xml.etree import ElementTree as ET

import pytest

from failoverd.config.grants import grants, replication_grants
from failoverd.config.grants import quoted as name_of
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import quoted

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

WATCHER, WATCHER_PASSWORD = "Wät\"cher o'f %s $HOME;", 'it\'s "q" \\ %s:@/?# ä trailing '
REPLICATOR, REPLICATOR_PASSWORD = 'repl "x" \\ ü=\'', "a:b\\c'd\"e ä%20+# "
STANDBY = 'Stand "by" o\'f\\n %s, 2'
REDIRECT_SCRIPT = (
    "#!/bin/sh\ncat >/dev/null\n"
    'printf \'to <b onclick=x>&amp; "%s" \\344 `id` %%s {} '
    '\\n## two\\n\' "$FAILOVERD_PRIMARY"\n'
)


def conninfo(value):
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"


def test_failover_works_with_special_characters_in_names(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    for host in (pg1, pg2):
        with (host.data / "pg_hba.conf").open("a") as hba:
            hba.write("host replication all 192.0.2.0/24 scram-sha-256\n")
        host.reload()
    pg1.sql(grants(15, WATCHER))
    pg1.sql(replication_grants(REPLICATOR))
    for role, password in ((WATCHER, WATCHER_PASSWORD), (REPLICATOR, REPLICATOR_PASSWORD)):
        pg1.sql(f"alter role {name_of(role)} password {quoted(password)}")
    pg1.sql("alter system set cluster_name = 'pg \"1\" o''f %s'")
    primary_conninfo = (
        f"host=192.0.2.11 user={conninfo(REPLICATOR)} password={conninfo(REPLICATOR_PASSWORD)}"
        f" application_name={conninfo(STANDBY)}"
    )
    pg2.sql(f"alter system set primary_conninfo = {quoted(primary_conninfo)}")
    pg2.sql("select pg_reload_conf()")
    pg1.wait_for_sql(
        "select application_name from pg_stat_replication where state = 'streaming'", STANDBY
    )
    lab.monitor.private_file("odd", WATCHER_PASSWORD + "\n")
    lab.monitor.private_file("odd-replication", REPLICATOR_PASSWORD + "\n")
    lab.monitor.private_file("redirect", REDIRECT_SCRIPT, mode=0o755)
    cluster = planned(
        lab,
        servers=(pg1, pg2),
        synchronous="managed",
        sql={"user": WATCHER, "password_file": "/etc/failoverd/odd"},
        replication={"user": REPLICATOR, "password_file": "/etc/failoverd/odd-replication"},
        redirect=[{"command": {"argv": ["/etc/failoverd/redirect", "<i>", "$x"]}}],
    )
    pg1.wait_for_sql("select sync_state in ('sync', 'quorum') from pg_stat_replication", "t")
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], 30, "the dead-man switch is armed"
    )
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    cluster.assert_nothing_lost(cluster.pg2, enough=50)
    for line in cluster.daemon.log_text.splitlines():
        json.loads(line)
    assert lab.monitor.metric("failoverd_node_job", node="pg1", job="ok") == 1
    path = "/api/v1/clusters/main/incidents"
    latest = next(
        incident["id"]
        for incident in lab.monitor.get(path)["incidents"]
        if isinstance(incident["id"], int)
    )
    _, svg = lab.monitor.fetch(f"{path}/{latest}?format=svg")
    ET.fromstring(svg)
    for secret in (WATCHER_PASSWORD.strip(), REPLICATOR_PASSWORD.strip()):
        assert (
            secret not in cluster.daemon.log_text + lab.monitor.failoverd("report", "--full").stdout
        )
