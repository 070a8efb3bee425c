"""A second daemon started for the same cluster exits with an error, and the first continues."""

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


@pytest.mark.campaign
def test_second_daemon_exits_with_a_plain_text_error_on_a_terminal():
    with demo_pair() as (place, _, config, port):
        document = yaml.safe_load(config.read_text())
        document["daemon"] = {
            "listen": f"127.0.0.1:{free_ports(1)[0]}",
            "state_dir": str(place / "second"),
            "control_socket": str(place / "second.sock"),
        }
        second = place / "second.yaml"
        second.write_text(yaml.safe_dump(document))
        daemon = watched.start(config, port, place / "daemon.log")
        terminal, child_end = pty.openpty()
        try:
            wait_until(lambda: daemon.status().get("state") == "watching", 60, "it watches")
            result = subprocess.run(
                [sys.executable, "-m", "failoverd", "run", "-c", str(second)],
                stdout=child_end, stderr=subprocess.PIPE, timeout=60, check=False,
            )  # fmt: skip
            output = os.read(terminal, 1 << 16).decode()
            assert result.returncode == 78, result.stderr
            assert result.stderr == b""
            assert f"already manages demo (process {daemon.process.pid})" in " ".join(
                output.split()
            )
            assert '"event"' not in output
            assert daemon.status()["state"] == "watching"
        finally:
            os.close(child_end)
            os.close(terminal)
            daemon.stop()
