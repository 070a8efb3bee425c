"""Build the context that runs the daemon's actions (effects) against real local servers."""

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import NodeName, SystemIdentifier, Timeline
from failoverd.core.policy import StepLimits
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.effects.context import EffectContext, Node
from failoverd.transport.postgres import SqlAddress
from tests.cluster.harness.servers import host_client, monotonic


def effect_context(*servers: Server, role: str = postgres.SUPERUSER) -> EffectContext:
    """Return an effect context whose primary is the first server. SQL sessions log in as `role`."""
    nodes = {}
    for server in servers:
        client = host_client(server)
        name = NodeName(server.name)
        address = SqlAddress("127.0.0.1", server.port, role, "postgres", lambda: None, "disable")
        nodes[name] = Node(name, client.host, address, client.arguments)
    running = next(server for server in servers if postgres.postmaster_pid(server))
    system = postgres.sql(running, "select system_identifier from pg_control_system();")
    memory = Memory(
        primary=NodeName(servers[0].name),
        system_identifier=SystemIdentifier(system),
        timeline=Timeline(1),
    )
    return EffectContext(nodes, memory, ClusterView({}), StepLimits(), monotonic, monotonic, 10.0)
