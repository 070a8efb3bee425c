"""Whoever starts a second daemon for a cluster by mistake is told so, and the first one goes on."""

from __future__ import annotations

import os
import pty
import subprocess
import sys

import pytest
import yaml

from failoverd.demo import narration as watched
from failoverd.demo.postgres import free_ports
from tests.cluster.harness.demo_pair import demo_pair
from tests.support.waiting import wait_until


@pytest.mark.long
def test_a_second_daemon_says_so_and_ends_in_words_for_people():
    with demo_pair() as (place, _, config, port):
        written = yaml.safe_load(config.read_text())
        written["daemon"] = {
            "listen": f"127.0.0.1:{free_ports(1)[0]}",
            "state_dir": str(place / "second"),
            "control_socket": str(place / "second.sock"),
        }
        second = place / "second.yaml"
        second.write_text(yaml.safe_dump(written))
        daemon = watched.start(config, port, place / "daemon.log")
        terminal, its_end = pty.openpty()
        try:
            wait_until(lambda: daemon.status().get("state") == "watching", 60, "it watches")
            ended = subprocess.run(
                [sys.executable, "-m", "failoverd", "run", "-c", str(second)],
                stdout=its_end, stderr=subprocess.PIPE, timeout=60, check=False,
            )  # fmt: skip
            said = os.read(terminal, 1 << 16).decode()
            assert ended.returncode == 78, ended.stderr
            assert ended.stderr == b""
            assert f"watches demo already (process {daemon.process.pid})" in " ".join(said.split())
            assert '"event"' not in said
            assert daemon.status()["state"] == "watching"
        finally:
            os.close(its_end)
            os.close(terminal)
            daemon.stop()
