"""A file that the daemon does not run with is validated, and never passes for the daemon's."""

import json
import os
import signal

import pytest
import yaml
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.client import TimedOut, ask
from failoverd.cli.daemon_link import Link
from failoverd.cli.main import cli
from tests.cluster.harness.demo_pair import demo_daemon

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def live():
    with demo_daemon() as (_, _, config):
        yield config


def run(file, *words):
    return CliRunner().invoke(cli, ["-c", str(file), *words], catch_exceptions=False)


@pytest.fixture
def candidate(live, tmp_path):
    """Return a function that writes a copy of the live file, with more keys in two sections."""

    def write(cluster=(), daemon=()):
        document = yaml.safe_load(live.read_text())
        document["clusters"]["demo"].update(cluster)
        document["daemon"].update(daemon)
        (file := tmp_path / "candidate").write_text(yaml.safe_dump(document))
        return file

    return write


def comparison(file):
    result = run(file, "check", "--config-only", "--json")
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)["running"]


def test_copy_of_the_live_file_has_no_differences(live, candidate):
    nothing = {"differences": [], "needs_restart": False, "reload_refusal": None}
    assert comparison(candidate()) == {"file": str(live), **nothing}


def test_change_of_a_cluster_needs_only_a_reload(candidate):
    lines = run(candidate({"synchronous_count": 1}), "check", "--config-only").stdout.splitlines()
    expected = ["  clusters.demo.synchronous_count: (not set) -> 1", "A reload would apply them."]
    assert lines[-2:] == expected


def test_change_of_the_daemon_section_needs_a_restart_and_hides_secrets(candidate):
    notify = [{"webhook": {"url": "https://example.com/s3cr3t"}}]
    running = comparison(candidate(daemon={"notify": notify}))
    key = "daemon.notify.0.webhook.url"
    assert running["differences"] == [
        {"key": key, "running": None, "candidate": "(hidden)", "needs_restart": True}
    ]
    assert (running["needs_restart"], running["reload_refusal"]) == (True, None)


@pytest.mark.campaign
def test_missing_secret_file_would_refuse_a_reload_but_leaves_the_file_valid(candidate, tmp_path):
    running = comparison(candidate({"sql": {"password_file": f"{tmp_path}/none"}}))
    assert f"{tmp_path}/none cannot be read" in running["reload_refusal"]


def test_file_that_exceeds_the_usual_request_limit_is_compared(candidate):
    file = candidate()
    file.write_text(file.read_text() + "# A long comment.\n" * 10_000)
    assert comparison(file)["differences"] == []


@pytest.mark.parametrize("line", ["reload", "set a.b=1 --yes"])
def test_command_for_another_file_does_not_reach_the_daemon(live, candidate, line):
    result = run(candidate(), *line.split())
    assert (result.exit_code, result.stdout) == (3, "")
    assert f"runs with {live}" in result.stderr


@pytest.mark.parametrize("line", ["status", "history"])
def test_copy_of_the_file_still_leads_other_commands_to_the_daemon(live, candidate, line):
    result = run(candidate(), *line.split())
    assert result.exit_code == 0
    assert f"runs with {live}" in result.stderr


@pytest.mark.campaign
def test_check_of_another_file_probes_the_nodes_itself(candidate):
    output = run(candidate(), "check").stdout
    assert "checked directly from this host" in output
    assert "systemctl start failoverd" not in output


def test_daemon_that_was_too_slow_to_name_its_file_is_not_asked_later(live, candidate, monkeypatch):
    monkeypatch.setattr(context, "IDENTIFY_S", 0.2)
    process = Link(context.Context(str(live), None, None)).process_id()
    command = context.Context(str(candidate()), None, None, reports_on_file=True)
    os.kill(process, signal.SIGSTOP)
    try:
        daemon = command.daemon
    finally:
        os.kill(process, signal.SIGCONT)
    with pytest.raises(TimedOut):
        ask(daemon, "GET", "/api/v1/clusters")


def test_link_to_the_live_file_reaches_the_daemon(live, tmp_path):
    (link := tmp_path / "link").symlink_to(live)
    assert run(link, "status").exit_code == 0
