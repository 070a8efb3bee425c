"""Readiness checks on real servers: each detects its fault and passes after the printed fix."""

import datetime as dt
import json
import os
import shutil
import subprocess
import sys

import pytest
import yaml

from failoverd.demo import postgres
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.demo_pair import demo_pair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]


class Checked:
    """Runs `failoverd check` on a pair of servers without a daemon."""

    def __init__(self, pair, config) -> None:
        self.pair = pair
        self.config = config
        self.servers = {server.name: server for server in pair.servers}

    def failoverd(self, *arguments):
        return subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(self.config), *arguments],
            capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=110, check=False,
        )  # fmt: skip

    def checks(self):
        """Return the findings that did not pass, keyed by check name and node."""
        result = self.failoverd("check", "--json")
        document = json.loads(result.stdout)["clusters"]["demo"]
        failed = any(finding["verdict"] == "fail" for finding in document["checks"])
        assert result.returncode == int(failed), result.stdout + result.stderr
        return {
            (finding["check"], finding["node"]): finding
            for finding in document["checks"]
            if finding["verdict"] != "pass"
        }

    def verdict(self, check, node):
        finding = self.checks().get((check, node))
        return "pass" if finding is None else finding["verdict"]

    def becomes(self, verdict, check, node):
        """Wait until the check has this verdict and return its finding.

        Reloads are asynchronous.
        """
        last = []

        def has_verdict():
            last.append(self.checks().get((check, node), {"verdict": "pass"}))
            return last[-1]["verdict"] == verdict

        what = f"{check} of {node} is {verdict}"
        wait_until(has_verdict, 90, what, evidence=lambda: f"but {last[-1]}")
        return last[-1]

    def sql(self, node, *statements):
        for statement in statements:
            postgres.sql(self.servers[node], statement)

    def paste(self, fix):
        """Run each line of a printed fix in a shell on the node that it names."""
        for line in fix.splitlines():
            (node,) = [name for name in self.servers if f"# on {name}" in line]
            server = self.servers[node]
            environment = {
                **postgres.clean_environment(),
                "PATH": f"{server.binaries.directory}:{os.environ['PATH']}",
                "PGHOST": str(server.socket_dir),
                "PGPORT": str(server.port),
                "PGUSER": "postgres",
                "PGDATABASE": "postgres",
                "PGDATA": str(server.data_dir),
            }
            result = subprocess.run(
                [*server.become, "sh", "-ec", line],
                env=environment, capture_output=True, text=True, timeout=60, check=False,
            )  # fmt: skip
            assert result.returncode == 0, (line, result.stderr)

    def detect_and_fix(self, check, node, verdict="fail"):
        finding = self.becomes(verdict, check, node)
        self.paste(finding["fix"])
        self.becomes("pass", check, node)
        return finding


@pytest.fixture(scope="module")
def checked():
    with demo_pair() as (_, pair, config, _):
        yield Checked(pair, config)


def test_healthy_pair_has_no_failures(checked):
    result = checked.failoverd("check")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "FAIL" not in result.stdout
    assert "checks (--all lists them)" in result.stdout
    result = checked.failoverd("check", "--all")
    assert "pass  demo/pg1, pg2: identity" in result.stdout
    assert (
        "rto   demo: worst-case outage if the primary crashes, but its host stays up:"
        in result.stdout
    )
    assert "no automatic failover if the primary's host fails" in result.stdout


@pytest.mark.campaign
def test_demo_configuration_ignores_other_managers_on_this_machine(checked, tmp_path):
    manager = shutil.copy(shutil.which("sleep"), tmp_path / "repmgrd")
    with subprocess.Popen([manager, "600"]) as process:
        try:
            assert checked.verdict("other_manager", "pg1") == "pass"
        finally:
            process.kill()


@pytest.mark.campaign
def test_missing_grant_is_detected_and_fixed_by_the_printed_sql(checked):
    checked.sql("pg1", "revoke pg_monitor from failoverd;")
    finding = checked.detect_and_fix("privileges", "pg1")
    assert "pg_monitor (to see replication" in finding["sentence"]


@pytest.mark.campaign
def test_wrong_application_name_is_detected_and_fixed(checked):
    conninfo = postgres.sql(checked.servers["pg2"], "show primary_conninfo;").strip()
    other = conninfo + " application_name=walreceiver"
    checked.sql(
        "pg2",
        f"alter system set primary_conninfo = {sql_literal(other)};",
        "select pg_reload_conf();",
    )
    finding = checked.detect_and_fix("primary_conninfo", "pg2", verdict="warn")
    assert "this standby's application_name is walreceiver" in finding["sentence"]


@pytest.mark.campaign
def test_slot_missing_on_the_primary_fails_the_streaming_check(checked):
    checked.sql("pg2", "alter system set primary_slot_name = 'pg2';", "select pg_reload_conf();")
    # The standby notices the missing slot only when it reconnects.
    checked.sql("pg1", "select pg_terminate_backend(pid) from pg_stat_replication;")
    checked.becomes("fail", "streaming", "pg2")
    checked.sql("pg1", "select pg_create_physical_replication_slot('pg2', true);")
    checked.becomes("pass", "streaming", "pg2")
    assert checked.verdict("slots", "pg2") == "pass"


@pytest.mark.campaign
def test_standby_left_frozen_is_detected_and_fixed(checked):
    checked.sql(
        "pg2",
        "alter system set primary_slot_name = 'failoverd_frozen_3';",
        "select pg_reload_conf();",
    )
    finding = checked.detect_and_fix("streaming", "pg2")
    assert "an earlier failover left it disconnected" in finding["sentence"]


@pytest.mark.campaign
def test_rejected_local_superuser_connection_is_detected(checked):
    hba = checked.servers["pg2"].data_dir / "pg_hba.conf"
    before = hba.read_text()
    hba.write_text("local all postgres reject\n" + before)
    checked.paste("psql -h 127.0.0.1 -c 'select 1' || pg_ctl reload   # on pg2")
    finding = checked.becomes("fail", "local_sql", "pg2")
    assert "Unix socket" in finding["sentence"]
    hba.write_text(before)
    checked.paste("pg_ctl reload   # on pg2")
    checked.becomes("pass", "local_sql", "pg2")


@pytest.mark.campaign
def test_synchronous_setting_that_would_block_commits_after_failover_is_detected(checked):
    checked.sql(
        "pg2", "alter system set synchronous_standby_names = 'pg1';", "select pg_reload_conf();"
    )
    checked.detect_and_fix("synchronous", "pg2", verdict="warn")


@pytest.mark.campaign
def test_standby_setting_lower_than_the_primarys_is_detected_and_fixed(checked):
    """PostgreSQL pauses replay on such a standby. The printed fix lets it continue."""
    standby = checked.servers["pg2"]
    checked.sql("pg1", "alter system set max_connections = 130;")
    postgres.stop(checked.servers["pg1"], "fast")
    servers.start(checked.servers["pg1"])
    finding = checked.becomes("fail", "equal_settings", "pg2")
    assert "then restart PostgreSQL" in finding["fix"]
    checked.paste(finding["fix"])
    postgres.stop(standby, "fast")
    servers.start(standby)
    postgres.wait_until_streaming(*checked.pair.servers)
    checked.becomes("pass", "equal_settings", "pg2")


@pytest.mark.parametrize(
    ("section", "key", "value", "check"),
    [
        ("postgres", "bin_dir", "/usr/share", "server_tools"),
        ("failover", "rto", "1s", "rto"),
    ],
)
@pytest.mark.campaign
def test_configuration_mistake_fails_the_check(checked, section, key, value, check):
    before = checked.config.read_text()
    document = yaml.safe_load(before)
    document["clusters"]["demo"].setdefault(section, {})[key] = value
    try:
        checked.config.write_text(yaml.safe_dump(document))
        result = checked.failoverd("check", "--json")
        output = result.stdout + result.stderr
        assert result.returncode != 0, output
        assert check in output or key in output
    finally:
        checked.config.write_text(before)


@pytest.mark.campaign
def test_swapped_data_directories_are_detected(checked):
    before = checked.config.read_text()
    pg1_dir, pg2_dir = (str(server.data_dir) for server in checked.pair.servers)
    try:
        checked.config.write_text(before.replace(pg1_dir, "OTHER").replace(pg2_dir, pg1_dir))
        checked.config.write_text(checked.config.read_text().replace("OTHER", pg2_dir))
        findings = checked.checks()
        assert findings["identity", "pg1"]["verdict"] == "fail"
        # The fix is printed by the `identity` check, so `fence_rungs` does not fail as well.
        assert findings["fence_rungs", "pg1"]["verdict"] == "unknown"
        assert pg1_dir in findings["identity", "pg1"]["fix"]
    finally:
        checked.config.write_text(before)


@pytest.mark.campaign
def test_expiring_password_is_detected_and_fixed(checked):
    tomorrow = dt.datetime.now(dt.UTC) + dt.timedelta(days=1)
    checked.sql("pg1", f"alter role failoverd valid until '{tomorrow}';")
    assert (
        "role failoverd expires" in checked.detect_and_fix("privileges", "pg1", "warn")["sentence"]
    )


@pytest.mark.campaign
def test_invalidated_slot_of_a_backup_server_is_detected_and_fixed(checked):
    advance = "select pg_logical_emit_message(false, 't', ''), pg_switch_wal();"
    checked.sql(
        "pg1",
        "select pg_create_physical_replication_slot('vault', true);",
        "alter system set max_slot_wal_keep_size = '48MB';",
        "alter system set wal_keep_size = 0;",
        "select pg_reload_conf();",
    )
    primary, standby = checked.pair.servers
    status = "select wal_status from pg_replication_slots where slot_name = 'vault';"
    while postgres.sql(primary, status) != "lost":
        checked.sql("pg1", advance, "checkpoint;")
        end = postgres.sql(primary, "select pg_current_wal_lsn();")
        received = f"select pg_last_wal_receive_lsn() >= '{end}';"
        wait_until(lambda q=received: postgres.sql(standby, q) == "t", 30, "the standby has it")
    resets = (f"alter system reset {n};" for n in ("max_slot_wal_keep_size", "wal_keep_size"))
    checked.sql("pg1", *resets, "select pg_reload_conf();")
    assert "was invalidated" in checked.detect_and_fix("wal_consumers", "pg1", "warn")["sentence"]
