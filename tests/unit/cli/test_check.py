"""`failoverd check` checks all clusters concurrently, and prints its results."""

import json
from threading import Barrier

from click.testing import CliRunner

from failoverd.cli.check import check_lines, verdict_of
from failoverd.cli.main import cli
from failoverd.config.load import load
from tests.support.config_files import SHORT
from tests.support.waiting_commands import healthy_status


def test_clusters_are_checked_concurrently_and_reported_in_order(tmp_path, monkeypatch):
    names = [f"c{number}" for number in range(50, 0, -1)]
    head, _, cluster = SHORT.partition("  main:")
    assert cluster
    config = tmp_path / "config.yaml"
    bodies = (cluster.replace("192.0.2.1", f"192.0.{number}.1") for number in range(50))
    config.write_text(
        head + "".join(f"  {name}:{item}" for name, item in zip(names, bodies, strict=True))
    )
    barrier = Barrier(len(names), timeout=20)

    async def check(name, _):
        barrier.wait()
        return {"ready": True, "checks": [], "of": name}

    monkeypatch.setattr(
        "failoverd.cli.context.load", lambda file, **_: load(file, check_files=False)
    )
    monkeypatch.setattr("failoverd.cli.check.check_without_daemon", check)
    result = CliRunner().invoke(cli, ["-c", str(config), "check", "--direct", "--json"])
    assert [item["of"] for item in json.loads(result.stdout)["clusters"].values()] == names
    assert result.exit_code == 0


def test_note_without_node_names_only_the_cluster():
    note = {"check": "keeper", "verdict": "pass", "node": "", "sentence": "streams", "note": True}
    note["timed_out"] = ""
    assert "note  main: streams" in check_lines("main", {"checks": [note]}, everything=False)


def test_verdict_does_not_deny_the_failure_of_a_standby():
    hazard = "The check ssh_login fails on pg3."
    result = {"check": "ssh_login", "verdict": "warn", "downgraded": True, "hazard": hazard}
    verdict, _ = verdict_of(healthy_status(), {"ready": True, "checks": [result]})
    assert verdict == f"No check of the whole cluster fails. {hazard}"


def test_last_line_is_the_verdict_if_a_check_fails(tmp_path, monkeypatch):
    config = tmp_path / "config.yaml"
    config.write_text(SHORT)
    passed = {"check": "sql", "verdict": "pass", "node": "", "sentence": "", "fix": ""}
    passed |= {"note": False, "timed_out": "", "downgraded": False, "hazard": ""}

    async def check(*_):
        return {"ready": False, "checks": [passed, {**passed, "check": "lag", "verdict": "fail"}]}

    monkeypatch.setattr(
        "failoverd.cli.context.load", lambda file, **_: load(file, check_files=False)
    )
    monkeypatch.setattr("failoverd.cli.check.check_without_daemon", check)
    result = CliRunner().invoke(cli, ["-c", str(config), "check", "--direct"])
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (1, "main: The check lag fails.")
