"""`check` names faults that would show only after a promotion, and reports name their effects."""

import json
import os
import re
import subprocess
import time

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.majors import host_of
from tests.lab.harness.hosts.server import DATA_DIR, HOME, REPLICATION_PASSWORD, REPLICATION_ROLE
from tests.lab.harness.operators.check_command import results

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


def warnings(lab) -> str:
    """Return the text of every check that warns or fails."""
    bad = [r for r in results(lab).values() if r["verdict"] in ("warn", "fail")]
    return "\n".join(f"{r['check']} {r['node']}: {r['sentence']} {r['fix']}" for r in bad)


def report_with(cluster, text: str) -> str:
    """Wait until the latest report contains the text, and return the report."""

    def report() -> str:
        return cluster.monitor.failoverd("report").stdout

    cluster.lab.add_evidence(report)
    cluster.wait_until(lambda: text in report(), 45, f"the report says {text!r}")
    return report()


CONFIG = f"{HOME}/pgbackrest.conf"
PGBACKREST = ["pgbackrest", f"--config={CONFIG}", "--stanza=main"]
REPOSITORY = f"""[global]
repo1-path={HOME}/repository
log-level-file=off
lock-path=/tmp/pgbackrest
compress-type=lz4
[main]
pg1-socket-path=/run/postgresql
"""


def configure_pgbackrest(host, path: str, more: str = "") -> None:
    text = f"{REPOSITORY}pg1-path={path}\n{more}"
    host.run(["sh", "-c", f"cat >{CONFIG}"], user="postgres", input=text)


def test_standby_whose_archive_command_cannot_work_is_named(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    for host, path in ((pg1, DATA_DIR), (pg2, f"{HOME}/14/main")):
        configure_pgbackrest(host, path)
        command = " ".join([*PGBACKREST, "--no-archive-async", "archive-push", "%p"])
        host.configure({"archive_mode": "on", "archive_command": command})
        host.pg_ctl_stop()
        host.start()
    pg1.run([*PGBACKREST, "stanza-create"], user="postgres")
    pg1.run([*PGBACKREST, "check"], user="postgres")
    # A copy of the repository stands in for shared storage.
    subprocess.run(["cp", "-a", pg1.home / "repository", pg2.home], check=True)
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=(pg1, pg2), rate=20)
    assert "archiver pg2: as the primary this node could not archive WAL" in warnings(lab)
    configure_pgbackrest(pg2, DATA_DIR, "repo1-path=/nowhere\n")  # the wrong repository
    assert "archiver pg2" in warnings(lab)
    configure_pgbackrest(pg2, DATA_DIR, f"pg2-host={pg1.address}\npg2-path={DATA_DIR}\n")
    assert "archiver" not in warnings(lab)
    configure_pgbackrest(pg2, f"{HOME}/14/main")

    pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    report_with(cluster, "pg2 cannot archive WAL")


@pytest.mark.parametrize("dbname", ["", "dbname=postgres"])
def test_failover_slot_counts_only_if_the_standby_has_it(lab, dbname):
    kind = host_of(17, programs_only=True)
    pg1 = lab.database_host("pg1", "192.0.2.11", kind)
    pg2 = lab.database_host("pg2", "192.0.2.12", kind)
    pg1.initdb_primary(
        {"wal_level": "logical", "hot_standby_feedback": "on", "sync_replication_slots": "on"}
    )
    pg2.clone_from(pg1, slot="pg2")
    conninfo = f"host={pg1.address} user={REPLICATION_ROLE} application_name=pg2 {dbname}"
    for host in (pg1, pg2):
        line = f"*:*:*:{REPLICATION_ROLE}:{REPLICATION_PASSWORD}\n"
        host.run(["sh", "-c", f"umask 077; cat >{HOME}/.pgpass"], user="postgres", input=line)
    pg2.sql(f"alter system set primary_conninfo = '{conninfo} passfile={HOME}/.pgpass'")
    pg2.pg_ctl_stop()
    pg2.start()
    pg2.wait_until_streaming()
    pg1.sql("select pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)")
    cluster = planned(lab, servers=(pg1, pg2), rate=20)

    def is_synchronized() -> bool:
        pg1.sql("select pg_log_standby_snapshot()")
        pg1.sql("select count(*) from pg_logical_slot_get_changes('cdc', null, null)")
        return pg2.sql("select temporary from pg_replication_slots where slot_name = 'cdc'") == "f"

    if dbname:
        cluster.wait_until(is_synchronized, 90, "pg2 has the slot")
        cluster.wait_until(
            lambda: "cdc survives a crash" in warnings(lab), 30, "check sees the copy"
        )
        assert "drops the logical slot" not in warnings(lab)
    else:
        assert "drops the logical slot cdc" in warnings(lab)

    pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    if dbname:
        assert "logical slot cdc" not in report_with(cluster, "pg2 has the replication slots")
    else:
        report = report_with(cluster, "pg2 lacks pg1's replication slot cdc")
        assert "Lost: nothing" not in report


USE_XIDS = """set synchronous_commit = off;
do $$ begin for n in 1..20000 loop perform pg_current_xact_id(); commit; end loop; end $$"""


def test_unused_slot_on_standby_that_holds_back_vacuum_is_named(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    for host in (pg1, pg2):
        host.configure({"hot_standby_feedback": "on", "wal_receiver_status_interval": "1s"})
        host.reload()
    reports = lab.database_host("reports", "192.0.2.14")
    lab.servers.remove(reports)
    reports.clone_from(pg2, slot="reports")
    pg2.wait_for_sql("select xmin is not null from pg_replication_slots", "t")
    reports.pg_ctl_stop()
    planned(lab, servers=(pg1, pg2), rate=20)
    pg1.sql(USE_XIDS)
    pg2.wait_for_sql("select max(age(xmin)) >= 20000 from pg_replication_slots", "t")
    sentence = results(lab)["slots", "pg2"]["sentence"]
    assert "slot reports is unused" in sentence
    assert "holds back vacuum" in sentence


BREAK_LLVM = """
llvm=$(ldd "$0/../lib/llvmjit.so" | awk '/libLLVM/ {print $3}')
: >/opt/empty
mount --bind /opt/empty "$(readlink -f "$llvm")"
"""


def test_library_that_standby_cannot_load_is_named(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg2.run(["sh", "-ec", BREAK_LLVM, pg2.bin_dir])
    planned(lab, servers=(pg1, pg2), rate=20)
    result = results(lab)["breaking_differences", "pg2"]
    assert result["verdict"] == "fail"
    assert "the library llvmjit works on the primary, but not on the standby" in result["sentence"]
    assert "libLLVM" in result["sentence"]


def test_short_table_is_named_and_its_only_copy_is_not_rewound(lab):
    pg1, pg2 = lab.pair(synchronous=True)
    pg1.sql("create table invoices as select generate_series(1, 100000) as n")
    pg1.sql("vacuum freeze analyze invoices; checkpoint")
    end = pg1.sql("select pg_current_wal_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg2.pg_ctl_stop()
    path = pg1.sql("select pg_relation_filepath('invoices')")
    os.truncate(pg2.data / path, 100 * 8192)
    pg2.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=(pg1, pg2), rate=20)
    assert "of postgres.public.invoices" in warnings(lab)
    intact = (pg1.data / path).read_bytes()

    lab.monitor.failoverd("failover", "--to", "pg2", "--yes", timeout_s=90)
    cluster.wait_until_failed_over()
    report = report_with(
        cluster, "of postgres.public.invoices, of which pg1 may have the only copy"
    )
    assert "Lost: nothing" not in report
    cluster.wait_until(
        lambda: "is kept stopped" in cluster.status()["nodes"]["pg1"]["job_detail"],
        30,
        "it is held",
    )
    time.sleep(5)  # A retry would come at once.
    assert (pg1.data / path).read_bytes() == intact
    assert pg1.postmaster is None
    assert "fix: failoverd rebuild pg1" in lab.monitor.failoverd("check", check=False).stdout
    assert "but it lacks" in lab.monitor.failoverd("status", check=False).stdout

    lab.monitor.failoverd("rebuild", "pg1", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)


def test_standby_without_signal_file_is_named_and_takes_over(lab):
    can_be_turned_off(lab)
    cluster = planned(lab, rate=20, **BY_COMMAND)
    (cluster.pg2.data / "standby.signal").unlink()
    assert "other_role pg2: standby.signal is missing" in warnings(lab)

    lose_host(cluster)
    cluster.wait_until(lambda: cluster.ledger.commits[-1].node == "pg2", 45, "pg2 serves")
    report_with(cluster, "pg2 was not compared with pg1")


def test_cluster_has_no_note_when_fresh_or_after_a_failover_in_each_direction(lab):
    cluster = planned(lab, rate=20, failover={"cooldown": "0s", "max_per_day": 100})

    def remarks() -> set[tuple[str, str]]:
        checks = results(lab).values()
        assert [check["sentence"] for check in checks if check["note"]] == []
        return {(c["check"], c["verdict"]) for c in checks if c["verdict"] in ("warn", "fail")}

    fresh = remarks()
    for _ in range(2):
        old = cluster.status()["primary"]
        cluster.server(old).kill9_postmaster()
        cluster.wait_until(
            lambda old=old: cluster.status()["primary"] not in (old, None), 60, "it has failed over"
        )
        wait_until_all_stream(cluster)
        report_with(cluster, f"has no table or index that is shorter than on {old}")
        cluster.wait_until(lambda: cluster.status()["readiness"]["ready"], 60, "it is ready again")
        assert remarks() - {("login_shell", "warn")} <= fresh


KNOW_NAMES = """
{ cat /etc/hosts; echo 192.0.2.99 "$@"; } >/opt/hosts
mount --bind /opt/hosts /etc/hosts
"""
REMOTES = """
create extension postgres_fdw;
create server a foreign data wrapper postgres_fdw options (host 'billing.test,both.test');
create server b foreign data wrapper postgres_fdw options (host 'tls.test', hostaddr '192.0.2.99');
create server c foreign data wrapper postgres_fdw options (host 'gone.test');
create subscription d connection 'password=''a host=secret.test b'' host = ''orders.test'''
  publication p with (connect = false);
create subscription e connection 'postgresql://ann:secret.test@stock.test:5433/shop'
  publication p with (connect = false);
"""


def test_publisher_or_foreign_server_that_standby_cannot_resolve_is_named(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    names = [f"{name}.test" for name in ("billing", "orders", "stock", "both", "tls", "secret")]
    pg1.run(["sh", "-ec", KNOW_NAMES, "sh", *names])
    pg2.run(["sh", "-ec", KNOW_NAMES, "sh", "both.test"])
    pg1.sql(REMOTES)
    planned(lab, servers=(pg1, pg2), rate=20)
    document = json.loads(lab.monitor.failoverd("diff", "--json", check=False).stdout)
    failures = re.findall(r'"key": "host:([^"]+)"', json.dumps(document))
    assert failures == names[:3]
    assert "the host name billing.test works on the primary, but not" in warnings(lab)
