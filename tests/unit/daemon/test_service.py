"""What a start comes to: what is imported, what is refused in a line, and whose its files are."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

AFTER_A_START = """
import json, sys
from failoverd.__main__ import main
try:
    main()
except SystemExit as ended:
    status = ended.code
print(json.dumps({"status": status, "imported": sorted(sys.modules)}))
"""


def test_a_start_imports_the_whole_daemon_so_that_a_failover_needs_no_file_of_it(tmp_path):
    """As far as it comes without a configuration."""
    done = subprocess.run(
        [sys.executable, "-c", AFTER_A_START, "run", "--config", str(tmp_path / "config.yaml")],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    started = json.loads(done.stdout.splitlines()[-1])
    assert started["status"] == 78
    assert {
        "failoverd.daemon.service",
        "failoverd.effects.promote",
        "failoverd.effects.rejoin",
        "failoverd.transport.etcd",
    } <= set(started["imported"])


CONFIG = """
daemon: {{control_socket: {socket}, state_dir: {state}}}
clusters:
  main:
    nodes: {{pg1: {{host: 127.0.0.1}}, pg2: {{host: 127.0.0.2}}}}
    postgres: {{bin_dir: /bin, data_dir: /nowhere}}
    sql: {{password_file: {password}}}
    transport: local
"""


def started_without_a_socket(tmp_path):
    """It ends where its control socket cannot be made, with its state directory opened."""
    (password := tmp_path / "password").write_text("x")
    password.chmod(0o600)
    written = CONFIG.format(
        socket="/proc/nowhere/control.sock", state=tmp_path / "state", password=password
    )
    (tmp_path / "config.yaml").write_text(written)
    command = [sys.executable, "-m", "failoverd", "run", "-c", tmp_path / "config.yaml"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_a_control_socket_that_cannot_be_made_is_one_line_that_says_what_to_write(tmp_path):
    done = started_without_a_socket(tmp_path)
    assert done.returncode == 1
    assert "Traceback" not in done.stdout + done.stderr
    assert "write daemon.control_socket" in done.stdout + done.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files that are not its owner's")
def test_what_root_leaves_in_the_state_directory_is_the_services(tmp_path):
    state = tmp_path / "state"
    state.mkdir()
    os.chown(state, 65534, 65534)
    started_without_a_socket(tmp_path)
    assert {made.stat().st_uid for made in state.rglob("*")} == {65534}
