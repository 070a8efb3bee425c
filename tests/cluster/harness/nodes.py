"""Describe a real server as a node to probe."""

from failoverd.clock import monotonic
from failoverd.core.facts.values import NodeName
from failoverd.effects.context import Node
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress


def node(pair, server) -> Node:
    password = pair.password_file.read_text().strip()
    name = NodeName(server.name)
    arguments = {
        "data_dir": str(server.data_dir),
        "bin_dir": str(server.binaries.directory),
        "port": str(server.port),
        "socket_dir": str(server.socket_dir),
        "superuser": "postgres",
        "become": " ".join(server.become),
        "state_dir": str(server.directory / "host"),
        "unrelated_managers": "repmgrd",  # A test in another process starts a fake one.
        "server_log": str(server.log),
    }
    address = SqlAddress(
        "127.0.0.1", server.port, "failoverd", "postgres", lambda: password, "disable"
    )
    return Node(name, LocalHost(name, monotonic), address, arguments)
