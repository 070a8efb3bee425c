"""Check whether a client connection, such as one through a proxy, has reached a given node."""

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.end_to_end import Reach, Verification
from failoverd.effects.context import EffectContext
from failoverd.transport.application_connection import ClientLogin, Visit, visit

CONNECT_S = 3.0

NOT_SERVED = frozenset({Outcome.REFUSED, Outcome.LOST})
"""Connection failures that mean that the host is up, but no server is behind the port.

The connection is either refused, or accepted by a proxy and then closed.
"""


def shown(endpoint: tuple[str, int]) -> str:
    """Format a host and port for a message."""
    host, port = endpoint
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def monitoring_login(node: NodeName, context: EffectContext) -> ClientLogin:
    """Return the monitoring role's login for a connection that should arrive at the given node."""
    address = context.nodes[node].address
    return ClientLogin(
        address.user, address.database, address.password, address.host, address.sslmode,
        address.sslrootcert, address.sslcert, address.sslkey,
        allows_clear_text=address.allows_clear_text,
    )  # fmt: skip


async def visit_node(node: NodeName, context: EffectContext) -> Visit:
    """Identify a node's server by connecting to the node's own address."""
    address = context.nodes[node].address
    return await visit((address.host, address.port), monitoring_login(node, context), CONNECT_S)


def arrival(
    subject: str, result: Visit, direct: Visit, node: NodeName, context: EffectContext
) -> Verification:
    """Check whether a connection through a proxy or other endpoint has reached the given node.

    The server's start time in `result` is compared with that in `direct`, a connection to the
    node's own address. `subject` describes the first connection in the resulting message.
    """
    if result.started_us is None:
        if result.outcome in NOT_SERVED and direct.ok:
            return Verification(Reach.FAILED, f"{subject} reaches no server: {result.error}")
        detail = f"{subject} from failoverd's host fails: {result.error}"
        return Verification(Reach.UNVERIFIED, detail, result.outcome is Outcome.TIMED_OUT)
    if not direct.ok:
        detail = (
            f"{subject} reaches a server, but {node} does not answer directly, so it is unknown"
            f" whether that server is {node}"
        )
        return Verification(Reach.UNVERIFIED, detail, direct.outcome is Outcome.TIMED_OUT)
    if result.started_us == direct.started_us:
        return Verification(Reach.VERIFIED, f"{subject} reaches {node}")
    started = str(result.started_us // 1_000_000)
    matches = [
        name
        for name, report in context.view.nodes.items()
        if name != node and report.server and report.server.postmaster_started == started
    ]
    unnamed = "a standby" if result.in_recovery else "another server that accepts writes"
    other = matches[0] if len(matches) == 1 else unnamed
    return Verification(Reach.FAILED, f"{subject} reaches {other}, not {node}")
