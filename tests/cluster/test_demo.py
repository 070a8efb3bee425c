"""The demo end to end, in its own process with real servers and the real daemon."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from failoverd.demo import unprivileged
from failoverd.demo.demonstration import Result
from failoverd.demo.writer import Acknowledgement, outage
from tests.cluster.harness.servers import binaries_by_major
from tests.support.waiting import in_vain, wait_until

REPOSITORY = Path(__file__).parents[2]
LIMIT_S = 100
PINNED = binaries_by_major()[0]


@pytest.fixture
def place():
    """Provide a short path for Unix sockets, and check that no process is left in it."""
    with tempfile.TemporaryDirectory(prefix="fo-", dir="/tmp") as directory:
        yield Path(directory)
        wait_until(
            lambda: not running_in(directory), 20, "nothing runs there",
            evidence=lambda: str(running_in(directory)),
        )  # fmt: skip


def demo(place, *options):
    return subprocess.Popen(
        [sys.executable, "-m", "failoverd", "demo", "--postgres", PINNED.directory, *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "TMPDIR": str(place), "PYTHONPATH": str(REPOSITORY)},
    )


def running_in(directory):
    """Return the command lines of live processes that mention the directory or run in it."""
    commands = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            command = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode()
            cwd = str((process / "cwd").readlink())
            state = (process / "stat").read_text().rpartition(") ")[2][0]
            if state not in "ZX" and (
                f"{directory}/" in command or cwd.startswith(f"{directory}/")
            ):
                commands.append(command)
    return commands


def finish(process):
    try:
        output, _ = process.communicate(timeout=LIMIT_S)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate()
        raise in_vain(LIMIT_S, "the end of the demo", output) from None
    sys.stdout.write(output)
    if "The demo failed: timed out after" in output:
        raise in_vain(LIMIT_S, "the demo goes on", output)
    return output


@pytest.mark.parametrize(
    "fault",
    ["crash", *(pytest.param(fault, marks=pytest.mark.campaign) for fault in ("hang", "stop"))],
)
def test_failed_primary_is_replaced_without_losing_acknowledged_commits(place, fault):
    process = demo(place, "--fault", fault)
    output = finish(process)
    assert process.returncode == 0
    assert re.search(r"outage +\d+ ms", output)
    assert re.search(r"acknowledged commits +\d+, of which lost: 0", output)
    assert re.search(r"timeline +1 before, 2 after", output)
    assert re.search(r"fencing -> ", output)
    assert re.search(r"confirming -> ", output)
    report = Path(re.search(r"report +(/\S+\.md)", output)[1])
    assert "pg2" in report.read_text()
    assert "\x1b" not in output


@pytest.mark.long
def test_destroyed_primary_loses_no_commit_that_only_the_keeper_had(place):
    process = demo(place, "--fault", "disk")
    output = finish(process)
    assert process.returncode == 0
    assert int(re.search(r"pg2 is now cut off, and lacks (\d+) commits", output)[1]) >= 190
    assert "of WAL were copied from the keeper" in output
    assert re.search(r"acknowledged commits +\d+, of which lost: 0", output)
    assert not [*place.glob("*/state/wal"), *place.glob("*/*password")]


@pytest.mark.long
@pytest.mark.campaign
def test_interrupted_demo_leaves_nothing_running(place):
    process = demo(place)
    for line in process.stdout:
        if line.startswith("failoverd run"):
            break
    process.send_signal(signal.SIGINT)
    output = finish(process)
    assert process.returncode == 130
    assert "nothing is left running" in output
    assert not list(place.glob("*/*/data"))


@pytest.mark.long
@pytest.mark.campaign
def test_keep_leaves_the_demo_running_and_prints_a_stop_script(place):
    process = demo(place, "--keep")
    output = finish(process)
    try:
        assert process.returncode == 0
        assert len(running_in(place)) > 1
    finally:
        stop = re.search(r"(/\S+/stop) ", output)[1]
        subprocess.run([stop], check=True, timeout=60)
    wait_until(lambda: not running_in(place), 30, "all of it is stopped")


@pytest.mark.long
def test_directory_without_postgresql_is_reported(place):
    process = demo(place, "--postgres", "/nowhere")
    assert "/nowhere" in finish(process)
    assert process.returncode == 1


@pytest.mark.skipif(os.geteuid() != 0, reason="only root becomes another user")
@pytest.mark.parametrize("prefix", unprivileged.prefixes()[:-1], ids=["user", "namespace"])
def test_unprivileged_demo_process_can_read_a_directory_owned_by_root(place, prefix):
    """This is needed for a checkout under /root, even if user namespaces are disabled."""
    place.chmod(0o700)
    (place / "module.py").write_text("import os; print(os.getuid())")
    result = subprocess.run(
        [*prefix, "env", f"PYTHONPATH={place}", sys.executable, "-c", "import module"],
        capture_output=True, text=True, check=True, cwd=REPOSITORY,
    )  # fmt: skip
    assert result.stdout.strip() not in ("", "0")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root becomes another user")
def test_concurrent_demos_can_read_each_others_working_directories(place):
    """A demo identifies its own servers by their working directory."""
    prefix = unprivileged.prefixes()[0]
    with subprocess.Popen([*prefix, "sleep", "60"], cwd=place) as other_process:
        try:
            wait_until(lambda: name_of(other_process.pid) == "sleep", 10, "it runs")
            readlink = [*prefix, "readlink", f"/proc/{other_process.pid}/cwd"]
            output = subprocess.run(readlink, capture_output=True, text=True, check=True).stdout
        finally:
            other_process.kill()
    assert output.strip() == str(place)


def name_of(process):
    return Path(f"/proc/{process}/comm").read_text().strip()


def test_outage_runs_from_last_commit_on_old_primary_to_first_on_new():
    acknowledgements = (
        Acknowledgement(1, 10.0, "pg1"),
        Acknowledgement(2, 10.2, "pg1"),
        Acknowledgement(5, 10.7, "pg2"),
        Acknowledgement(6, 10.8, "pg2"),
    )
    assert outage(acknowledgements, 10.1).milliseconds == pytest.approx(500)
    assert outage(acknowledgements[:2], 10.1) is None
    assert outage((), 10.1) is None


def test_lost_commit_is_reported_even_if_the_failover_succeeded():
    first, second = Acknowledgement(1, 1.0, "pg1"), Acknowledgement(2, 1.3, "pg2")
    good = Result(
        outage=outage((first, second), 1.1),
        acknowledged=2,
        lost=frozenset(),
        timelines=(1, 2),
        incident={"outcome": "succeeded"},
        report=Path("/report.md"),
    )
    assert good.shortcomings == ()
    lost = Result(**{**{f: getattr(good, f) for f in good.__slots__}, "lost": frozenset({1})})
    assert lost.shortcomings == ("1 acknowledged commits are lost",)
