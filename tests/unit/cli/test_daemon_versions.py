"""The CLI works with the previous release's daemon, and refuses an older one."""

import json
import socketserver
import threading
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from failoverd.cli import waiting
from failoverd.cli.main import cli
from failoverd.cli.status import status_screen
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import failover
from tests.support.waiting_commands import as_previous_release, healthy_status


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs a command against a daemon which sends the given status."""
    statuses = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            reply = json.dumps({"clusters": statuses, "events": []}).encode()
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + reply)

    def invoke(line, status):
        statuses.append(status)
        return CliRunner().invoke(cli, ["--socket", socket, *line.split()])

    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=interrupt))
    socket = str(tmp_path / "s")
    with socketserver.UnixStreamServer(socket, Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield invoke
        server.shutdown()


@pytest.mark.parametrize("line", ["status", "status --watch", "list"])
def test_nodes_of_the_previous_release_are_shown(run, line):
    assert "standby  streaming" in run(line, as_previous_release(healthy_status())).stdout


@pytest.mark.parametrize("line", ["status", "status --json", "status --watch", "pause"])
def test_older_daemon_is_refused_with_the_command_that_restarts_it(run, line):
    status = healthy_status()
    del status["repair_steps"]
    result = run(line, status)
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.endswith("To restart it: systemctl restart failoverd\n")


def test_each_step_of_a_failover_is_shown_without_the_newer_fields():
    story = failover()
    for _, _, machine, _, now in story.steps:
        status = status_document("main", machine, now, story.policy)
        first_line = status_screen(status).splitlines()[0]
        assert status_screen(as_previous_release(status)).startswith(first_line)
