"""Faults that leave the primary running are in the verdict, and are notified."""

import pytest

from tests.lab.harness.checks.notifications import NOTIFY, notified
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.operators.check_command import results

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

MUCH_WAL = (
    "select count(pg_logical_emit_message(true, 'x', repeat('x', 1000)))"
    " from (select generate_series(1, 100000)) n"
)


def test_cut_off_synchronous_standby_is_notified_and_so_is_its_return(lab):
    cluster = planned(lab, rate=20, synchronous="managed", daemon={"notify": NOTIFY})
    cluster.wait_until(lambda: cluster.status()["verdict"]["level"] == "well", 60, "all is well")
    lab.part(cluster.pg1, cluster.pg2)
    cluster.wait_until(lambda: notified(lab)[1:], 40, "the fallback and the change are notified")
    assert "Too few standbys or keepers acknowledge commits in time." in notified(lab)[0]
    screen = lab.monitor.failoverd("status").stdout
    for text in (screen.splitlines()[0], notified(lab)[1]):
        assert "Commits are asynchronous. The standby pg2 is not streaming." in text
    assert "standby  not streaming" in screen
    assert lab.monitor.metric("failoverd_verdict", level="degraded") == 1

    lab.heal()
    cluster.wait_until(lambda: "All is well" in notified(lab)[-1], 120, "the return is notified")
    assert len(notified(lab)) == 3, notified(lab)


@pytest.mark.systemd
def test_full_disk_is_critical_before_and_after_the_failover(lab):
    """XFS would refuse writes while a few kilobytes are still free."""
    cluster = InstalledCluster.build(
        lab, kind=DebianServer.on("ext4"), settings={"rejoin_delay": "0s"}
    )
    primary = cluster.primary

    def output(command):
        return cluster.monitor.failoverd(command, check=False, timeout_s=60).stdout

    primary.data_disk.fill()
    primary.run(["sh", "-c", "cat /dev/zero >/var/lib/postgresql/dump"], check=False)
    cluster.wait_until(lambda: "has 0 bytes free" in output("status"), 15, "the disk is named")
    assert cluster.monitor.status()["verdict"]["level"] == "critical"

    primary.run(["psql", "-X", "-c", MUCH_WAL], user="postgres", check=False)
    cluster.wait_until(
        lambda: cluster.monitor.status()["primary"] != primary.name, 60, "it has failed over"
    )
    full = f"The disk of {primary.name} is nearly full."
    cluster.wait_until(lambda: full in output("status"), 60, "the old primary's disk is named")
    assert f"FAIL  main/{primary.name}: disk_space" in output("check")


@pytest.mark.systemd
@pytest.mark.timeout(900)
def test_check_has_no_note_after_ten_failovers(lab):
    limits = {"cooldown": "1ms", "max_per_day": 20}
    cluster = InstalledCluster.build(lab, settings={"failover": limits})
    for _ in range(10):
        old = cluster.primary
        cluster.kill_postmasters(old)
        cluster.wait_until(
            lambda old=old: cluster.status()["primary"] != old.name,
            RECOVERY_S,
            "it has failed over",
        )
        cluster.wait_until_recovered()
        cluster.wait_until_protected()
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )
    lines = cluster.monitor.failoverd("check", "--all", timeout_s=60).stdout.splitlines()
    assert [line for line in lines if line.startswith(("FAIL", "warn", "note", "?"))] == []
    assert "All is well" in lines[-1]


def test_read_only_database_and_bypassing_role_degrade_the_verdict_until_fixed(lab):
    cluster = planned(lab, rate=20, synchronous="managed")

    def first_line() -> str:
        return lab.monitor.failoverd("status").stdout.splitlines()[0]

    cluster.wait_until(lambda: "All is well" in first_line(), 60, "all is well")
    cluster.pg1.sql("create database shop")
    cluster.pg1.sql("alter database shop set default_transaction_read_only = true")
    cluster.pg1.sql("create role loader; alter role loader set synchronous_commit = off")
    problems = "A database is set read-only. Some commits bypass synchronous replication."
    cluster.wait_until(lambda: problems in first_line(), 30, "both are named")
    for name in ("writable_databases", "synchronous_commit"):
        cluster.pg1.run(
            ["sh", "-c", results(lab)[name, ""]["fix"].splitlines()[0]], user="postgres"
        )
    cluster.wait_until(lambda: "All is well" in first_line(), 30, "all is well again")
