"""Status, check, the role routes and the notifications agree about faults of real servers."""

import json
import os
import signal
import subprocess
import sys
import threading

import pytest
import yaml

from failoverd.demo import narration, postgres
from tests.cluster.harness.demo_pair import demo_pair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.timeout(240), pytest.mark.campaign]
WELL = "All is well: pg1 is the primary."


class Watched:
    def __init__(self, daemon, pair, config, notices):
        self.daemon, self.pair, self._config, self._notices = daemon, pair, config, notices

    def says(self, words):
        wait_until(
            lambda: words in self.daemon.status().get("headline", [""])[0],
            90,
            f"status says {words!r}",
            evidence=lambda: str(self.daemon.status().get("verdict")),
        )

    def notified(self, count):
        """Wait for this many notifications, and return the sentences of all."""
        wait_until(lambda: len(self._notices.read_text().splitlines()) >= count, 40, "notified")
        return [json.loads(line)["sentence"] for line in self._notices.read_text().splitlines()]

    def last_line_of_check(self):
        command = [sys.executable, "-m", "failoverd", "-c", str(self._config), "check"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return result.stdout.splitlines()[-1]


@pytest.fixture
def watched():
    with demo_pair() as (place, pair, config, port):
        document, notices = yaml.safe_load(config.read_text()), place / "notices"
        notices.touch()
        record = ["/bin/sh", "-c", f"{{ cat; echo; }} >>{notices}"]
        document["daemon"]["notify"] = [{"command": {"argv": record}}]
        config.write_text(yaml.safe_dump(document))
        daemon = narration.start(config, port, place / "daemon.log")
        try:
            running = Watched(daemon, pair, config, notices)
            running.says(WELL)
            yield running
        finally:
            daemon.stop()


def test_paused_replay_is_in_status_and_check_and_is_notified_once(watched):
    assert watched.last_line_of_check() == f"demo: {WELL}"
    postgres.sql(watched.pair.standby, "select pg_wal_replay_pause()")
    paused = "pg1 is the primary. Replay is paused on the standby pg2."
    watched.says(paused)
    assert watched.notified(1)[0].startswith(paused)
    assert watched.last_line_of_check().startswith(f"demo: {paused}")
    postgres.sql(watched.pair.standby, "select pg_wal_replay_resume()")
    assert watched.notified(2)[1:] == [WELL]


def test_refused_sigusr1_is_notified(watched):
    watched.daemon.process.send_signal(signal.SIGUSR2)
    watched.says("paused")
    watched.daemon.process.send_signal(signal.SIGUSR1)
    assert watched.notified(1)[0].startswith("SIGUSR1 was refused: ")


def test_commit_that_waits_for_a_stalled_receiver_is_an_outage(watched):
    receiver = int(postgres.sql(watched.pair.standby, "select pid from pg_stat_wal_receiver"))
    commit = threading.Thread(target=postgres.sql, args=(watched.pair.primary, "create table t ()"))
    os.kill(receiver, signal.SIGSTOP)
    try:
        commit.start()
        watched.says("Commits hang")
        watched.says("Writes have been down for")
        wait_until(
            lambda: watched.daemon.status()["nodes"]["pg2"]["replication_fault"] == "not streaming",
            20,
            "the table agrees",
        )
    finally:
        os.kill(receiver, signal.SIGCONT)
        commit.join()
    watched.says(WELL)


def test_latent_fault_is_notified_with_a_fix_that_ends_it(watched):
    signal_file = watched.pair.standby.data_dir / "standby.signal"
    signal_file.unlink()
    fault = "pg1 is the primary. A restart or a change of roles would break pg2."
    assert watched.last_line_of_check() == f"demo: {fault}"
    status = watched.daemon.status()
    assert status["readiness"]["ready"]
    assert "pg2 would take over" in status["headline"][1]
    (notice,) = watched.notified(1)
    assert notice.startswith(fault)
    (fix,) = [line.partition("fix: ")[2] for line in status["details"] if "fix: " in line]
    assert " ".join(fix.split()) in notice  # A notification has one line.
    subprocess.run(["sh", "-c", fix], check=True)
    watched.says(WELL)  # Without another `check`.
    assert watched.notified(2)[1:] == [WELL]
