"""An unprivileged user can run a daemon, and only one daemon per machine watches a cluster."""

from __future__ import annotations

import os

import pytest

from failoverd.cli.client import socket_path
from failoverd.config import places
from failoverd.config.load import load
from failoverd.daemon.single_instance import WatchedAlready, WatchedClusters
from tests.support.config_files import SHORT


@pytest.fixture
def own(tmp_path, monkeypatch):
    """Return the state directory of a user who cannot write to the system directories."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("failoverd.config.load.may_make", lambda _: False)
    return tmp_path / "state" / "failoverd"


def test_state_and_socket_of_an_ordinary_user_lie_in_his_own_folder(tmp_path, own, monkeypatch):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT)
    daemon = load(file, check_files=False).daemon
    assert (daemon.state_dir, daemon.control_socket) == (own, own / "control.sock")
    own.mkdir(parents=True)
    daemon.control_socket.touch()
    monkeypatch.setattr("failoverd.cli.client.CONTROL_SOCKET", tmp_path / "none")
    assert socket_path(str(file), None) == str(daemon.control_socket)


def test_what_is_written_is_used_whoever_runs_it(tmp_path, own):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT + "daemon: {state_dir: /s, control_socket: /c}\n")
    daemon = load(file, check_files=False).daemon
    assert (str(daemon.state_dir), str(daemon.control_socket)) == ("/s", "/c")


def test_whoever_may_write_above_a_folder_may_make_it(tmp_path):
    assert places.may_make(tmp_path / "a" / "b")
    assert places.may_make(tmp_path)


def test_a_second_daemon_on_this_machine_is_told_of_the_first(tmp_path):
    first, second = WatchedClusters(), WatchedClusters()
    try:
        first.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        first.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        second.hold("other", f"{os.getpid()}2", "10.0.0.1:5432")
        second.hold("a copy", f"{os.getpid()}1", "10.0.0.2:5432")
        with pytest.raises(WatchedAlready, match=f"watches main already .process {os.getpid()}"):
            second.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        first.release("main")
        second.release("main")
        second.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
    finally:
        first.close()
        second.close()
