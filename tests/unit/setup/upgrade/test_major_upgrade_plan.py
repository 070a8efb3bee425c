"""`setup` accepts only a server that pg_upgrade has made, and updates the configured paths."""

from dataclasses import replace

import pytest

from failoverd.setup.editing.config_edit import read_configuration
from failoverd.setup.hosts.findings import Server
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.planning.plan import cluster_of
from failoverd.setup.upgrade.major_upgrade_plan import plan_upgrade, upgraded_primary
from failoverd.setup.upgrade.old_version import with_new_paths
from tests.support.inspected_hosts import host, lines, query_result

OLD = Server("/15/data", "/15/bin", unit="postgresql-15", debian_cluster="15/main")
UPGRADED = query_result(system_identifier="8", version=170002, passwords={"failoverd": "secret"})
NEW = {"data_dir": "/17/data", "bin_dir": "/17/bin", "unit": "postgresql-17", "sql": UPGRADED}
TEXT = """\
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}
      pg2: {host: 192.0.2.12}
"""


def primary(servers, text=TEXT):
    return upgraded_primary(host("pg1", servers), "pg1", cluster_of(text), "7", OLD)


def edited(tmp_path, text, **own):
    file = tmp_path / "config.yaml"
    file.write_text(text)
    new = primary(lines(**NEW)).server
    return with_new_paths(
        read_configuration(file, None), {"pg1": new, "pg2": replace(new, **own)}, "pg1"
    )


@pytest.mark.parametrize(
    ("servers", "problem"),
    [
        (lines(**NEW) + lines(port=5433), "the old server still runs"),
        (lines(**NEW, port=5433), "no server runs on port 5432"),
        (lines(**NEW | {"sql": UPGRADED | {"passwords": {}}}), "not an upgraded copy"),
        (lines(**NEW | {"sql": UPGRADED | {"in_recovery": True}}), "not an upgraded copy"),
        (lines(**NEW | {"unit": ""}), "outside systemd"),
        (lines(**NEW, failed_upgrade="/log"), "pg_upgrade has failed"),
    ],
    ids=["both", "port", "empty", "standby", "pg_ctl", "failed"],
)
def test_server_that_cannot_take_over_is_refused(servers, problem):
    with pytest.raises(SetupError, match=problem):
        primary(servers)


@pytest.mark.parametrize("command", ["/15/bin/pg_ctl", "pg_ctlcluster, '15', main"])
def test_start_command_of_the_old_version_is_refused(command):
    with pytest.raises(SetupError, match=r"names /?15"):
        primary(lines(**NEW), TEXT + f"    postgres: {{start_command: [{command}, start]}}\n")


def test_standby_that_was_copied_without_standby_signal_is_refused():
    hosts = {"pg2": host("pg2", lines(**NEW))}
    with pytest.raises(SetupError, match="pg2 also runs the upgraded cluster as a primary"):
        plan_upgrade(None, primary(lines(**NEW)), hosts, {"pg2": OLD}, (), is_held=True)


def test_standby_that_was_made_by_hand_keeps_its_own_directory(tmp_path):
    text = TEXT + "    postgres: {data_dir: /15/data}\n"
    cluster = edited(tmp_path, text, data_dir="/own").cluster
    assert str(cluster.postgres.data_dir) == "/17/data"
    assert str(cluster.nodes["pg2"].postgres.data_dir) == "/own"


def test_configuration_without_paths_is_not_edited(tmp_path):
    assert edited(tmp_path, TEXT).steps == []


def test_configured_paths_are_replaced_and_comments_are_kept(tmp_path):
    text = TEXT.replace("12}", "12, postgres: {data_dir: /15/data, service: postgresql-15}}")
    text += "    postgres:\n      bin_dir: /15/bin  # from PGDG\n"
    assert edited(tmp_path, text).after == text.replace("15", "17")


def test_node_without_a_host_program_gets_its_paths_written(tmp_path):
    cluster = edited(tmp_path, TEXT + "    ssh: {user: root}\n").cluster
    assert str(cluster.nodes["pg2"].postgres.data_dir) == "/17/data"
