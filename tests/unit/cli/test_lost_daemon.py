"""A daemon that goes away in the middle of a command causes a message, and no traceback."""

import contextlib
import json
import socket
import threading
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from failoverd.cli import check
from failoverd.cli.client import TimedOut, Unreachable
from failoverd.cli.context import Context
from failoverd.cli.daemon_link import Link
from failoverd.cli.main import cli
from failoverd.config.load import load
from tests.support.config_files import SHORT
from tests.support.status_source import Source


@pytest.fixture
def files(tmp_path, monkeypatch):
    config, address = tmp_path / "config.yaml", tmp_path / "socket"
    config.write_text(f"{SHORT}\ndaemon: {{state_dir: {tmp_path}, control_socket: {address}}}\n")
    monkeypatch.setattr(
        "failoverd.cli.context.load", lambda file, **_: load(file, check_files=False)
    )
    return SimpleNamespace(config=str(config), address=str(address))


@contextlib.contextmanager
def daemon_that_leaves(files, last_request, last_words=b""):
    """Answer on the control socket until this request arrives, and exit after `last_words`."""
    status = Source().status("main")
    answers = {
        "GET /api/v1/configuration": {"file": files.config, "identity": []},
        "GET /api/v1/clusters": {"clusters": [status]},
        "POST /api/v1/clusters/main/check": {"ready": True, "checks": [], "objectives": []},
    }

    def serve():
        while True:
            with listener.accept()[0] as connection:
                request = connection.recv(65536).decode().partition(" HTTP/")[0]
                if request == last_request:
                    listener.close()
                    connection.sendall(last_words)
                    return
                body = json.dumps(answers[request]).encode()
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body))
                connection.sendall(body)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.settimeout(20)
        listener.bind(files.address)
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        yield
        thread.join()


@pytest.mark.parametrize(
    "last_request", ["POST /api/v1/clusters/main/check", "GET /api/v1/clusters/main"]
)
@pytest.mark.parametrize(
    "last_words", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"], ids=["silent", "cut"]
)
def test_check_that_loses_the_daemon_exits_with_3(files, last_request, last_words):
    with daemon_that_leaves(files, last_request, last_words):
        result = CliRunner().invoke(cli, ["-c", files.config, "check", "--results-only"])
    assert result.exit_code == 3, result.exception
    assert f"no daemon answers on {files.address}" in result.stderr


def test_check_reports_a_daemon_that_fails_to_give_the_status(files):
    refusal = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 3\r\n\r\n503"
    with daemon_that_leaves(files, "GET /api/v1/clusters/main", refusal):
        result = CliRunner().invoke(cli, ["-c", files.config, "check"])
    assert "(HTTP 503); see its log" in result.stderr


def test_check_that_gets_no_answer_in_time_exits_with_4(files, monkeypatch):
    monkeypatch.setattr(check, "_status_of_daemon", lambda _: {"main": Source().status("main")})
    monkeypatch.setattr(check, "CHECK_S", 0.1)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(files.address)
        listener.listen()
        monkeypatch.setattr(Context, "daemon", files.address)
        result = CliRunner().invoke(cli, ["-c", files.config, "check"])
    assert result.exit_code == 4, result.exception


@pytest.mark.parametrize(("error", "exit_status"), [(Unreachable, 3), (TimedOut, 4)])
def test_any_command_reports_a_lost_daemon(files, monkeypatch, error, exit_status):
    @click.command()
    def careless():
        raise error("the daemon is gone")

    monkeypatch.setitem(cli.commands, "careless", careless)
    result = CliRunner().invoke(cli, ["-c", files.config, "careless"])
    assert (result.exit_code, result.stderr) == (exit_status, "the daemon is gone\n")


def test_process_id_of_a_lost_daemon_is_reported_like_any_other_request(files):
    with pytest.raises(Unreachable, match="no daemon answers"):
        Link(Context(files.config, files.address, None)).process_id()
