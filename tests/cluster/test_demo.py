"""The demo end to end: its own process, real servers, the real daemon."""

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
    """Short, since Unix sockets are made in it; and nothing may run there afterwards."""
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
    """Command lines of live processes that name the directory or work in it."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode()
            cwd = str((process / "cwd").readlink())
            state = (process / "stat").read_text().rpartition(") ")[2][0]
            if state not in "ZX" and (f"{directory}/" in words or cwd.startswith(f"{directory}/")):
                found.append(words)
    return found


def finish(process):
    try:
        said, _ = process.communicate(timeout=LIMIT_S)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGINT)
        said, _ = process.communicate()
        raise in_vain(LIMIT_S, "the end of the demo", said) from None
    sys.stdout.write(said)
    if "The demo failed: timed out after" in said:
        raise in_vain(LIMIT_S, "the demo goes on", said)
    return said


@pytest.mark.parametrize(
    "fault", ["crash", *(pytest.param(one, marks=pytest.mark.long) for one in ("hang", "stop"))]
)
def test_a_failed_primary_is_replaced_and_nothing_acknowledged_is_lost(place, fault):
    process = demo(place, "--fault", fault)
    said = finish(process)
    assert process.returncode == 0
    assert re.search(r"outage +\d+ ms", said)
    assert re.search(r"acknowledged commits +\d+, of which lost: 0", said)
    assert re.search(r"timeline +1 before, 2 after", said)
    assert re.search(r"fencing -> ", said)
    assert re.search(r"confirming -> ", said)
    report = Path(re.search(r"report +(/\S+\.md)", said)[1])
    assert "pg2" in report.read_text()
    assert "\x1b" not in said


@pytest.mark.long
def test_an_interrupted_demo_leaves_nothing_running(place):
    process = demo(place)
    for line in process.stdout:
        if line.startswith("failoverd run"):
            break
    process.send_signal(signal.SIGINT)
    said = finish(process)
    assert process.returncode == 130
    assert "nothing is left running" in said
    assert not list(place.glob("*/*/data"))


@pytest.mark.long
def test_a_demo_that_is_kept_can_be_looked_at_and_stopped(place):
    process = demo(place, "--keep")
    said = finish(process)
    try:
        assert process.returncode == 0
        assert len(running_in(place)) > 1
    finally:
        stop = re.search(r"(/\S+/stop) ", said)[1]
        subprocess.run([stop], check=True, timeout=60)
    wait_until(lambda: not running_in(place), 30, "all of it is stopped")


def test_a_directory_without_postgresql_is_named(place):
    process = demo(place, "--postgres", "/nowhere")
    assert "/nowhere" in finish(process)
    assert process.returncode == 1


@pytest.mark.skipif(os.geteuid() != 0, reason="only root becomes another user")
@pytest.mark.parametrize("prefix", unprivileged.prefixes()[:-1], ids=["user", "namespace"])
def test_whoever_runs_it_for_root_can_read_what_only_root_may(place, prefix):
    """As a checkout below /root; where namespaces are forbidden, too."""
    place.chmod(0o700)
    (place / "module.py").write_text("import os; print(os.getuid())")
    done = subprocess.run(
        [*prefix, "env", f"PYTHONPATH={place}", sys.executable, "-c", "import module"],
        capture_output=True, text=True, check=True, cwd=REPOSITORY,
    )  # fmt: skip
    assert done.stdout.strip() not in ("", "0")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root becomes another user")
def test_two_demos_at_once_can_tell_whose_servers_are_whose(place):
    """By the folders that they work in."""
    prefix = unprivileged.prefixes()[0]
    with subprocess.Popen([*prefix, "sleep", "60"], cwd=place) as of_another:
        try:
            wait_until(lambda: name_of(of_another.pid) == "sleep", 10, "it runs")
            seen = [*prefix, "readlink", f"/proc/{of_another.pid}/cwd"]
            said = subprocess.run(seen, capture_output=True, text=True, check=True).stdout
        finally:
            of_another.kill()
    assert said.strip() == str(place)


def name_of(process):
    return Path(f"/proc/{process}/comm").read_text().strip()


def test_an_outage_lasts_from_the_last_acknowledgement_to_the_next_elsewhere():
    account = (
        Acknowledgement(1, 10.0, "pg1"),
        Acknowledgement(2, 10.2, "pg1"),
        Acknowledgement(5, 10.7, "pg2"),
        Acknowledgement(6, 10.8, "pg2"),
    )
    assert outage(account, 10.1).milliseconds == pytest.approx(500)
    assert outage(account[:2], 10.1) is None
    assert outage((), 10.1) is None


def test_a_lost_commit_is_a_shortcoming_whatever_else_went_well():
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
