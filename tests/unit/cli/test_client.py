"""The CLI talks to a remote daemon over HTTPS."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from tests.support.api_server import TLS, TOKEN, WITH_TOKEN, authority, configured, daemon
from tests.support.certificates import issue, written

__all__ = ["authority"]


async def run_cli(port, *words, root="authority", token=True):
    """Run a CLI command against the daemon and return its exit status and output."""
    given = ["--url", f"https://127.0.0.1:{port.port}", "--ca-file", f"{port.folder}/{root}.crt"]
    if token:
        given += ["--token-file", f"{port.folder}/automation"]
    result = await asyncio.to_thread(CliRunner().invoke, cli, [*words, *given])
    return result.exit_code, result.output


async def test_commands_need_the_token_but_status_does_not(tmp_path, authority):
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        status, output = await run_cli(port, "status", token=False)
        assert (status, "main: " in output) == (0, True)
        status, output = await run_cli(port, "reload")
        # The token is accepted; the reload fails because the nodes' key files are missing.
        assert (status, "/key cannot be read" in output) == (1, True)
        status, output = await run_cli(port, "reload", token=False)
        assert (status, "Authorization: Bearer" in output) == (1, True)


@pytest.mark.parametrize("command", ["failover --dry-run", "switchover", "drill"])
async def test_command_is_refused_while_primary_is_unknown(tmp_path, authority, command):
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        status, output = await run_cli(port, *command.split(), "--yes")
    assert status == 1
    assert output == ("refused: the primary is not known yet. Probing every node.\n")


async def test_new_daemon_reports_short_time_in_state(tmp_path, authority):
    async with daemon(configured(tmp_path, TLS)) as port:
        _, output = await run_cli(port, "status", "--json", token=False)
    assert json.loads(output)["since_s"] < 60


async def test_daemon_without_token_is_reported_as_not_accepting_commands(tmp_path, authority):
    async with daemon(configured(tmp_path, TLS)) as port:
        status, output = await run_cli(port, "reload")
    assert status == 1
    assert "does not accept remote commands" in output


async def test_token_is_not_sent_to_untrusted_daemon(tmp_path, authority):
    written(tmp_path, "another", issue("another authority"))
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        status, output = await run_cli(port, "reload", root="another")
        assert port.kept() == []
    assert status == 3
    assert "could not connect securely" in output
    assert TOKEN not in output


@pytest.mark.parametrize(
    ("given", "hint"),
    [
        (["--url", "http://monitor:9187"], "such as https://monitor:9187"),
        (["--url", "monitor:9187"], "such as https://monitor:9187"),
        (["--url", "https://monitor:port"], "such as https://monitor:9187"),
        (["--token-file", "/token"], "require --url"),
        (["--url", "https://monitor", "--token-file", "/nowhere"], "/nowhere cannot be read"),
    ],
)
def test_invalid_connection_option_is_a_usage_error_with_hint(given, hint):
    result = CliRunner().invoke(cli, ["status", *given])
    assert result.exit_code == 2
    assert hint in result.output
