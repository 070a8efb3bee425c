"""Replication logins that would fail are found while the old connections still stream."""

import time

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import HOME, REPLICATION_PASSWORD, REPLICATION_ROLE, quoted
from tests.lab.harness.lab import make_synchronous
from tests.lab.harness.operators.check_command import becomes, results

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

QUORUM = "ANY 1 (pg1, pg2, pg3)"
OWN_PASSWORD = "the standby's own word"


def with_quorum(servers):
    make_synchronous(servers[0], QUORUM)
    for standby in servers[1:]:
        standby.sql(f"alter system set synchronous_standby_names = '{QUORUM}'")
        standby.sql("select pg_reload_conf()")
    return servers


@pytest.mark.campaign
def test_changed_replication_password_fails_the_check(lab):
    cluster = planned(lab, servers=with_quorum(lab.trio()), rate=20)
    becomes(lab, "pass", "replication_login", "pg3")
    cluster.pg1.sql(f"alter role {REPLICATION_ROLE} password 'another one'")
    result = becomes(lab, "fail", "replication_login", "pg3")
    assert f'password authentication failed for user "{REPLICATION_ROLE}"' in result["sentence"]
    assert "commits on pg2 would then hang" in result["sentence"]
    output = lab.monitor.failoverd("check", "--direct", check=False, timeout_s=100).stdout
    assert "main/pg1: rejoin_login: this node cannot log in to pg2 and pg3" in output
    assert REPLICATION_PASSWORD not in output + cluster.daemon.log_text
    assert (
        cluster.pg1.sql("select count(*) from pg_stat_replication where state = 'streaming'") == "2"
    )


@pytest.mark.campaign
def test_standby_whose_password_file_names_only_the_old_primary_gets_the_replication_role(lab):
    servers = pg1, pg2, pg3 = lab.trio()
    pg1.sql(f"create role streamer login replication password {quoted(OWN_PASSWORD)}")
    for host in servers:
        with (host.data / "pg_hba.conf").open("a") as rules:
            rules.write("host replication streamer 192.0.2.0/24 scram-sha-256\n")
        host.reload()
    line = f"{pg1.address}:5432:replication:streamer:{OWN_PASSWORD}\n"
    pg3.run(["sh", "-c", f"umask 077; cat >{HOME}/.pgpass"], user="postgres", input=line)
    conninfo = f"host={pg1.address} user=streamer application_name=pg3"
    pg3.sql(f"alter system set primary_conninfo = '{conninfo}'; select pg_reload_conf()")
    pg1.wait_for_sql(
        "select state from pg_stat_replication where usename = 'streamer'", "streaming"
    )
    never = {"pg3": {"priority": "never"}}
    cluster = planned(lab, servers=with_quorum(servers), rate=20, nodes=never, rejoin="manual")

    sentence = becomes(lab, "warn", "replication_login", "pg3")["sentence"]
    assert "cannot log in to pg2" in sentence
    assert "no password supplied" in sentence
    assert "would make the standby log in as the `replication` role" in sentence

    pg1.kill9_postmaster()
    cluster.wait_until_failed_over()  # The commit on pg2 needs pg3, because pg1 stays down.
    senders = "select usename, application_name from pg_stat_replication where state = 'streaming'"
    assert pg2.sql(senders) == f"{REPLICATION_ROLE}|pg3"
    cluster.wait_until(
        lambda: "its own credentials failed" in lab.monitor.failoverd("report").stdout,
        30,
        "the report names the change of credentials",
    )
    assert (
        REPLICATION_PASSWORD not in lab.monitor.failoverd("report").stdout + cluster.daemon.log_text
    )
    assert REPLICATION_PASSWORD not in pg3.server_log_text


@pytest.mark.campaign
def test_address_that_pg_hba_conf_lacks_behind_nat_is_reported_with_its_rule(lab):
    cluster = planned(lab, rate=20)
    rules = (
        "table ip translate { chain input { type nat hook input priority 100;"
        f" ip saddr {cluster.pg1.address} tcp dport 5432 snat to 198.51.100.11; }}; }}\n"
    )
    cluster.pg2.run(["nft", "-f", "-"], input=rules)
    cluster.pg2.run(["ip", "route", "add", "198.51.100.11", "via", cluster.pg1.address])
    result = becomes(lab, "warn", "rejoin_login", "pg1")
    assert "198.51.100.11" in result["sentence"]
    assert "198.51.100.11" in lab.monitor.failoverd("switchover", "--dry-run").stdout
    assert result["fix"].endswith("# on pg2 as postgres")
    cluster.pg2.run(["sh", "-ec", result["fix"]], user="postgres")
    becomes(lab, "pass", "rejoin_login", "pg1")
    lab.monitor.failoverd("switchover", "--yes", timeout_s=150)
    wait_until_all_stream(cluster)


@pytest.mark.campaign
def test_check_reports_a_firewall_between_standbys_in_time_while_a_node_is_unreachable(lab):
    pg1, pg2, pg3 = lab.trio()
    planned(lab, servers=(pg1, pg2, pg3), rate=20)
    lab.drop(pg3, pg2, 5432)
    assert "timeout expired" in becomes(lab, "warn", "replication_login", "pg3")["sentence"]

    def duration_s():
        began = time.monotonic()
        lab.monitor.failoverd("status", check=False)
        overhead_s = time.monotonic() - began
        began = time.monotonic()
        results(lab)
        return time.monotonic() - began - overhead_s

    lab.heal()
    lab.link_down(pg3)
    becomes(lab, "pass", "rejoin_login", "pg2")
    assert min(duration_s(), duration_s()) < 10
