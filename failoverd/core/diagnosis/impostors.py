"""Detect a foreign WAL receiver that acknowledges commits under a synchronous standby's name.

PostgreSQL identifies synchronous standbys by `application_name` alone, which a cloned host shares
with its original. While such a receiver is connected, an acknowledged commit may be on no node of
the cluster, so the synchronous guarantee is not relied on (rule 5).
"""

from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, NodeReport, Sender
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.sync_guarantee import Impostor, SyncGuarantee, parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy


def detect_impostor(
    memory: Memory, earlier: ClusterView, view: ClusterView, policy: Policy
) -> Memory:
    """Record whether an unknown WAL receiver is using a synchronous standby's name.

    While one is, failoverd does not assume that acknowledged commits are on a standby.
    """
    guarantee = memory.promise
    if guarantee is None or memory.primary is None:
        return memory
    server = view.server(memory.primary)
    impostor = _find_impostor(guarantee, memory, earlier.report(memory.primary), view, policy)
    if impostor is not None and guarantee.impostor is None:
        guarantee = replace(guarantee, in_force=False, earlier=None, impostor=impostor)
    elif impostor is None and guarantee.impostor is not None and server is not None:
        if not _has_disconnected(guarantee.impostor, server.senders, memory, view, policy):
            return memory
        # The real standbys must first flush all that the impostor may have acknowledged.
        guarantee = replace(guarantee, since=server.written_lsn, impostor=None)
    return memory if guarantee is memory.promise else replace(memory, promise=guarantee)


def _find_impostor(
    guarantee: SyncGuarantee, memory: Memory, earlier: NodeReport, view: ClusterView, policy: Policy
) -> Impostor | None:
    requirement, server = parse_setting(guarantee.standby_names), view.server(memory.primary)
    hosts = {node.host for node in policy.nodes.values()}
    for name in filter(is_keeper, () if requirement is None else requirement.names):
        if len(copies := _addresses_of(name, () if server is None else server.senders)) > 1:
            return Impostor(name, tuple(sorted(copies)), is_ambiguous=True)
    for name, nodes in _nodes_by_name(memory, policy).items():
        if requirement is None or not requirement.covers(name):
            continue
        # A standby that reconnects has two rows for a while, but they have the same address.
        addresses = _addresses_of(name, () if server is None else server.senders)
        if len(addresses) > len(nodes):
            foreign = addresses - hosts
            return Impostor(name, tuple(sorted(foreign or addresses)), foreign == addresses)
        senders = senders_named(name, () if earlier.server is None else earlier.server.senders)
        ahead = {
            sender.client_address
            for sender in senders
            if all(
                _has_less_wal_than_acknowledged(view.report(node), sender, earlier)
                for node in nodes
            )
        }
        if ahead - hosts:
            return Impostor(name, tuple(sorted(ahead - hosts)), is_ambiguous=True)
    return None


def _has_less_wal_than_acknowledged(
    standby: NodeReport, sender: Sender, primary: NodeReport
) -> bool:
    """Return whether the standby has less WAL than was acknowledged under its name.

    `sender` is the row of the primary's pg_stat_replication that holds the acknowledgment.
    """
    server = standby.server
    if server is None or server.received_lsn is None or server.position_unknown:
        return False
    is_later = standby.began_at > max(primary.held.ended_at, primary.fresh.ended_at)
    return is_later and sender.flush_lsn is not None and server.received_lsn < sender.flush_lsn


def _has_disconnected(
    impostor: Impostor,
    senders: tuple[Sender, ...],
    memory: Memory,
    view: ClusterView,
    policy: Policy,
) -> bool:
    """Return whether the unknown WAL receiver that used a standby's name has disconnected."""
    if is_keeper(impostor.name):
        return len(_addresses_of(impostor.name, senders)) <= 1
    connected = senders_named(impostor.name, senders)
    suspects = [sender for sender in connected if sender.client_address in impostor.addresses]
    if not suspects:
        return True
    # Behind NAT, a real standby's address is foreign too. It is the only receiver if it keeps up.
    servers = [view.server(node) for node in _nodes_by_name(memory, policy).get(impostor.name, ())]
    flushed = [sender.flush_lsn for sender in suspects if sender.flush_lsn is not None]
    hosts = {node.host for node in policy.nodes.values()}
    is_known_address = not impostor.is_ambiguous and hosts.isdisjoint(impostor.addresses)
    return not is_known_address and all(
        server is not None
        and server.receiver is not None
        and server.received_lsn is not None
        and all(server.received_lsn >= position for position in flushed)
        for server in servers
    )


def _nodes_by_name(memory: Memory, policy: Policy) -> dict[str, list[NodeName]]:
    nodes: dict[str, list[NodeName]] = {}
    for node in policy.nodes:
        if node != memory.primary:
            nodes.setdefault(memory.name_on_primary(node).lower(), []).append(node)
    return nodes


def _addresses_of(name: str, senders: tuple[Sender, ...]) -> set[str]:
    return {sender.client_address for sender in senders_named(name, senders)}


def senders_named(name: str, senders: tuple[Sender, ...]) -> list[Sender]:
    """Return the streaming receivers with this `application_name`, given in lowercase."""
    return [
        sender for sender in senders if sender.streams and sender.application_name.lower() == name
    ]
