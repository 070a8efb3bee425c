"""A real daemon keeps answering removed health checks until an operator releases them."""

import socket
import subprocess
import sys

import pytest
import yaml

from failoverd.demo import narration
from failoverd.demo.postgres import free_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.campaign


def is_open(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def test_ports_outlast_a_refused_reload_and_a_restart(tmp_path):
    http, server, check = free_ports(3)
    file, record = tmp_path / "config.yaml", tmp_path / "state/maintained/main/health_checks"

    def write(**keys):
        postgres = {"bin_dir": "/nonexistent", "data_dir": "/nonexistent", "port": server}
        nodes = {"pg1": {"host": "127.0.0.1"}}
        cluster = {"transport": "local", "nodes": nodes, "postgres": postgres, **keys}
        own = {"state_dir": str(tmp_path / "state"), "control_socket": str(tmp_path / "socket")}
        own["listen"] = f"127.0.0.1:{http}"
        file.write_text(yaml.safe_dump({"clusters": {"main": cluster}, "daemon": own}))

    def failoverd(command):
        argv = [sys.executable, "-m", "failoverd", "-c", str(file), command]
        return subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)

    def start():
        daemon = narration.start(file, http, tmp_path / "log")
        wait_until(lambda: daemon.get("/healthz") is not None, 60, "the daemon runs")
        return daemon

    write(health_checks={"ports": {"pg1": check}})
    daemon = start()
    try:
        write()
        assert f"rm {record} " in failoverd("reload").stderr
        assert is_open(check)
        daemon.stop()
        daemon = start()
        assert f"fix: rm {record} " in failoverd("check").stdout
        assert is_open(check)
        record.unlink()
        assert failoverd("reload").returncode == 0
        assert not is_open(check)
        assert "removed_settings" not in failoverd("check").stdout
    finally:
        daemon.stop()
