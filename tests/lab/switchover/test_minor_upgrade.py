"""`failoverd restart --run` replaces one real minor release of PostgreSQL with a later one."""

import sys
from pathlib import Path

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.majors import from_conda, programs_of_conda
from tests.lab.harness.hosts.server import HOME, DatabaseHost
from tests.lab.harness.operators.rolling_restart import (
    ROLLS_WITHIN_S,
    gaps,
    let_root_log_in,
    restart,
    restart_in_background,
    values,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

MAJOR, OLD_VERSION = 16, "16.9"


def install_privately(host: DatabaseHost, place: Path) -> None:
    """Give the host a writable copy of an installation, at the same path."""
    script = f"cp -a {place} {HOME}/programs; mount --bind {HOME}/programs {place}"
    host.run(["sh", "-ec", script], timeout_s=120)


def test_program_installs_a_minor_release_with_one_gap_and_failover_still_works(lab):
    old = from_conda(f"postgresql-{OLD_VERSION}", f"postgresql =={OLD_VERSION}")
    new = programs_of_conda(MAJOR)
    kind = type("Upgradable", (DatabaseHost,), {"read_only": (old, new), "bin_dir": f"{old}/bin"})
    pg1 = lab.database_host("pg1", "192.0.2.11", kind)
    pg2 = lab.database_host("pg2", "192.0.2.12", kind)
    for host in lab.servers:
        install_privately(host, old)
    pg1.initdb_primary()
    pg2.clone_from(pg1, slot="pg2")
    cluster = planned(lab, servers=(pg1, pg2), rate=5, synchronous="managed")
    let_root_log_in(cluster)
    new_version = pg1.run([new / "bin/postgres", "-V"]).stdout.split()[-1]
    assert values(lab.servers, "server_version") == {OLD_VERSION} != {new_version}
    # Like a package manager, this unlinks the files of the running server and writes new ones.
    install = f"cp -a --remove-destination {new}/bin {new}/lib {new}/share {old}"

    pg2.run(["sh", "-ec", install], timeout_s=120)
    plan = restart(cluster, "--if-pending", "--dry-run").stdout
    assert f"pg2 (for PostgreSQL {new_version})" in plan
    assert "pg1" not in plan

    cluster.ledger.stop()
    ledger = lab.app.start_ledger(lab.servers, rate=20, connect_timeout_s=20, write_timeout_s=60)
    command = restart_in_background(cluster, "--run", install, user="root")
    output, _ = command.communicate(timeout=ROLLS_WITHIN_S)
    sys.stdout.write(output)
    assert command.returncode == 0, output
    assert values(lab.servers, "server_version") == {new_version}
    ledger.wait_for(20)
    assert (ledger.check(pg2, enough=40).lost, gaps(ledger)) == ((), 1)
    assert "pg" not in restart(cluster, "--if-pending", "--dry-run").stdout

    wait_until_all_stream(cluster)
    cluster.wait_until(
        lambda: cluster.status()["coverage"]["crash"]["action"] == "failover",
        60,
        "it can fail over",
    )
    pg2.kill9_postmaster()
    cluster.wait_until(
        lambda: cluster.status()["primary"] == "pg1" and not pg1.in_recovery, 60, "pg1 takes over"
    )
