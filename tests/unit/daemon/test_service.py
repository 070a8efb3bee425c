"""Daemon startup: imports, error messages and file ownership."""

import json
import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

AFTER_A_START = """
import json, sys
from failoverd.__main__ import main
try:
    main()
except SystemExit as ended:
    status = ended.code
print(json.dumps({"status": status, "imported": sorted(sys.modules)}))
"""


def test_startup_imports_every_module_that_a_failover_needs(tmp_path):
    """The imports happen even though the configuration file is missing."""
    result = subprocess.run(
        [sys.executable, "-c", AFTER_A_START, "run", "--config", str(tmp_path / "config.yaml")],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    started = json.loads(result.stdout.splitlines()[-1])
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
    """Run a daemon that opens its state directory and then fails to create its control socket."""
    (password := tmp_path / "password").write_text("x")
    password.chmod(0o600)
    written = CONFIG.format(
        socket="/proc/nowhere/control.sock", state=tmp_path / "state", password=password
    )
    (tmp_path / "config.yaml").write_text(written)
    command = [sys.executable, "-m", "failoverd", "run", "-c", tmp_path / "config.yaml"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.campaign
def test_unusable_control_socket_gives_hint_without_traceback(tmp_path):
    result = started_without_a_socket(tmp_path)
    assert result.returncode == 1
    assert "Traceback" not in result.stdout + result.stderr
    assert "set daemon.control_socket" in result.stdout + result.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files that are not its owner's")
@pytest.mark.campaign
def test_files_created_by_root_belong_to_state_directory_owner(tmp_path):
    state = tmp_path / "state"
    state.mkdir()
    os.chown(state, 65534, 65534)
    started_without_a_socket(tmp_path)
    assert {made.stat().st_uid for made in state.rglob("*")} == {65534}
