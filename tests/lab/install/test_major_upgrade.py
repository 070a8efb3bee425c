"""Runs the commands of docs/major-upgrade.md, from PostgreSQL 15 to 17, on hosts that boot."""

import itertools
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from tests.lab.harness.clusters.booted import CLIENT_SETTINGS, HBA, RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.faults.power_cuts import PowerCuts, add_users_own_lines
from tests.lab.harness.hosts.debian import wait_until_up
from tests.lab.harness.hosts.majors import prepare_for_pg_upgrade, programs_of_conda
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.hosts.powered import PGDG_UNIT, DebianServer, PgdgServer
from tests.lab.harness.hosts.server import (
    APPLICATION_ROLE,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SOCKET_DIR,
)
from tests.lab.harness.operators.templates import Team
from tests.lab.harness.programs import interrupted_command
from tests.support.written import block
from tests.systemd.machine import COMMAND

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(3600)]
with_and_without_keeper = pytest.mark.parametrize("keeper", [False, True], ids=["async", "keeper"])

OLD_DATA, NEW_DATA = "/var/lib/postgresql/15/main", "/var/lib/postgresql/17/main"
OLD_BIN, NEW_BIN = "/usr/lib/postgresql/15/bin", "/usr/lib/postgresql/17/bin"
NEW_UNIT = PGDG_UNIT.replace("15", "17").replace("Type=notify", "Type=simple")
"""conda-forge's server does not notify systemd."""
PLAIN_UPGRADE = f"""
cd
{NEW_BIN}/initdb -N -D $2 $({OLD_BIN}/pg_controldata $1 | sed -n 's/.*checksum version: *1/-k/p')
trap "cp $1/postgresql.conf $2/; grep -v failoverd $1/pg_hba.conf >$2/pg_hba.conf" EXIT
{NEW_BIN}/pg_upgrade --link --retain -b {OLD_BIN} -d $1 -D $2
"""
HAS_NEW_PRIVILEGE = "select pg_has_role('failoverd', 'pg_use_reserved_connections', 'usage')"
HEALTH_CHECK = r"exec 3<>/dev/tcp/$0/8008; printf 'GET /%s HTTP/1.0\r\n\r\n' $1 >&3; cat <&3"


def create_cluster(cluster: InstalledCluster) -> None:
    cluster.create_cluster()
    prepare_for_pg_upgrade(cluster.servers[0])


def build(lab, kind=DebianServer, **options) -> InstalledCluster:
    """Return a protected cluster on PostgreSQL 15, whose hosts also have version 17."""
    programs = programs_of_conda(17)
    units = {"lib/systemd/system/postgresql-17.service": NEW_UNIT}
    attributes = {"read_only": (programs,), "units": kind.units and kind.units | units}
    kind = type(kind.__name__, (kind,), attributes)
    cluster = InstalledCluster.build(lab, kind=kind, create=create_cluster, **options)
    for server in cluster.servers:
        server.run(["ln", "-s", programs, Path(NEW_BIN).parent])
    cluster.sync()
    return cluster


def run_page(host, words: str) -> str:
    """Run the page's block that has these words, and agree to its questions."""
    script = block("major-upgrade.md", words, __file__).replace("NEW_VERSION", "17")
    prelude = 'exec 2>&1; failoverd() { command failoverd "$@" --yes; }\n'
    result = host.run(["sh", "-ec", prelude + script], check=False, timeout_s=300)
    print(script, result.stdout[-3000:])  # noqa: T201
    assert result.returncode == 0, result.stdout
    return result.stdout


def upgrade_primary(cluster: InstalledCluster) -> None:
    run_page(cluster.monitor, "--upgrade")
    run_page(cluster.server("pg1"), "pg_upgradecluster")


def run_pg_upgrade(server, old=OLD_DATA, new=NEW_DATA, *, check=True) -> None:
    command = ["sh", "-ec", PLAIN_UPGRADE, "sh", old, new]
    server.run(command, user="postgres", timeout_s=200, check=check)


def run_setup_until(cluster: InstalledCluster, call: int | str):
    """Run `setup`, and kill it at that external call."""
    program = Path(interrupted_command.__file__).read_text()
    # The checkout's own interpreter is hidden on a booted host if it is below /tmp.
    python = ["sh", "-c", COMMAND.replace("-m failoverd ", ""), "python"]
    words = [*python, "-c", program, str(call), "0", "-c", CONFIG, "setup"]
    return cluster.monitor.run(words, check=False, timeout_s=200)


def advice(cluster: InstalledCluster) -> list[str]:
    cluster.wait_until(
        lambda: any(n["awaits_upgrade"] for n in cluster.status()["nodes"].values()),
        RECOVERY_S,
        "a probe",
    )
    outputs = [cluster.monitor.failoverd_output(command) for command in ("status", "check")]
    print(*outputs)  # noqa: T201
    return outputs


def assert_advises_only_setup(outputs: list[str]) -> None:
    for output in outputs:
        assert "failoverd setup" in output
        assert not re.search(
            "failoverd (accept|rebuild|rejoin)|  fenced|reinstall|exactly one", output
        )


def passes(server, check: str) -> bool:
    reply = server.run(["bash", "-c", HEALTH_CHECK, server.address, check], check=False)
    return "200 OK" in reply.stdout


def assert_upgraded(cluster: InstalledCluster) -> None:
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()
    assert not (cluster.monitor.etc / "unfinished.json").exists()
    assert not cluster.has_keeper or cluster.status()["keeper"]["set_aside"]
    assert "set_aside" not in [p["subject"] for p in cluster.status()["verdict"]["problems"]]
    for server in cluster.servers:
        assert server.sql(HAS_NEW_PRIVILEGE) == "t"
        assert server.sql("show server_version").startswith("17")
        assert (server.data / "PG_VERSION").read_text() == "15\n"
        assert server.run(["systemctl", "start", server.service], check=False).returncode != 0
        unit = server.run(["systemctl", "cat", server.service.replace("15", "17")]).stdout
        assert re.search(f"ExecStartPre=.*failoverd-start-gate .* {NEW_DATA}", unit)
        assert not list(server.path("/etc/systemd/system").rglob("failoverd-watcher*15*"))


def assert_balanced(cluster: InstalledCluster) -> None:
    cluster.wait_until(
        lambda: passes(cluster.primary, "primary"), RECOVERY_S, "the balancer admits writers"
    )
    cluster.wait_until(
        lambda: passes(cluster.standbys[0], "replica"), RECOVERY_S, "the balancer admits readers"
    )


def assert_survives_host_loss(cluster: InstalledCluster) -> None:
    primary = cluster.primary
    cluster.power_off(primary)
    cluster.wait_until_recovered()
    cluster.power_on(primary)
    primary.wait_for_systemd()
    cluster.wait_until_protected()
    assert cluster.primary is not primary


@pytest.mark.parametrize(
    "layout", [{}, {"defaults": True}, {"keeper": True}], ids=["async", "defaults", "keeper"]
)
def test_two_commands_upgrade_the_cluster(lab, layout):
    cluster = build(lab, **layout, setup_options=["--health-port", "8008"])
    pg1, configuration = cluster.server("pg1"), (cluster.monitor.etc / "config.yaml").read_text()
    began = time.time()
    run_page(cluster.monitor, "--upgrade")
    hold_s = time.time() - began
    refusal = cluster.monitor.failoverd_output("setup", "--yes", timeout_s=300)
    assert "the old server still runs" in refusal
    run_page(pg1, "pg_upgradecluster")
    assert not passes(pg1, "primary")
    outputs = advice(cluster)
    outputs.append(cluster.monitor.failoverd_output("diff"))
    assert "alter system" not in outputs[-1]
    assert "failoverd setup" in cluster.monitor.failoverd_output("accept", "pg1", "--yes")

    with ThreadPoolExecutor() as pool:
        began, setup = time.time(), pool.submit(run_page, cluster.monitor, "failoverd setup")
        cluster.wait_until(
            lambda: setup.done() or passes(pg1, "primary"),
            RECOVERY_S,
            "the balancer admits clients",
        )
        cluster.wait_for_writes()
        admission_s = time.time() - began
    print(f"{hold_s:.1f} s to hold applications, {admission_s:.1f} s to admit them")  # noqa: T201

    lines = [line for line in setup.result().splitlines() if line]
    assert lines[1].startswith("Applications are admitted to PostgreSQL 17 on pg1")
    assert setup.result().count("To be changed") == 1
    assert lines[-1].startswith("main: ")
    assert "room for only" not in setup.result()
    assert (cluster.monitor.etc / "config.yaml").read_text() == configuration
    assert_upgraded(cluster)
    assert_balanced(cluster)
    assert "already set up" in cluster.monitor.failoverd("setup", "--yes", timeout_s=120).stdout
    pg1.run(["sh", "-c", "pg_dropcluster 15 main && sync"])
    assert_survives_host_loss(cluster)
    assert_balanced(cluster)
    assert "received promote request" in cluster.monitor.failoverd_output("report", "--full")
    assert "major upgrade of pg1" in cluster.monitor.failoverd_output("history")
    undone = cluster.monitor.failoverd("setup", "--undo", "--yes", timeout_s=120)
    assert "the mask of postgresql@15-main.service" in undone.stdout
    assert undone.stdout.count(f"{OLD_DATA}, which may hold") == 1
    assert_advises_only_setup(outputs)


@with_and_without_keeper
def test_standby_takes_over_on_the_old_version(lab, keeper):
    cluster = build(lab, keeper=keeper)
    pg1, pg2 = cluster.servers
    upgrade_primary(cluster)
    restarted_at = float(pg1.sql("select extract(epoch from pg_postmaster_start_time())"))
    for words in (["failover"], ["confirm-fenced", "pg1", "--reason", "too early"]):
        assert cluster.monitor.failoverd(*words, "--yes", check=False).returncode == 1
    if not keeper:
        result = run_setup_until(cluster, "adopt")  # That request would admit applications.
        assert interrupted_command.KILLED in result.stderr, result.stdout + result.stderr
        assert pg1.run(["systemctl", "is-enabled", pg1.service], check=False).stdout == "masked\n"

    run_page(pg1, "pg_dropcluster")
    run_page(cluster.monitor, "confirm-fenced")

    cluster.wait_until_protected()
    assert cluster.primary is pg2
    assert all(commit.at > restarted_at for commit in cluster.lost_commits(cluster.ledger))
    assert_survives_host_loss(cluster)
    assert pg1.sql("show server_version").startswith("15")


def test_plain_pg_upgrade_with_configured_paths_a_tablespace_and_an_absent_standby(lab):
    paths = {"data_dir": OLD_DATA, "bin_dir": OLD_BIN, "service": "postgresql-15"}
    paths["socket_dir"] = SOCKET_DIR
    cluster = build(lab, PgdgServer, settings={"postgres": paths})
    other, primary = cluster.servers
    for server in cluster.servers:
        server.run(["mkdir", "/var/lib/postgresql/space"], user="postgres")
    other.sql("create tablespace space location '/var/lib/postgresql/space'")
    other.sql("create table spaced tablespace space as select 1")
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    cluster.monitor.failoverd("maintenance", "on", "pg2", "--upgrade", "--yes")
    earlier = cluster.ledger
    while lab.ledgers:  # The lab would take the return to timeline 1 for a second primary.
        lab.ledgers.pop().stop()
    primary.systemctl("stop", "postgresql-15")
    run_pg_upgrade(primary)
    primary.systemctl("start", "postgresql-17")
    wait_until_up(primary)
    cluster.power_off(other)

    first = cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=200)
    assert (first.returncode, "Not finished" in first.stdout) == (1, True), first
    cluster.ledger = lab.app.start_ledger(cluster.servers, **CLIENT_SETTINGS)
    cluster.power_on(other)
    other.wait_for_systemd()
    wait_until_up(other)
    outputs = advice(cluster)
    (cluster.monitor.etc / "unfinished.json").unlink()  # Another daemon's host would not have it.
    run_page(cluster.monitor, "failoverd setup")

    assert_upgraded(cluster)
    assert not earlier.lost_on(other)
    assert other.sql("table spaced") == "1"
    assert list(other.home.rglob("PG_15_*/*/*"))
    assert OLD_DATA not in (cluster.monitor.etc / "config.yaml").read_text()
    assert primary.run(["systemctl", "is-enabled", "postgresql-17"]).stdout == "enabled\n"
    assert "No automatic failover is possible" in outputs[0]
    assert_advises_only_setup(outputs)


def test_templated_files_get_their_new_lines_before_applications_are_admitted(lab):
    paths = {"data_dir": OLD_DATA, "bin_dir": OLD_BIN, "service": "postgresql-15"}
    cluster = build(lab, PgdgServer, settings={"postgres": paths | {"socket_dir": SOCKET_DIR}})
    pg1, _ = cluster.servers
    team = Team(cluster.monitor, f"{NEW_DATA}/pg_hba.conf")
    text = (cluster.monitor.etc / "config.yaml").read_text()
    team.configuration = {**yaml.safe_load(text), "templated": ["config.yaml", "pg_hba.conf"]}
    team.own_rules = HBA
    team.render([])
    team.runs("setup")
    run_page(cluster.monitor, "--upgrade")
    pg1.systemctl("stop", "postgresql-15")
    run_pg_upgrade(pg1)
    team.render([pg1])
    pg1.systemctl("start", "postgresql-17")
    wait_until_up(pg1)

    lines = team.is_refused("setup")
    assert {entry["file"] for entry in lines} == {"config.yaml", "pg_hba.conf"}
    team.adopt(lines, [pg1])
    team.runs("setup")
    assert_upgraded(cluster)
    assert not team.runs("setup")["changed"]


def test_failed_pg_upgrade_is_refused_and_the_old_server_returns(lab):
    cluster = build(lab, PgdgServer)
    pg1 = cluster.server("pg1")
    pg1.sql("create view outdated as select checkpoints_timed from pg_stat_bgwriter")
    run_page(cluster.monitor, "--upgrade")
    pg1.systemctl("stop", "postgresql-15")
    run_pg_upgrade(pg1, check=False)
    pg1.run(["sed", "-i", f"/ {APPLICATION_ROLE} /d", f"{NEW_DATA}/pg_hba.conf"], user="postgres")
    pg1.systemctl("start", "postgresql-17")
    wait_until_up(pg1)

    refusal = cluster.monitor.failoverd_output("setup", "--yes", timeout_s=300)
    assert "pg_upgrade has failed" in refusal

    pg1.systemctl("stop", "postgresql-17")
    pg1.systemctl("start", "postgresql-15")
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "healthy", RECOVERY_S, "the old server is seen"
    )
    cluster.monitor.failoverd("maintenance", "off", "pg1", timeout_s=120)
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()


def test_new_version_takes_over_the_unit_and_directory_and_one_standby_is_made_by_hand(lab):
    """Red Hat's own packages upgrade like this. A standby can also be upgraded with rsync."""
    cluster = build(lab, PgdgServer, standbys=2, settings={"synchronous": "managed"})
    (pg1, pg2, pg3), aside = cluster.servers, f"{OLD_DATA}-old"
    run_page(cluster.monitor, "--upgrade")
    pg1.systemctl("stop", "postgresql-15")
    pg3.systemctl("stop", "postgresql-15")
    for server in cluster.servers:
        unit = NEW_UNIT.replace(NEW_DATA, OLD_DATA)
        server.run(["tee", "/etc/systemd/system/postgresql-15.service"], input=unit)
        server.systemctl("daemon-reload")
    pg1.run(["mv", OLD_DATA, aside])
    run_pg_upgrade(pg1, aside, OLD_DATA)
    pg1.run(["cp", f"{aside}/postgresql.auto.conf", f"{aside}/pg_hba.conf", OLD_DATA])
    pg1.systemctl("start", "postgresql-15")
    wait_until_up(pg1)
    pg3.run(["mv", OLD_DATA, aside])
    source = f"host={pg1.address} user={REPLICATION_ROLE} application_name=pg3"
    copy = [f"{NEW_BIN}/pg_basebackup", "-NR", "-c", "fast", "-D", OLD_DATA, "-d", source]
    pg3.run(copy, user="postgres", env={"PGPASSWORD": REPLICATION_PASSWORD}, timeout_s=120)
    pg3.systemctl("start", "postgresql-15")
    wait_until_up(pg3)
    started_at = pg3.sql("select pg_postmaster_start_time()")

    first = cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=200)
    assert "but pg2 has no copy" in first.stdout, first
    cluster.wait_for_writes()
    pg2.run(re.search(r"(?m)^ +(mv .*)", first.stdout)[1].split())
    run_page(cluster.monitor, "failoverd setup")

    cluster.wait_until_protected()
    assert pg3.sql("select pg_postmaster_start_time()") == started_at
    assert pg2.sql("show server_version").startswith("17")
    cluster.assert_nothing_lost()


def test_setup_continues_after_it_and_the_daemon_are_killed(lab):
    """Each run gets one call further than the last, until one finishes."""
    cluster = build(lab, keeper=True, setup_options=["--health-port", "8008"])
    upgrade_primary(cluster)
    outputs = advice(cluster)
    for number in itertools.count(1, int(os.environ.get("EVERY_STEP_STRIDE", "1"))):
        result = run_setup_until(cluster, number)
        if interrupted_command.KILLED not in result.stderr:
            break
        cluster.monitor.systemctl("kill", "--signal=KILL", "failoverd")
        cluster.monitor.systemctl("reset-failed", "failoverd")
        cluster.monitor.systemctl("restart", "failoverd")
    print(f"finished before call {number}")  # noqa: T201
    assert (result.returncode, number > 3) == (0, True), result.stdout + result.stderr
    assert_upgraded(cluster)
    assert_balanced(cluster)
    assert_advises_only_setup(outputs)


def test_setup_continues_after_power_cuts(lab):
    cluster = build(lab, keeper=True)
    add_users_own_lines(cluster)
    upgrade_primary(cluster)

    def wait_for_primary():
        ready = [f"{OLD_BIN}/pg_isready"]
        cluster.wait_until(
            lambda: cluster.servers[0].run(ready, check=False).returncode == 0,
            RECOVERY_S,
            "pg1 runs",
        )
        cluster.wait_until(
            lambda: cluster.status()["state"] != "starting", RECOVERY_S, "the daemon runs"
        )

    # test_power_cut_at_every_step.py cuts at each of these writes, in setup, add and a rebuild.
    shared = (
        r"libexec|sudoers|\.ssh|failoverd-(watcher|shutdown)|start-gate|main\.failoverd"
        r"|pg2 /etc/postgresql/N/main/(?!.*start\.conf)"
    )
    cuts = PowerCuts(cluster, sampled=shared)
    status, output = cuts.repeat("setup", "--yes", after_boot=wait_for_primary)

    assert status == 0, output
    assert any(cuts.points.values())
    assert_upgraded(cluster)
