"""Allows only one daemon per cluster on this host.

A second daemon would take over the first one's dead-man switch and incident numbers. As a lock, a
daemon binds an abstract socket named after the cluster, which is released when the process exits.
Source: unix(7).
"""

import errno
import hashlib
import os
import socket

from failoverd.api.server import peer_of

LAST_SYSTEM_USER = 999
"""The highest user ID that distributions assign to system users.

A cluster lock held by another user with a higher ID is ignored, so that an ordinary user cannot
keep the daemon from running.
"""


class WatchedAlready(Exception):  # noqa: N818  # The name states what happened.
    """Another daemon on this host already manages the cluster."""


class WatchedClusters:
    """The cluster locks that this daemon holds."""

    def __init__(self) -> None:
        self._held: dict[str, socket.socket] = {}

    def hold(self, cluster: str, system_identifier: str, address: str) -> None:
        """Lock the cluster, or raise WatchedAlready if another daemon holds the lock.

        The lock is named after the system identifier and the address of one node. The address is
        needed because a cloned cluster has the same system identifier as the original.
        """
        if cluster in self._held:
            return
        digest = hashlib.sha256(f"{system_identifier} {address}".encode()).hexdigest()
        name = f"\0failoverd/{digest}"
        lock = self._held[cluster] = socket.socket(socket.AF_UNIX)
        try:
            lock.bind(name)
            lock.listen()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                _raise_if_trusted_holder(cluster, name)

    def release(self, cluster: str) -> None:
        lock = self._held.pop(cluster, None)
        if lock is not None:
            lock.close()

    def close(self) -> None:
        for cluster in tuple(self._held):
            self.release(cluster)


def _raise_if_trusted_holder(cluster: str, name: str) -> None:
    with socket.socket(socket.AF_UNIX) as client:
        try:
            client.connect(name)
            process, user = peer_of(client)
        except OSError:
            return  # The holder has just exited.
    if user <= LAST_SYSTEM_USER or user == os.geteuid():
        raise WatchedAlready(
            f"another failoverd on this host already manages {cluster} (process {process}), and"
            " the two would undo each other's actions. Stop one of them, or set"
            " failover: {mode: observe} to monitor only"
        )
