"""Tells the operator what a removal will do, and what is left to do after it."""

from collections.abc import Iterator

from failoverd.observability.consumer_warnings import lost_slot_warnings
from failoverd.setup.health import balancer_text
from failoverd.setup.hosts.findings import Found, streams_from
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.nodes.removal import Removal, daemon_manages_synchronous, followers_of
from failoverd.setup.steps.synchronous import stays_asynchronous


def effect_on_applications(removal: Removal, *, stops_server: bool) -> str:
    fate = "are ended" if stops_server else "will see no new data"
    primary = removal.members[0].name
    return f"Applications stay connected to {primary}. Any sessions on {removal.name} {fate}."


def consequences(removal: Removal) -> Iterator[str]:
    """Yield the lines that tell the operator what else the removal will do, besides its steps."""
    name, status = removal.name, removal.status
    if isinstance(removal.host, SetupError) and (name in status["nodes"] or removal.entries):
        yield f"Nothing is changed on {name}: {str(removal.host).splitlines()[0]}"
    if removal.is_former_primary and isinstance(removal.host, Found):
        yield (
            f"{name} may hold the data of a former primary, so its standby.signal and start gate"
            " stay in place, if it has them."
        )
    if name not in status["nodes"]:
        return
    yield f"failoverd will no longer promote {name} or send reads to it."
    yield from lost_slot_warnings(status, name, "the removal")
    if status["nodes"][name]["job"] == "rejoining":
        yield f"A rebuild of {name} that is in progress will be cancelled."
    for follower in followers_of(removal.notes["addresses"], removal.members, status, name):
        yield f"{follower} streams from {name}, and will be pointed at {status['primary']}."
    cluster = removal.session.configuration.cluster
    if daemon_manages_synchronous(removal) and status["nodes"][name]["synchronous"]:
        lowers = (
            " If too few standbys remain, failoverd will lower the number of synchronous standbys"
            " that a commit waits for."
        )
        yield f"Commits will no longer wait for {name}.{lowers * (cluster.synchronous != 'strict')}"
    standbys = cluster.nodes.keys() - {name, removal.members[0].name}
    if daemon_manages_synchronous(removal) and stays_asynchronous(cluster, standbys):
        yield "Commits will be asynchronous, because no standby that could be promoted remains."
    elif cluster.keeper is not None and not any(
        streams_from(member, removal.members[0]) and cluster.nodes[member.name].priority != "never"
        for member in removal.members[1:]
    ):
        yield "WARNING: commits will wait for the keeper alone, and stall while this host is down."
    if len(status["nodes"]) == 2:
        yield f"WARNING: {status['primary']} will be the only node, so no failover is possible."


def cleanup_reminder(removal: Removal) -> Iterator[str]:
    if isinstance(removal.host, SetupError) and removal.entries:
        command = f"failoverd remove {removal.name}"
        yield f"If the node's host comes back, run this again to clean it up: {command}"


def reminders(removal: Removal) -> Iterator[str]:
    name, cluster = removal.name, removal.session.configuration.cluster
    yield from cleanup_reminder(removal)
    if balancer_text.is_balanced(cluster, removal.members[0]):
        yield balancer_text.removal_advice(name)
    for target in cluster.redirect:
        if target.haproxy is not None and not target.haproxy.server:
            server = target.haproxy.servers.get(name, name)
            yield f"Remove the server {server} from HAProxy's configuration."
    for slot in removal.members[0].server.sql["slots"]:
        if not slot["active"] and slot["name"] not in removal.notes["slots"]:
            yield (
                f"The replication slot {slot['name']} on {removal.members[0].name} is unused. If it"
                f" belonged to {name}, drop it with pg_drop_replication_slot."
            )
