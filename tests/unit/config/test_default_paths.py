"""An unprivileged user can run a daemon, and only one daemon per machine watches a cluster."""

import os

import pytest

from failoverd.cli.client import socket_path
from failoverd.config import default_paths
from failoverd.config.load import load
from failoverd.daemon.single_instance import WatchedAlready, WatchedClusters
from tests.support.config_files import SHORT


@pytest.fixture
def user_state_dir(tmp_path, monkeypatch):
    """Return the state directory of a user who cannot write to the system directories."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("failoverd.config.load.may_make", lambda _: False)
    return tmp_path / "state" / "failoverd"


def test_unprivileged_user_gets_state_and_socket_in_own_directory(
    tmp_path, user_state_dir, monkeypatch
):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT)
    daemon = load(file, check_files=False).daemon
    assert (daemon.state_dir, daemon.control_socket) == (
        user_state_dir,
        user_state_dir / "control.sock",
    )
    user_state_dir.mkdir(parents=True)
    daemon.control_socket.touch()
    monkeypatch.setattr("failoverd.cli.client.CONTROL_SOCKET", tmp_path / "none")
    assert socket_path(str(file), None) == str(daemon.control_socket)


def test_configured_paths_override_per_user_defaults(tmp_path, user_state_dir):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT + "daemon: {state_dir: /s, control_socket: /c}\n")
    daemon = load(file, check_files=False).daemon
    assert (str(daemon.state_dir), str(daemon.control_socket)) == ("/s", "/c")


def test_directory_can_be_created_if_an_ancestor_is_writable(tmp_path):
    assert default_paths.may_make(tmp_path / "a" / "b")
    assert default_paths.may_make(tmp_path)


def test_second_daemon_for_same_cluster_is_refused(tmp_path):
    first, second = WatchedClusters(), WatchedClusters()
    try:
        first.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        first.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        second.hold("other", f"{os.getpid()}2", "10.0.0.1:5432")
        second.hold("a copy", f"{os.getpid()}1", "10.0.0.2:5432")
        with pytest.raises(WatchedAlready, match=f"already manages main .process {os.getpid()}"):
            second.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
        first.release("main")
        second.release("main")
        second.hold("main", f"{os.getpid()}1", "10.0.0.1:5432")
    finally:
        first.close()
        second.close()
