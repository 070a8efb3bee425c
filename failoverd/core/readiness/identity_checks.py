"""Checks that a node's SQL address and SSH login lead to the same, expected server."""

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.neighbors import restore_address_order
from failoverd.core.readiness.survey import (
    Check,
    ServerReadiness,
    Survey,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import shell_word


def identity(survey: Survey, node: NodeName) -> Check | None:
    """SQL and SSH reach the same server, and it belongs to this cluster."""
    report = survey.view.report(node)
    server, facts = report.server or report.last_server, report.host.facts
    if server is None or facts is None:
        return not_known("SQL or SSH did not respond")
    directory = server.data_directory or "the output of SHOW data_directory"
    if facts.system_identifier != server.system_identifier:
        return fails(
            "the data directory found on the node's host belongs to another server (system"
            f" identifier {facts.system_identifier}, not {server.system_identifier})",
            here(f"set postgres.data_dir of {node} to {directory}"),
        )
    expected = survey.memory.system_identifier
    if expected is not None and server.system_identifier != expected:
        if node == survey.primary and survey.to_do:
            upgraded = "only if you upgraded or rebuilt the whole cluster"
            return fails(
                f"this node belongs to another cluster (system identifier"
                f" {server.system_identifier}, not {expected})",
                here(survey.to_do, f"or, {upgraded}: failoverd accept {shell_word(node)}"),
            )
        return fails(
            f"this node belongs to another cluster (system identifier {server.system_identifier},"
            f" not {expected})",
            here(
                f"set the host of {node} to a node of this cluster, or rebuild the server with"
                " pg_basebackup"
            ),
            here(
                f"failoverd accept {shell_word(node)}",
                "run this only if you upgraded or rebuilt the whole cluster",
            ),
        )
    if node not in survey.memory.calibrations:
        if not report.host_of_now:
            return not_known("the node's host has not been probed since the server started")
        return fails(
            "the server that responds to SQL was not found on the host reached over SSH, so"
            " failoverd could not verify that it is stopped",
            here(
                f"set postgres.data_dir of {node} to {directory}, and its `host` to the database"
                " host's own address"
            ),
        )
    return passes("SQL and SSH reach the same server")


def installation(survey: Survey, node: NodeName) -> Check | None:
    """The server's data directory is still where failoverd detected it."""
    recorded, moved = survey.memory.installations.get(node), survey.memory.moved.get(node)
    if recorded is None:
        return None
    if moved is not None:
        return fails(
            f"this node's data directory changed from {recorded.data_dir} to {moved.data_dir}:"
            " failoverd will not act on this node until you accept the change",
            here(f"failoverd accept {shell_word(node)}"),
        )
    return passes(f"this node's PostgreSQL installation was detected: {recorded}")


def node_address(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The node's address reaches PostgreSQL directly, not a pooler, virtual IP or other node."""
    configured = survey.policy.nodes[node]
    twin = _other_node_at_same_server(survey, node)
    if twin is not None:
        return fails(
            f"{node} and {twin} are the same server",
            here(
                f"set the host of {node} and of {twin} to their own addresses, not to a virtual IP"
            ),
        )
    if server.server_port and server.server_port != configured.port:
        return fails(
            f"the responding server listens on port {server.server_port}, not {configured.port}: a"
            " pooler or proxy sits between failoverd and PostgreSQL",
            here(
                f"nodes: {{{node}: {{postgres: {{port: {server.server_port}}}}}}}",
                "PostgreSQL's own port",
            ),
        )
    if not server.server_address and not configured.host.startswith("/"):
        return fails(
            "failoverd's connection arrives over a Unix socket: a pooler sits between failoverd"
            " and PostgreSQL",
            here(f"set host and postgres.port of {node} to PostgreSQL's own address and port"),
        )
    host = survey.found.hosts.get(node)
    if host is not None and survey.policy.is_virtual_ip(host.main_address):
        return warns(
            decisions.SECONDARY_ADDRESS,
            f"the virtual IP {host.main_address} has become the host's main address in place of"
            f" {configured.host}, so the host's connections come from it",
            restore_address_order(node),
        )
    if host is not None and host.address_secondary:
        return warns(
            decisions.SECONDARY_ADDRESS,
            f"{configured.host} is a secondary address of its host, so it may be a virtual IP that"
            " can move to another host",
            here(f"set the host of {node} to that host's main address"),
        )
    return passes("this node's address reaches PostgreSQL directly")


def _other_node_at_same_server(survey: Survey, node: NodeName) -> NodeName | None:
    started_us = survey.found.servers[node].started_us
    others = (other for other in sorted(survey.found.servers) if other != node)
    return next(
        (other for other in others if survey.found.servers[other].started_us == started_us), None
    )
