"""What keeps `failoverd restart --reboot` from rebooting a host, or from going on to the next."""

import subprocess
from types import SimpleNamespace

import pytest

from failoverd.cli.rolling_restart_program import UNBROKEN_OUTPUT
from failoverd.cli.rolling_restart_reboot import failed_checks, monitor_advice, servers_beside
from failoverd.setup.hosts.shell import Shell


@pytest.mark.parametrize(("primary", "others"), [("a", ["a of cluster shop"]), ("b", [])])
def test_primary_of_another_cluster_prevents_a_reboot(primary, others):
    addresses = {"a": "192.0.2.11:5432", "b": "192.0.2.12:5432"}
    nodes = {name: {"address": address, "stop_warning": ""} for name, address in addresses.items()}
    clusters = [{"cluster": name, "primary": primary, "nodes": nodes} for name in ("main", "shop")]
    assert servers_beside(clusters, "main", "a") == others


@pytest.mark.parametrize(
    ("fields", "counts"),
    [
        ({}, False),
        ({"verdict": "fail"}, True),
        ({"verdict": "fail", "node": "pg3"}, False),
        ({"downgraded": True}, True),
        ({"overdue": True}, True),
    ],
)
def test_own_failure_counts_even_if_another_standby_could_take_over(fields, counts):
    result = {"check": "disk_space", "node": "pg2", "verdict": "warn", "sentence": "full"}
    result |= {"downgraded": False, "overdue": False, **fields}
    assert bool(failed_checks({"checks": [result]}, "pg2")) is counts


def test_reboot_of_the_monitor_is_not_called_safe_while_a_standby_is_away():
    status = {"primary": "pg2", "nodes": {"pg1": {"receiver": None}, "pg2": {"receiver": None}}}
    assert monitor_advice(SimpleNamespace(daemon=""), status).endswith("pg1 does not stream.")


def test_standby_for_which_another_clusters_commits_wait_prevents_a_reboot():
    nodes = {"a": {"address": "192.0.2.11:5432", "stop_warning": "commits would wait"}}
    clusters = [{"cluster": name, "primary": "b", "nodes": nodes} for name in ("main", "shop")]
    assert servers_beside(clusters, "main", "a") == ["a of cluster shop"]


def test_command_runs_to_its_end_after_its_terminal_is_lost():
    script = UNBROKEN_OUTPUT.format(command="seq 100000 && seq 100000 >&2 && exit 7")
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as shell:
        assert shell.stdout.readline() == b"1\n"
    assert shell.returncode == 7


def test_progress_meter_of_a_command_takes_one_line():
    lines = []
    assert Shell("").stream(r"printf '1 of 2\r2 of 2\r\ndone\n'", lines.append) == 0
    assert list(filter(None, lines)) == ["2 of 2", "done"]
