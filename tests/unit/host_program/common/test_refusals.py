"""The installed program reports each refusal to syslog and to `failoverd check`."""

import os
import shlex
import socket
import subprocess

import pytest

from failoverd.clock import monotonic, wall
from failoverd.survey.probes import look_at_host_readiness
from failoverd.transport.local import LocalHost
from tests.support import readiness
from tests.support.installed_program import install
from tests.support.scripted_failover import PG1

AUTH_WARNING = b"<36>"


@pytest.fixture
def program(tmp_path):
    return install(tmp_path, {"data_dir": "/nowhere/data"})


def environment(program, request):
    return {
        "PATH": os.environ["PATH"],
        "SSH_CONNECTION": "192.0.2.1 40000 192.0.2.11 22",
        "SSH_ORIGINAL_COMMAND": request,
    }


def forced_command_host(program):
    class ForcedCommandHost(LocalHost):
        """Runs the installed program in place of each command, as sshd does."""

        def _words(self, timeout_s, *shell):
            request = shlex.join(super()._words(timeout_s, *shell))
            variables = [f"{name}={value}" for name, value in environment(program, request).items()]
            return ("env", *variables, str(program))

    return ForcedCommandHost(PG1, monotonic)


def test_refusal_is_logged_with_the_client_address_and_without_the_request(program):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        syslog.bind(str(program.parent / "log"))
        syslog.settimeout(10)
        result = subprocess.run(
            [program], env=environment(program, "echo secret"), capture_output=True, check=False
        )
        message = syslog.recv(4096)
    assert result.returncode == 126
    assert message.startswith(AUTH_WARNING)
    assert message.endswith(
        b" failoverd-host: refused a request from 192.0.2.1: not a failoverd request"
    )


def test_session_that_is_closed_unused_is_not_logged_as_a_refusal(program):
    request = environment(program, "timeout -k 2 5 sh -s")
    result = subprocess.run([program], env=request, input=b"", capture_output=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (126, b"", b"")


async def test_check_shows_the_reason_even_if_syslog_is_not_running(program):
    host = forced_command_host(program)
    look, _ = await look_at_host_readiness(host, {"data_dir": "/elsewhere"}, monotonic, wall, 10)
    survey = readiness.no_host(PG1, look.outcome, look.detail, look.code)(readiness.healthy())
    (check,) = (check for check in readiness.checks_of(survey, "ssh_login") if check.node == PG1)
    expected = "(refused: the requested data_dir differs from the value installed on this host)"
    assert expected in check.sentence


@pytest.mark.parametrize(
    ("configured", "stale"),
    [
        ({}, ()),
        ({"copy_command": "restore\nold", "stop_command": "stop", "service": ""}, ()),
        ({"copy_command": "restore\nnew"}, ("copy_command",)),
        ({"stop_command": "", "service": "new"}, ("service", "stop_command")),
    ],
)
@pytest.mark.long
async def test_installed_value_that_is_used_instead_of_the_configured_one_is_reported(
    tmp_path, configured, stale
):
    (tmp_path / "PG_VERSION").write_text("16\n")
    pins = {"copy_command": "restore\nold", "stop_command": "stop", "service": "old"}
    server = {"data_dir": str(tmp_path), "bin_dir": str(tmp_path), "port": "1"}
    host = forced_command_host(install(tmp_path, pins | server))
    look, facts = await look_at_host_readiness(host, server | configured, monotonic, wall, 20)
    assert facts is not None, look
    assert facts.stale_settings == stale
