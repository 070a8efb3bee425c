"""Servers run by Debian's postgresql-common, which keeps their configuration in /etc."""

from __future__ import annotations

import pytest

from tests.lab.harness.cluster import watched
from tests.lab.harness.debian import CLUSTER, ETC, DebianHost, DebianWithoutSystemd
from tests.lab.harness.nobody_left import old_primary_takes_writes_again
from tests.lab.harness.planned import planned, wait_until_all_stream

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

DEBIAN = {"pg1": {"postgres": {"debian_cluster": CLUSTER}}}


class HostOfSeveralClusters(DebianHost):
    """A host whose server owner may stop the umbrella unit of all clusters."""

    service = "postgresql"
    wants = f"{DebianHost.wants} dbus.service"


def word_of(host):
    lines = host.run(["cat", f"{ETC}/start.conf"]).stdout.splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def gives_up_after_no_candidate_is_left(lab, w):
    """Fence pg1, lose the only candidate, and verify that pg1 restarts with its configuration."""
    old_primary_takes_writes_again(lab, w, w.pg1.kill9_all)
    assert w.pg1.sql("show config_file") == f"{ETC}/postgresql.conf"


def test_an_old_primary_of_debians_is_disabled_and_not_even_a_boot_starts_it(lab):
    w = watched(lab, rate=50, kind=DebianHost, nodes=DEBIAN, rejoin="manual")
    w.pg1.kill9_postmaster()
    w.wait_until_failed_over()
    w.wait(lambda: "pg1 is kept down (" in w.daemon.log_text, 30, "pg1 was told to stay down")
    assert f"pg1 is kept down (disabled in {ETC}/start.conf" in w.daemon.log_text
    assert word_of(w.pg1) == ["disabled"]
    refused = w.pg1.run(["pg_ctlcluster", "15", "main", "start"], check=False)
    assert "Cluster is disabled" in refused.stderr
    w.pg1.reboot(lab.network)
    w.wait(lambda: w.status()["nodes"]["pg1"]["host"] == "ok", 20, "its host answers again")
    assert w.pg1.postmaster is None
    w.pg1.run(["sh", "-c", f"echo auto >{ETC}/start.conf"])
    w.pg1.start()
    assert w.pg1.in_recovery
    w.ledger.wait_for(20)
    assert w.ledger.check(w.pg2, enough=20).lost == ()


@pytest.mark.campaign
def test_a_unit_that_runs_other_clusters_too_is_refused_and_never_stopped(lab):
    servers = lab.pair(synchronous=False, kind=HostOfSeveralClusters)
    servers[0].run(["pg_createcluster", "15", "other", "-p", "5433", "--start"])
    named = {"pg1": {"postgres": {"service": "postgresql"}}}
    w = planned(lab, servers=servers, rate=50, nodes=named)
    rows = lab.monitor.failoverd("check", check=False).stdout.splitlines()
    (told,) = [row for row in rows if "which a failover would stop too" in row]
    assert told.startswith("FAIL")
    assert "postgresql@15-main" in told
    other = ["cat", "/var/lib/postgresql/15/other/postmaster.pid"]
    before = w.pg1.run(other).stdout
    lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
    wait_until_all_stream(w)
    assert w.pg1.run(other).stdout == before
    assert w.pg1.run(["systemctl", "is-enabled", "postgresql"]).stdout.strip() == "enabled"


@pytest.mark.campaign
def test_its_unit_starts_it_again_where_a_failover_is_taken_back(lab):
    w = watched(lab, rate=50, kind=DebianHost, nodes=DEBIAN, rejoin="manual")
    gives_up_after_no_candidate_is_left(lab, w)
    w.wait(lambda: w.pg1.show("ActiveState") == "active", 20, "its unit is active")


@pytest.mark.campaign
def test_without_systemd_pg_ctlcluster_starts_it_again_with_its_configuration(lab):
    w = watched(lab, rate=50, kind=DebianWithoutSystemd, nodes=DEBIAN, rejoin="manual")
    gives_up_after_no_candidate_is_left(lab, w)


@pytest.mark.campaign
def test_what_is_printed_for_a_human_stops_a_server_of_debians(lab):
    w = watched(lab, rate=50, kind=DebianWithoutSystemd, nodes=DEBIAN, rejoin="manual")
    lab.drop(lab.monitor, w.pg1, 22)
    w.pg1.sigstop_all()
    advice = lab.monitor.wait_for_state("blocked", 60)["blocked"]["advice"]
    typed = advice.partition("data directory: ")[2].partition("),")[0]
    assert typed.endswith("; sudo pg_ctlcluster 15 main stop -m immediate")
    w.pg1.sigcont_all()
    # This host has no sudo rules, so run the commands as root.
    w.pg1.run(["sh", "-c", typed.replace("sudo ", "")])
    assert w.pg1.postmaster is None
