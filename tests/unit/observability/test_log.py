"""Logging never blocks the daemon, and dropped lines are counted and reported."""

import json
import logging
import os
import socket
import subprocess
import sys

import pytest
import structlog

from failoverd.core.facts.evidence import Evidence
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Redirect
from failoverd.core.state.events import Replied
from failoverd.core.state.results import EffectFailed, NotConfigured
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability import log
from failoverd.observability.log import message_id, without_repeats
from tests.support.log_capture import tell, written
from tests.support.scripted_failover import PG2, POLICY, Story, failover


@pytest.fixture
def pipe():
    """Yield the read and write ends of a pipe for the log."""
    reader, writer = os.pipe()
    yield reader, writer
    log.stop_logging()
    os.close(reader)
    os.close(writer)


def dropped():
    (family,) = log.DROPPED.collect()
    return family.samples[0].value


def test_each_event_is_logged_as_one_line(pipe):
    log.start_logging("debug", "json", pipe[1])
    story = failover()
    tell(story)
    lines = [json.loads(line) for line in written(*pipe)]
    events = [line["event"] for line in lines]
    assert " ".join(events) == " ".join(entry.sentence for entry in story.entries)
    assert "Reading the WAL position of pg2." in events
    moves = [entry for entry in story.entries if entry.from_state is not entry.to_state]
    assert [line["state"] for line in lines if "from_state" in line] == [e.to_state for e in moves]
    assert {line["cluster"] for line in lines} == {"main"}
    confirmed = next(line for line in lines if line.get("outcome"))
    assert confirmed["incident"] == 1
    assert confirmed["level"] == "info"


def test_reply_without_news_is_not_logged(pipe):
    log.start_logging("info", "json", pipe[1])
    machine = failover().machine
    event = Replied(machine.visit, Redirect(PG2), NotConfigured(Evidence("")))
    log.step_logged("main", machine, report_step(machine, event, machine, POLICY))
    assert written(*pipe) == []


def test_log_contains_no_password(pipe):
    log.start_logging("debug", "json", pipe[1])
    tell(failover())
    assert "hunter2" not in "".join(written(*pipe))


def test_blocked_failover_is_logged_as_error(pipe):
    log.start_logging("info", "json", pipe[1])
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    failed = EffectFailed("timed_out", Evidence("no answer"), "failoverd confirm-fenced pg1")
    story.happens(Replied(story.machine.visit, fence, failed))
    tell(story)
    assert json.loads(written(*pipe)[-1])["level"] == "error"


def test_lines_below_the_level_are_omitted(pipe):
    log.start_logging("warning", "json", pipe[1])
    tell(Story().all_well())
    assert written(*pipe) == []


def test_console_line_has_message_and_fields_without_colour(pipe):
    log.start_logging("info", "console", pipe[1])
    log.logger().warning("fencing pg1", cluster="main")
    (line,) = written(*pipe)
    assert "fencing pg1" in line
    assert "cluster=main" in line
    assert "\x1b" not in line


def test_every_line_has_priority_prefix_under_systemd(pipe, monkeypatch):
    monkeypatch.setenv("JOURNAL_STREAM", "8:1")
    log.start_logging("info", "console", pipe[1])
    log.logger().info("one")
    log.logger().error("two\nthree")
    assert [line[:3] for line in written(*pipe)] == ["<6>", "<3>", "<3>"]


def test_lines_have_no_priority_prefix_outside_systemd(pipe, monkeypatch):
    monkeypatch.delenv("JOURNAL_STREAM", raising=False)
    log.start_logging("info", "json", pipe[1])
    log.logger().info("one")
    assert written(*pipe)[0].startswith("{")


def test_unread_pipe_drops_and_counts_lines_without_blocking(monkeypatch):
    monkeypatch.setattr(log, "QUEUED", 5)
    monkeypatch.setattr(log, "STOP_S", 0.05)
    reader, writer = os.pipe()
    log.start_logging("info", "json", writer)
    thread = log._writers[0]._thread
    before = dropped()
    for _ in range(200):
        log.logger().info("x" * 10_000)
    assert dropped() - before > 150
    log.stop_logging()
    os.close(reader)
    thread.join(10)
    assert not thread.is_alive()
    os.close(writer)


@pytest.mark.campaign
def test_process_exits_although_its_output_is_not_read():
    program = """
from failoverd.observability import log
log.start_logging("info", "json")
for _ in range(20_000):
    log.logger().info("x" * 100)
log.stop_logging()
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as process:
        assert process.wait(30) == 0


def test_dropped_lines_are_reported_when_reader_resumes(pipe, monkeypatch):
    monkeypatch.setattr(log, "QUEUED", 2)
    log.start_logging("info", "json", pipe[1])
    before = dropped()
    while dropped() == before:
        log.logger().info("y" * 10_000)
    text = b""
    while b"log lines were dropped" not in text:
        text += os.read(pipe[0], 1 << 20)
        log.logger().info("back")


def test_closed_pipe_drops_lines_without_blocking():
    reader, writer = os.pipe()
    os.close(reader)
    log.start_logging("info", "json", writer)
    before = dropped()
    log.logger().info("lost")
    log.stop_logging()
    os.close(writer)
    assert dropped() == before + 1


def test_library_warning_goes_to_the_same_log(pipe):
    log.start_logging("info", "json", pipe[1])
    logging.getLogger("asyncssh").warning("host key of %s changed", "pg1")
    (line,) = written(*pipe)
    assert json.loads(line)["event"] == "host key of pg1 changed"
    assert json.loads(line)["library"] == "asyncssh"


def test_asyncio_error_about_abandoned_connection_is_suppressed(pipe):
    log.start_logging("info", "json", pipe[1])
    error = ConnectionError("unexpected connection_lost() call")
    logging.getLogger("asyncio").error("Future exception was never retrieved", exc_info=error)
    logging.getLogger("asyncio").error("Task exception was never retrieved", exc_info=KeyError(1))
    (line,) = written(*pipe)
    assert "KeyError" in line


@pytest.mark.parametrize("form", ["json", "console"])
def test_exception_is_logged_with_traceback(pipe, form):
    log.start_logging("info", form, pipe[1])
    try:
        int("seven")
    except ValueError:
        logging.getLogger("asyncio").exception("task failed")
    assert "ValueError: invalid literal" in "\n".join(written(*pipe))


@pytest.fixture
def journald(tmp_path, monkeypatch, pipe):
    """Yield a socket that stands in for journald, with JOURNAL_STREAM set to the log pipe."""
    path = str(tmp_path / "socket")
    receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    receiver.bind(path)
    receiver.settimeout(10)
    monkeypatch.setattr(log, "SOCKET", path)
    stream = os.fstat(pipe[1])
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    yield receiver
    receiver.close()


def test_journald_receives_searchable_fields(pipe, journald):
    log.start_logging("debug", "json", pipe[1])
    story = failover()
    tell(story)
    log.logger().error("a\nb")
    lines = []
    while "PRIORITY=3\n" not in (line := journald.recv(65536).decode()):
        lines.append(line)
    assert all("\nFAILOVERD_CLUSTER=main\n" in line for line in lines)
    (promoting,) = [line for line in lines if "\nFAILOVERD_FROM_STATE=salvaging\n" in line]
    assert "\nFAILOVERD_STATE=promoting\n" in promoting
    assert f"\nMESSAGE_ID={message_id('transition')}\n" in promoting
    assert written(*pipe) == []


def test_line_goes_to_the_stream_when_journald_is_unavailable(pipe, journald):
    journald.close()
    log.start_logging("debug", "json", pipe[1])
    log.logger().warning("all is not well")
    (line,) = written(*pipe)
    assert line.startswith("<4>{")


def test_repeated_message_is_logged_once_a_minute_with_a_count():
    now = [100.0]
    once = without_repeats(lambda: now[0])
    line = {"event": "no answer from pg1 in 3.1 s", "cluster": "main"}
    assert once(None, "warning", dict(line)) == line
    for seconds in (3, 4.25, 17):
        with pytest.raises(structlog.DropEvent):
            once(None, "warning", {**line, "event": f"no answer from pg1 in {seconds} s"})
    now[0] += 61
    assert once(None, "warning", dict(line))["repeated"] == 3


def test_different_node_level_cluster_or_transition_is_not_a_repeat():
    once = without_repeats(lambda: 100.0)
    line = {"event": "no answer from pg1 in 3.1 s", "cluster": "main"}
    once(None, "warning", dict(line))
    for level, other in (
        ("warning", {**line, "event": "no answer from pg2 in 3.1 s"}),
        ("error", line),
        ("warning", {**line, "cluster": "other"}),
        ("warning", {**line, "from_state": "watching"}),
        ("warning", {**line, "from_state": "watching"}),
        ("warning", {**line, "kind": "synchronous"}),
    ):
        assert once(None, level, dict(other)) == other


def test_lines_carry_incident_number_only_during_an_incident(monkeypatch):
    def number(**fields):
        return log.numbered(None, "info", {"event": "x", **fields}).get("incident")

    monkeypatch.setattr(log, "under_way", {"main": 7})
    assert (number(), number(cluster="main"), number(cluster="other")) == (7, 7, None)
    monkeypatch.setattr(log, "under_way", {"main": 7, "other": 9})
    assert number() is None
    monkeypatch.setattr(log, "under_way", {})
    assert number() is None
