"""Allows only one daemon per cluster on this host.

A second daemon would take over the first one's dead-man switch and epochs. As a lock, a daemon
binds an abstract socket named after the cluster, which is released when the process exits. Source:
unix(7).
"""

from __future__ import annotations

import errno
import hashlib
import os
import socket

from failoverd.api.server import peer_of

LAST_SYSTEM_USER = 999
"""Highest system user ID on any distribution. An ordinary user must not block a service."""


class WatchedAlready(Exception):  # noqa: N818 - what happened
    """Another daemon on this host already manages the cluster."""


class WatchedClusters:
    """The cluster locks that this daemon holds."""

    def __init__(self) -> None:
        self._held: dict[str, socket.socket] = {}

    def hold(self, cluster: str, system_identifier: str, address: str) -> None:
        """Lock the cluster, or raise WatchedAlready.

        `address` is that of one of its nodes. It distinguishes a cloned cluster, which has the same
        system identifier.
        """
        if cluster in self._held:
            return
        known_by = hashlib.sha256(f"{system_identifier} {address}".encode()).hexdigest()
        name = f"\0failoverd/{known_by}"
        held = self._held[cluster] = socket.socket(socket.AF_UNIX)
        try:
            held.bind(name)
            held.listen()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                _give_way(cluster, name)

    def release(self, cluster: str) -> None:
        held = self._held.pop(cluster, None)
        if held is not None:
            held.close()

    def close(self) -> None:
        for cluster in tuple(self._held):
            self.release(cluster)


def _give_way(cluster: str, name: str) -> None:
    with socket.socket(socket.AF_UNIX) as asking:
        try:
            asking.connect(name)
            process, user = peer_of(asking)
        except OSError:
            return  # it has just ended
    if user <= LAST_SYSTEM_USER or user == os.geteuid():
        raise WatchedAlready(
            f"another failoverd on this machine watches {cluster} already (process {process}), and"
            " the two would undo each other's acts. Stop one of them, or write"
            " failover: {mode: observe} to only watch"
        )
