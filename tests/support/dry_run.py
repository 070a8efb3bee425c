"""Build the nodes that tests of `failoverd failover --dry-run` describe but never contact."""

from failoverd.effects.context import Node
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import HOSTS


def nodes():
    return {
        name: Node(
            name,
            LocalHost(name, lambda: 0.0),
            SqlAddress(host, 5432, "failoverd", "postgres", lambda: "hunter2"),
            {"data_dir": "/data"},
        )
        for name, host in HOSTS.items()
    }
