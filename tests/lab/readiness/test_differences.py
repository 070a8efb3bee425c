"""`check` and `diff` report how a standby differs from the primary."""

import json

import pytest

from tests.lab.harness.clusters.installations import is_switched_over
from tests.lab.harness.clusters.with_rejoin import REPLICATION, planned, wait_until_all_stream
from tests.lab.harness.faults.standby_differences import complaints
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.hosts.server import APPLICATION_ROLE, MONITOR_ROLE, REPLICATION_ROLE
from tests.lab.harness.network import NETWORK

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

ON_BOTH = f"""local all all peer
host all {MONITOR_ROLE},{REPLICATION_ROLE},{APPLICATION_ROLE} {NETWORK} scram-sha-256
host replication {REPLICATION_ROLE} {NETWORK} scram-sha-256
"""
OF_THE_SHOP = f"host shop shop {NETWORK} scram-sha-256"
SECRET = "hunter2"


def shop_logs_in(lab, host):
    command = [f"{host.bin_dir}/psql", "-X", "-h", host.address, "-U", "shop", "-c", "select 1"]
    return lab.app.run(command, env={"PGPASSWORD": "word"}, check=False).returncode == 0


def failoverd(lab, *words):
    return lab.monitor.failoverd(*words, check=False, timeout_s=100)


def checks(lab):
    return json.loads(failoverd(lab, "check", "--json").stdout)["clusters"][CLUSTER]["checks"]


@pytest.mark.campaign
def test_application_access_rules_and_other_differences_are_reported_but_do_not_disqualify(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    pg1.sql("create role shop login password 'word'; create database shop owner shop")
    for host, rules in ((pg1, f"{ON_BOTH}{OF_THE_SHOP}\n"), (pg2, ON_BOTH)):
        (host.data / "pg_hba.conf").write_text(rules)
        host.reload()
    cluster = planned(lab, servers=servers, rate=20)
    assert shop_logs_in(lab, pg1)
    assert not shop_logs_in(lab, pg2)

    # The daemon notices a reload without being asked.
    pg2.configure({"timezone": "CET", "full_page_writes": "off", "work_mem": "8MB"})
    pg2.configure({"archive_cleanup_command": f"true {SECRET}"})
    pg2.reload()
    cluster.wait_until(
        lambda: "timezone is CET" in json.dumps(cluster.status()), 120, "the daemon has noticed"
    )

    check, diff = failoverd(lab, "check"), failoverd(lab, "diff", "pg2")
    assert (check.returncode, diff.returncode) == (1, 1)
    *lines, verdict = check.stdout.splitlines()
    assert "A standby differs from the primary: see `failoverd diff`." in verdict
    (failure,) = [line for line in lines if "breaking_differences" in line]
    assert failure.startswith("FAIL  main/pg2:")
    assert OF_THE_SHOP in failure
    assert "warn  main/pg2: risky_differences: full_page_writes is off, but on" in check.stdout
    assert (
        "note  main/pg2: the standby differs from the primary in archive_cleanup_command"
        in check.stdout
    )
    assert "note  work_mem\n        pg1: 4MB\n        pg2: 8MB\n" in diff.stdout
    assert "cluster_name" not in diff.stdout
    documents = [failoverd(lab, "diff", "--json", *more).stdout for more in ((), ("--direct",))]
    assert json.loads(documents[0]) == json.loads(documents[1])
    assert '"key": "cluster_name"' in documents[0]
    shown = "".join([check.stdout, diff.stdout, *documents, cluster.daemon.log_text])
    assert SECRET not in shown
    assert "replicator's word" not in shown
    assert "unknown node pg9" in failoverd(lab, "diff", "pg9").stderr
    assert "pg1 is the primary" in failoverd(lab, "diff", "pg1").stderr

    (standby,) = json.loads(documents[0])["standbys"].values()
    (rule,) = [item for item in standby["differences"] if item["key"] == f"pg_hba:{OF_THE_SHOP}"]
    pg2.run(["sh", "-ec", f"PATH={pg2.bin_dir}:$PATH; {rule['fix']}"], user="postgres")
    cluster.wait_until(lambda: shop_logs_in(lab, pg2), 30, "the printed fix admits the application")

    settings = {"replication": REPLICATION, "rejoin_delay": "0s"}
    lab.monitor.write_config(servers, accept_differences=["full_page_*"], **settings)
    lab.monitor.failoverd("reload")
    (remaining,) = [line for line in complaints(cluster) if "_differences" in line]
    assert remaining.startswith("fail pg2: breaking_differences: timezone is CET, but UTC")
    assert OF_THE_SHOP not in remaining
    assert "ok    full_page_writes: accepted" in failoverd(lab, "diff").stdout

    pg1.kill9_postmaster()
    cluster.wait_until_failed_over(60)
    assert shop_logs_in(lab, pg2)


@pytest.mark.campaign
def test_number_of_checks_is_the_same_right_after_a_switchover(lab):
    cluster = planned(lab, rate=20, failover={"cooldown": "0s"})
    before = checks(lab)
    assert not [check for check in before if check["note"]]
    is_switched_over(cluster)
    after = checks(lab)
    assert sorted(check["check"] for check in after) == sorted(check["check"] for check in before)
    wait_until_all_stream(cluster)
    not_passing = [
        {check["check"] for check in results if check["verdict"] != "pass"} - {"login_shell"}
        for results in (before, checks(lab))
    ]
    assert not_passing[0] == not_passing[1]
