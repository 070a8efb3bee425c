"""The daemon's HTTP interface and command line, on real servers and without root."""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
import yaml

from failoverd.demo.postgres import wait_for
from tests.cluster.harness.demo_pair import demo_daemon
from tests.support.monitored import samples
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long


class Running:
    """A running daemon, with a way to run CLI commands against it."""

    def __init__(self, daemon, config, place) -> None:
        self.daemon = daemon
        self.config = config
        self.place = place

    def failoverd(self, *arguments, stdin=subprocess.DEVNULL):
        return subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(self.config), *arguments],
            capture_output=True, text=True, stdin=stdin, timeout=60, check=False,
        )  # fmt: skip


@pytest.fixture(scope="module")
def running():
    with demo_daemon() as (daemon, _, config):
        yield Running(daemon, config, config.parent)


def test_status_shows_roles_lag_and_the_failover_candidate(running):
    shown = running.failoverd("status")
    assert shown.returncode == 0, shown.stderr

    def is_well():
        return "demo: All is well: pg1 is the primary." in running.failoverd("status").stdout

    wait_until(is_well, 60, "all is well", interval_s=1)
    shown = running.failoverd("status")
    assert "If pg1 crashed, pg2 would take over." in shown.stdout
    document = json.loads(running.failoverd("status", "--json").stdout)
    assert document["primary"] == "pg1"
    assert document["nodes"]["pg2"]["role"] == "standby"
    assert document["nodes"]["pg2"]["lag_bytes"] is not None
    assert document["nodes"]["pg1"]["slots"] == []


@pytest.mark.campaign
def test_status_watch_prints_each_state_change_to_a_pipe(running):
    command = [sys.executable, "-m", "failoverd", "-c", str(running.config), "status", "--watch"]
    with subprocess.Popen([*command, "--json"], stdout=subprocess.PIPE, text=True) as watching:
        try:
            states = [json.loads(watching.stdout.readline())["clusters"][0]["state"]]
            for action in ("pause", "resume"):
                running.failoverd(action)
                while states[-1] == {"pause": "watching", "resume": "paused"}[action]:
                    status = json.loads(watching.stdout.readline())
                    states.append(status["clusters"][0]["state"])
        finally:
            watching.send_signal(signal.SIGINT)
    assert states[0] == states[-1] == "watching"
    assert "paused" in states
    assert watching.returncode == 0


def test_check_passes_if_a_failover_would_work(running):
    results = []

    def passes():
        results[:] = [running.failoverd("check")]
        return results[0].returncode == 0

    wait_until(passes, 60, "check passes", evidence=lambda: results[0].stdout, interval_s=1)
    (checked,) = results
    assert ": valid, 1 cluster" in checked.stdout
    assert "FAIL" not in checked.stdout


def test_readiness_and_worst_case_outage_appear_in_status_and_metrics(running):
    wait_for(
        lambda: running.daemon.status().get("readiness", {}).get("ready"),
        "readiness has been checked",
        timeout_s=60,
    )
    shown = running.failoverd("status").stdout
    assert "failoverd check: warn: " in shown and "fail: " not in shown
    metrics = running.daemon.get("/metrics")
    assert 'failoverd_ready_check{cluster="demo",check="streaming"} 1.0' in metrics
    assert (
        'failoverd_recovery_time_objective_seconds{cluster="demo",fault="isolated"} +Inf' in metrics
    )
    assert "Worst-case outage" not in running.place.joinpath("daemon.log").read_text()


@pytest.mark.campaign
def test_pause_lasts_until_resume_and_both_are_recorded_as_events(running):
    assert running.failoverd("pause", "--reason", "new switch").returncode == 0
    assert running.daemon.status()["state"] == "paused"
    assert "(new switch)" in running.failoverd("status").stdout
    again = running.failoverd("pause")
    assert again.returncode == 0
    assert "is already paused by" in again.stdout
    assert "FAIL  demo: failover_possible" in running.failoverd("check").stdout
    assert running.failoverd("resume").returncode == 0
    assert "fail: " not in running.failoverd("status").stdout
    assert running.daemon.status()["state"] == "watching"
    request = urllib.request.Request(
        f"{running.daemon.url}/api/v1/events", headers={"Accept": "application/json"}
    )
    with urllib.request.urlopen(request, timeout=10) as answer:
        events = json.load(answer)["events"]
    # On a busy machine, a slow probe adds events of its own.
    *_, pause = (item for item in events if "requested a pause" in item["sentence"])
    assert (pause["state"], events[-1]["state"]) == ("paused", "watching")


@pytest.mark.campaign
def test_pause_with_a_duration_expires(running):
    assert running.failoverd("pause", "--for", "1s").returncode == 0
    wait_for(lambda: running.daemon.status().get("state") == "watching", "it has resumed")
    assert running.failoverd("pause", "--for", "1 fortnight").returncode == 2


def test_dry_run_names_the_candidate_and_changes_nothing(running):
    shown = running.failoverd("failover", "--dry-run")
    assert shown.returncode == 0
    assert "pg2 is promoted" in shown.stdout
    assert running.daemon.status()["state"] == "watching"


def test_failover_without_a_terminal_requires_yes(running):
    refused = running.failoverd("failover")
    assert refused.returncode == 1
    assert "--yes" in refused.stderr
    assert running.daemon.status()["primary"] == "pg1"


def test_failover_to_an_unknown_node_is_refused(running):
    refused = running.failoverd("failover", "--to", "pg9", "--yes")
    assert refused.returncode == 1
    assert "unknown node 'pg9'" in refused.stderr


def test_confirm_fenced_is_refused_if_the_primary_is_healthy(running):
    refused = running.failoverd("confirm-fenced", "pg1", "--reason", "because", "--yes")
    assert refused.returncode == 1
    assert "pg1 is healthy" in refused.stderr


@pytest.mark.campaign
def test_reload_rejects_an_invalid_configuration_and_keeps_watching(running):
    assert running.failoverd("reload").returncode == 0
    text = running.config.read_text()
    running.config.write_text(text.replace("transport: local", "transport: pigeon"))
    refused = running.failoverd("reload")
    assert refused.returncode == 1
    assert "transport" in refused.stderr
    running.config.write_text(text)
    assert running.daemon.status()["state"] == "watching"


@pytest.mark.campaign
def test_check_warns_about_configuration_changes_until_they_are_reloaded(running):
    text = running.config.read_text()
    document = yaml.safe_load(text)
    document["clusters"]["demo"].setdefault("failover", {})["cooldown"] = "7m"
    running.config.write_text(yaml.safe_dump(document))
    output = running.failoverd("check").stdout
    assert "has changes that are not in effect yet\n      fix: failoverd reload" in output
    assert running.failoverd("reload").returncode == 0
    wait_until(
        lambda: "reload" not in running.failoverd("status").stdout, 5, "the warning is gone",
        interval_s=0.5,
    )  # fmt: skip
    assert "warn  demo: reload" not in running.failoverd("check").stdout
    running.config.write_text(text)
    assert running.failoverd("reload").returncode == 0


def test_history_and_report_without_incidents(running):
    assert "No incidents yet" in running.failoverd("history").stdout
    assert running.failoverd("report").returncode == 1


def test_http_routes_report_health_clusters_and_roles(running):
    get = running.daemon.get
    assert json.loads(get("/healthz"))["ok"]
    assert json.loads(get("/readyz"))["ok"]
    assert [item["cluster"] for item in json.loads(get("/api/v1/clusters"))["clusters"]] == ["demo"]
    assert json.loads(get("/api/v1/clusters/demo/incidents")) == {"incidents": []}
    assert get("/api/v1/clusters/none") is None
    assert json.loads(get("/clusters/demo/nodes/pg1/primary"))["ok"]
    assert json.loads(get("/replica/pg2"))["ok"]
    assert get("/primary/pg2") is None
    assert "failoverd_state" in get("/metrics")
    assert "pg1 is the primary" in get("/")


def test_metrics_include_state_transitions_before_they_occur(running):
    metrics = samples(running.daemon.get("/metrics"))
    transitions = {
        (s.labels["from_state"], s.labels["to_state"])
        for s in metrics
        if s.name == "failoverd_state_transitions_total"
    }
    assert {
        ("suspect", "fencing"),
        ("fencing", "blocked"),
        ("confirming", "settling"),
    } <= transitions
    states = {s.labels["state"]: s.value for s in metrics if s.name == "failoverd_state"}
    assert sum(states.values()) == 1


def test_control_socket_and_journal_have_restrictive_permissions(running):
    assert (running.place / "control.sock").stat().st_mode & 0o777 == 0o660
    for file in (running.place / "state").iterdir():
        if file.is_file():
            assert file.stat().st_mode & 0o077 == 0, file


def test_password_is_not_in_log_status_or_process_arguments(running):
    password = (running.place / "monitor-password").read_text().strip()
    shown = (running.place / "daemon.log").read_text()
    shown += running.daemon.get("/api/v1/clusters") + running.failoverd("status", "--json").stdout
    assert password not in shown
    arguments = Path(f"/proc/{running.daemon.process.pid}/cmdline").read_bytes()
    assert password.encode() not in arguments


@pytest.mark.campaign
def test_second_daemon_on_the_same_state_directory_is_refused(running):
    second = running.failoverd("run")
    assert second.returncode == 1
    assert "in use by another failoverd" in second.stdout


@pytest.mark.campaign
def test_cli_without_a_daemon_names_the_socket_and_the_start_command(tmp_path):
    result = subprocess.run(
        [sys.executable, "-m", "failoverd", "--socket", str(tmp_path / "none"), "status"],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert result.returncode == 3
    assert str(tmp_path / "none") in result.stderr
    assert "systemctl start failoverd" in result.stderr


@pytest.mark.campaign
def test_invalid_configuration_exits_with_78_and_a_hint(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text("clusters: {main: {nodes: {a: {hots: x}}}}\n")
    for command in ("run", "check"):
        result = subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(config), command],
            capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert result.returncode == 78
        assert "did you mean host?" in result.stderr
        assert "Traceback" not in result.stderr


@pytest.mark.campaign
def test_global_options_work_before_and_after_the_command(running):
    config = str(running.config)
    for arguments in (
        ["-c", config, "status"],
        ["status", "-c", config],
        ["status", f"--config={config}"],
    ):
        result = subprocess.run(
            [sys.executable, "-m", "failoverd", *arguments],
            capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert result.returncode == 0, result.stderr
    for arguments in (("status", "--json"), ("pause",)):
        refused = running.failoverd(*arguments, "--cluster", "other")
        assert refused.returncode == 1
        assert "unknown cluster other; the clusters are demo" in refused.stderr


def test_mistyped_command_is_a_usage_error_with_a_hint():
    result = subprocess.run(
        [sys.executable, "-m", "failoverd", "statsu"], capture_output=True, text=True, check=False
    )
    assert result.returncode == 2
    assert "status" in result.stderr


def test_cli_does_not_import_slow_libraries_at_startup():
    program = (
        "import sys; from failoverd.cli.main import cli\n"
        "slow = {'asyncpg', 'asyncssh', 'aiohttp', 'pydantic', 'prometheus_client',"
        " 'cryptography', 'asyncio', 'failoverd.core.diagnosis'}\n"
        "print(sorted(slow & set(sys.modules)))"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == "[]"


@pytest.mark.parametrize("major", [13, 15, 16, 18])
@pytest.mark.campaign
def test_grants_are_least_privilege_for_each_version(major):
    environment = {**os.environ}
    result = subprocess.run(
        [sys.executable, "-m", "failoverd", "grants", "--version", str(major)],
        capture_output=True, text=True, check=True, env=environment,
    )  # fmt: skip
    assert "GRANT pg_monitor" in result.stdout
    assert "SUPERUSER" not in result.stdout
    assert ("pg_use_reserved_connections" in result.stdout) == (major >= 16)


@pytest.mark.campaign
def test_schema_command_prints_json():
    result = subprocess.run(
        [sys.executable, "-m", "failoverd", "schema"], capture_output=True, text=True, check=True
    )
    assert json.loads(result.stdout)["$schema"]
