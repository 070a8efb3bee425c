"""The resident responder repeats the script's answers, but only while their facts hold."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from failoverd.demo import postgres
from failoverd.setup.health import health_server
from failoverd.setup.health.health_responder import ACCOUNT, responder_program, role_statements
from tests.cluster.harness.responder import program_for
from tests.cluster.harness.servers import wait_until
from tests.support.health_checks import request, status_of
from tests.support.old_python import needs_python_3_6, python_3_6

pytestmark = pytest.mark.long

PYTHON = python_3_6() or sys.executable
"""The oldest supported interpreter. If it is missing, one test is skipped to show that."""
OK = "HTTP/1.0 200 OK"


class Responder(contextlib.ExitStack):
    def __init__(self, directory, program):
        super().__init__()
        script, self._runs = directory / "responder", directory / "runs"
        script.write_text(f'#!/bin/sh\necho "$1" >>{self._runs}\n{program}')
        script.chmod(0o755)
        command = ["sh", "-c", 'LISTEN_FDS=1 exec "$@" 3<&0', "sh", PYTHON, "-I", "-S"]
        with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
            self._address = listener.getsockname()
            process = subprocess.Popen([*command, health_server.__file__, script], stdin=listener)
        self.callback(self.enter_context(process).kill)

    @property
    def runs(self):
        return self._runs.read_text().split()

    def send(self, data, source="127.0.0.1"):
        connection = self.enter_context(socket.create_connection(self._address, 50, (source, 0)))
        connection.sendall(data)
        return connection

    def status(self, path, source="127.0.0.1"):
        with self.send(request(path), source) as connection:
            return status_of(connection.recv(4096))


@pytest.fixture
def primary(primary):
    postgres.sql(primary, role_statements(None, exists=False))
    return primary


@pytest.mark.campaign
def test_repeated_answer_ends_with_the_gate_the_confirmation_or_the_server(primary, tmp_path):
    gate, unconfirmed = tmp_path / "the gate", tmp_path / "standby"
    gate.touch()
    program = program_for(primary, gate_file=str(gate), standby_file=str(unconfirmed))
    with Responder(tmp_path, program) as responder:
        assert {responder.status("/primary") for _ in range(20)} == {200}
        assert responder.runs == ["--facts"]
        for change, undo in ((gate.unlink, gate.touch), (unconfirmed.touch, unconfirmed.unlink)):
            change()
            assert responder.status("/primary") == 503
            undo()
            assert responder.status("/primary") == 200
        postgres.stop(primary)
        assert responder.status("/primary") == 503


def test_drain_lost_stream_and_promotion_change_the_next_answer(primary, standby, tmp_path):
    drain, lag = tmp_path / "drain", "/replica?lag=1GB"
    with Responder(tmp_path, program_for(standby, drain_file=str(drain))) as responder:
        assert [responder.status(path) for path in ("/primary", "/replica") * 5] == [503, 200] * 5
        assert len(responder.runs) == 2
        drain.touch()
        assert responder.status("/replica") == 503
        drain.unlink()
        assert responder.status("/replica") == responder.status(lag) == 200

        postgres.kill(primary)
        streams = "select count(*) from pg_stat_wal_receiver where status = 'streaming'"
        wait_until(lambda: postgres.sql(standby, streams) == "0", "the stream has ended")
        assert responder.status(lag) == 503

        postgres.sql(standby, "select pg_promote()")
        writers = "select count(*) from pg_stat_activity where backend_type = 'walwriter'"
        wait_until(lambda: postgres.sql(standby, writers) == "1", "the promotion has ended")
        assert [responder.status(path) for path in ("/primary", "/replica")] == [200, 503]


@pytest.mark.campaign
def test_hung_postmaster_fails_once_the_answer_expires_and_passes_when_it_resumes(
    primary, tmp_path
):
    pid = int((primary.data_dir / "postmaster.pid").read_text().split()[0])
    with Responder(tmp_path, program_for(primary)) as responder:
        assert responder.status("/primary") == 200
        os.kill(pid, signal.SIGSTOP)
        try:
            wait_until(lambda: responder.status("/primary") == 503, "the check fails", 45)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert responder.status("/primary") == 200


def test_primary_fails_without_its_postmaster_even_if_the_wal_writer_is_stuck(primary, tmp_path):
    writer = "select pid from pg_stat_activity where backend_type = 'walwriter'"
    pid = int((primary.data_dir / "postmaster.pid").read_text().split()[0])
    with Responder(tmp_path, program_for(primary)) as responder:
        # The second answer comes from the script's own cache.
        assert responder.status("/primary") == responder.status("/master") == 200
        os.kill(int(postgres.sql(primary, writer)), signal.SIGSTOP)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: responder.status("/primary") == 503, "the check fails", 5)
        assert responder.status("/master") == 503


@pytest.mark.campaign
def test_primary_that_was_seen_shutting_down_does_not_pass_again(primary, tmp_path):
    psql = [primary.binaries.directory / "psql", "-XAt", "-h", primary.socket_dir]
    psql += ["-p", str(primary.port), "-U", "postgres"]
    with (
        Responder(tmp_path, program_for(primary)) as responder,
        subprocess.Popen(psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client,
    ):
        client.stdin.write(b"select 1;\n")
        assert client.stdout.readline() == b"1\n"
        assert responder.status("/primary") == 200
        postgres.pg_ctl(primary, "stop", "--no-wait", "--mode=smart")
        wait_until(lambda: responder.status("/health") == 503, "a login is rejected", 20)
        assert responder.status("/primary") == 503


@pytest.mark.campaign
def test_renewal_waits_for_a_primary_that_is_both_full_and_slow(primary):
    postgres.sql(primary, f"alter role {ACCOUNT} connection limit 0")
    postgres.sql(primary, "alter system set pre_auth_delay = 3; select pg_reload_conf()")
    wait_until(lambda: postgres.sql(primary, "show pre_auth_delay") == "3s", "logins are slow")
    command = ["sh", "-c", program_for(primary), "sh", "--renew"]
    assert OK.encode() in subprocess.check_output(command, input=request("/primary"), timeout=40)


@needs_python_3_6
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
@pytest.mark.campaign
def test_python_3_6_serves_the_units_command_from_a_socket_of_either_family(tmp_path, address):
    script = tmp_path / "failoverd-health"
    script.write_text(responder_program({}))
    script.chmod(0o755)
    shutil.copy(health_server.__file__, f"{script}.py")
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        listener = socket.create_server((address, 0), family=family)
    except OSError as error:
        pytest.skip(f"cannot listen on {address}: {error}")
    command = ["sh", "-c", 'LISTEN_FDS=1 exec "$@" 3<&0', "sh", script, "--serve", PYTHON]
    with listener, subprocess.Popen(command, stdin=listener, env={}) as server:
        try:
            with socket.create_connection(listener.getsockname()[:2], 20) as connection:
                connection.sendall(request("/patroni"))
                assert status_of(connection.recv(4096)) == 404
            assert Path(f"/proc/{server.pid}/exe").samefile(PYTHON)
        finally:
            server.kill()


def test_answer_is_repeated_whatever_the_headers_but_not_for_an_incomplete_request(tmp_path):
    with Responder(tmp_path, f"printf 'expires 60000\\n\\n{OK}'") as responder:
        for number in range(5):
            data = b"GET / HTTP/1.0\r\nX-Haproxy-Server-State: scur=%d\r\n\r\n" % number
            assert status_of(responder.send(data).recv(4096)) == 200
        assert len(responder.runs) == 1
        for incomplete in (b"GET / HTTP/1.0\r", b"GET / HTTP/1.0\r\n"):
            connection = responder.send(incomplete)
            connection.shutdown(socket.SHUT_WR)
            connection.recv(4096)
        assert len(responder.runs) == 3


def test_renewal_is_repeated_after_a_failure_and_needs_no_slot_of_the_requests(tmp_path):
    program = f"""
! grep -q slow || exec tail --pid=$PPID -f /dev/null
[ "$1" = --renew ] || exec printf 'expires 60000\\nrenew 0\\n\\n{OK}'"""
    with Responder(tmp_path, program) as responder:
        assert responder.status("/") == 200
        for _ in range(health_server.MAX_SCRIPTS_PER_SOURCE):
            responder.send(request("/slow"))
        wait_until(
            lambda: responder.status("/") == 200 and responder.runs.count("--renew") > 1,
            "a second renewal has started",
            15,
        )


def test_one_renewal_runs_in_the_background_and_replaces_the_answer(tmp_path):
    program = f"""
[ "$1" = --renew ] || exec printf 'expires 60000\\nrenew 0\\n\\n{OK}'
timeout 20 sh -c 'until [ -e {tmp_path}/go ]; do sleep 0.02; done'
printf 'expires 60000\\n\\nHTTP/1.0 503 No'"""
    with Responder(tmp_path, program) as responder:
        assert {responder.status("/") for _ in range(20)} == {200}
        (tmp_path / "go").touch()
        wait_until(lambda: responder.status("/") == 503, "the answer is replaced")
        assert responder.runs == ["--facts", "--renew"]


@pytest.mark.parametrize("facts", ["present /", "expires 0", "expires 60000\\nunknown fact"])
def test_answer_without_a_lifetime_or_with_an_unknown_fact_is_not_repeated(tmp_path, facts):
    with Responder(tmp_path, f"printf '{facts}\\n\\n{OK}'") as responder:
        assert responder.status("/") == responder.status("/") == 200
        assert len(responder.runs) == 2


@pytest.mark.campaign
def test_slow_clients_and_scripts_delay_nobody_and_are_ended(tmp_path):
    program = f"! grep -q slow || sleep 90; printf 'expires 0\\n\\n{OK}'"
    with Responder(tmp_path, program) as responder:
        began = time.monotonic()
        silent = [responder.send(b"") for _ in range(health_server.MAX_UNFINISHED_REQUESTS + 1)]
        assert silent[0].recv(1) == b""
        split = responder.send(request("/")[:-1])
        stuck = [responder.send(request("/slow"), "127.0.0.2") for _ in range(20)]
        assert responder.status("/") == 200
        split.sendall(b"\n")
        assert status_of(split.recv(4096)) == 200
        assert time.monotonic() - began < health_server.REQUEST_TIMEOUT_S
        assert {connection.recv(1) for connection in (*silent, *stuck)} == {b""}
        assert len(responder.runs) == health_server.MAX_SCRIPTS_PER_SOURCE + 2
        assert responder.status("/", "127.0.0.2") == 200
