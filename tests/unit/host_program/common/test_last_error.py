"""The error with which a server stopped is quoted from its log, with its detail and hint."""

import os
import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.evidence import Evidence
from failoverd.core.state.effects import Unfence
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Blocked, BlockReason, Reverting
from failoverd.host_program.program import shell_files
from failoverd.observability.status_notes import node_notes
from tests.support.builders import PG1, crashed, dead, healthy, streaming, watching
from tests.support.unblocking import Cluster

FUNCTIONS = shell_files()["last_error"].read_text()
FATAL = "FATAL:  recovery aborted because of insufficient parameter settings"
DETAIL = "DETAIL:  max_connections = 50 is a lower setting than on the primary server."
HINT = "HINT:  You can restart the server after making the necessary configuration changes."
QUOTE = " ".join(f"{FATAL} {DETAIL} {HINT}".split())
STOP = ("LOG:  received fast shutdown request", "FATAL:  canceling authentication")
REJECTED = 'FATAL:  no pg_hba.conf entry for host "192.0.2.1", user "probe"'
STARTUP_FAILED = "LOG:  startup process (PID 7) exited with exit code 1"
DOWN = "LOG:  database system is shut down"


@pytest.mark.parametrize(
    ("entries", "quote"),
    [
        ((FATAL, DETAIL, HINT, "CONTEXT:  WAL redo", DOWN), QUOTE),
        ((FATAL, DETAIL, HINT, "LOG:  process exited", "DETAIL:  of another entry"), QUOTE),
        ((FATAL, DETAIL, HINT, "FATAL:  the database system is starting up", "HINT:  x"), QUOTE),
        ((FATAL, DETAIL, HINT, "FATAL:  terminating connection due to postmaster exit"), QUOTE),
        ((*STOP, DOWN, FATAL, DETAIL, HINT), QUOTE),
        (("FATAL:  old", "HINT:  old", "PANIC:  disk is full"), "PANIC: disk is full"),
        ((FATAL, "LOG:  database system is ready to accept connections"), ""),
        (("FATAL:  password authentication failed", *STOP, DOWN), ""),
    ],
)
def test_only_the_last_relevant_error_is_quoted(entries, quote):
    assert last_words(entries) == quote


@pytest.mark.parametrize(
    ("entries", "quote"),
    [
        ((REJECTED,), ""),
        ((REJECTED, "LOG:  server process (PID 9) was terminated by signal 9: Killed", DOWN), ""),
        ((REJECTED, 'LOG:  background worker "x" (PID 9) exited with exit code 1'), ""),
        (("PANIC:  disk is full", "LOG:  reinitializing", REJECTED), "PANIC: disk is full"),
        ((REJECTED, FATAL, DETAIL, HINT, "CONTEXT:  WAL redo", STARTUP_FAILED, DOWN), QUOTE),
        ((*STOP, DOWN, FATAL, DETAIL, HINT), QUOTE),
        (("LOG:  starting PostgreSQL 16.4", FATAL, DETAIL, HINT), QUOTE),
        ((FATAL, STARTUP_FAILED, DOWN, "LOG:  starting PostgreSQL 16.4"), ""),
    ],
)
def test_error_of_a_running_server_is_quoted_only_if_it_stopped_the_server(entries, quote):
    assert last_words(entries, "running") == quote


def test_archive_command_is_not_quoted():
    version_13 = (
        "FATAL:  archive command failed with exit code 255",
        "DETAIL:  The failed archive command was: sshpass -p hunter2 scp %p backup:",
        "LOG:  archiver process (PID 7) exited with exit code 1",
    )
    assert "hunter2" not in last_words(version_13, "running")


def last_words(entries, argument=""):
    log = "".join(f"2030-01-01 00:00:00 UTC [7] {entry}\n" for entry in entries)
    script = f"{FUNCTIONS}\nlast_words {argument}"
    return subprocess.run(
        ["sh", "-uc", script], input=log, capture_output=True, text=True, check=True
    ).stdout


def test_status_quotes_a_standby_that_shut_itself_down():
    def stopped(name, at):
        report = dead()(name, at)
        facts = replace(report.host.facts, last_error=QUOTE)
        return replace(report, host=replace(report.host, facts=facts))

    status = Cluster(watching().sees(healthy(), stopped), healthy(), stopped).status
    assert f"pg2 is down. The last error in its log is {QUOTE}" in node_notes(status)
    status["nodes"]["pg2"] |= {"job": "rejoining", "job_detail": "pg2 is rejoining: starting it"}
    assert QUOTE not in " ".join(node_notes(status))


def test_failed_revert_quotes_the_error():
    daemon = crashed()
    reverting = Reverting(PG1, True, BlockReason.NO_CANDIDATE, "no standby can take over")
    daemon.machine = replace(daemon.machine, state=reverting)
    while daemon.asked(Unfence):
        daemon.answered(Unfence, EffectFailed("not_started", Evidence(QUOTE))).wakes(10)
    assert isinstance(daemon.state, Blocked)
    assert QUOTE in daemon.state.why


FORMATS = {
    "plain": "2030-01-01 00:00:00 UTC [7] {0}:  {1}\n",
    "csv": '2030-01-01 00:00:00 UTC,,,7,,0,{0},XX000,"{1}",,,"","walreceiver"\n',
    "json": '{{"pid":7,"error_severity":"FATAL","state_code":"XX000","message":"{1}","a":"b"}}\n',
}
START = "LOG:  PostgreSQL 15.4 on x86_64-pc-linux-gnu, compiled by gcc, 64-bit startet\n"


@pytest.mark.parametrize("log_format", FORMATS)
@pytest.mark.parametrize(
    ("severity", "refusal"),
    [
        ("FATAL", "the database system is starting up"),
        ("FATAL", "das Datenbanksystem nimmt noch keine Verbindungen an"),
        ("致命错误", "数据库系统启动中"),
        ("ÖLÜMCÜL (FATAL)", "veritabani sistemi başliyor"),
    ],
)
@pytest.mark.long
def test_current_error_is_found_among_refusals_in_any_language(log_format, severity, refusal):
    def quote(*messages):
        log = (m if m == START else FORMATS[log_format].format(severity, m) for m in messages)
        from_psql = (
            f'psql: error: connection to server on socket "/s" failed: {severity}:  {refusal}'
        )
        command = ["sh", "-uc", f'{FUNCTIONS}\nerror_among_refusals "$1"', "sh", from_psql]
        environment = {**os.environ, "LC_ALL": "C", "LINE_END": "\n"}
        return subprocess.check_output(command, input="".join(log), text=True, env=environment)

    error = f"could not connect: {severity}:  {refusal}"
    assert quote(START, refusal, "older", error, *[refusal] * 500) == f"{severity}: {error}"
    assert quote(refusal, error, START, "the refusal of an earlier phase", refusal) == ""


def test_error_from_an_earlier_probe_of_the_running_server_is_not_blamed_for_its_stop():
    def stopped(name, at):
        earlier = streaming()(name, at - 5).host
        facts = replace(earlier.facts, last_error=QUOTE)
        return replace(dead()(name, at), host=replace(earlier, facts=facts))

    status = Cluster(watching().sees(healthy(), stopped), healthy(), stopped).status
    assert not status["nodes"]["pg2"]["last_error"]
