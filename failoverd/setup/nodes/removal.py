"""Inspects the hosts for `failoverd remove`, and collects the facts about the leaving node."""

import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass

import click

from failoverd.core.facts.reserved_names import slot_name
from failoverd.observability.documents import Status
from failoverd.setup.execution.session import Session, daemon_acts, member_on, running_members
from failoverd.setup.hosts.addresses import resolved
from failoverd.setup.hosts.findings import Found, Member, known_addresses
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.record.record import Notes
from failoverd.setup.record.record_entry import Entry
from failoverd.text import listed

_FENCED_JOBS = frozenset({"quarantined", "owed_guard", "rejoining"})
SERVER_KEYS = ("owner", "bin_dir", "data_dir", "unit", "debian_cluster")


@dataclass(frozen=True, slots=True)
class Removal:
    """The node that `failoverd remove` is removing, and the current state of its cluster."""

    session: Session
    name: str
    host: Found | SetupError
    members: Sequence[Member]
    """The remaining nodes on which PostgreSQL is running, with the primary first."""
    status: Status
    notes: Notes
    """Facts about the node, saved on disk so that an interrupted removal can be resumed.

    They are its `addresses`, application `names`, replication `slots`, `server` details, and
    `followers`, which are the standbys that stream from it.
    """

    @property
    def addresses(self) -> Sequence[str]:
        return self.notes["addresses"]

    @property
    def is_former_primary(self) -> bool:
        return bool(self.notes["fenced"])

    @property
    def shells(self) -> dict[str, Shell]:
        shells = {"": self.session.local, **{m.name: m.host.machine for m in self.members}}
        return shells | ({self.name: self.host.machine} if isinstance(self.host, Found) else {})

    @property
    def entries(self) -> list[Entry]:
        """Return the changes that setup made on the node's host and that are to be undone.

        They are ordered newest first. A former primary keeps the script that prevents it from
        starting as a primary.
        """
        return [
            entry
            for entry in reversed(self.session.record.on_host_of(self.name))
            if not (self.is_former_primary and entry.is_gate)
            and not self.session.configuration.templates.owns(entry)
        ]


def followers_of(
    addresses: Collection[str], members: Sequence[Member], status: Status, name: str
) -> list[str]:
    """Return the nodes that stream from the node `name`, which has these addresses."""
    followers = {other for other, node in status["nodes"].items() if node["follows"] == name}
    for member in members:
        if (member.server.sql["upstream"] or {}).get("host") in addresses:
            followers.add(member.name)
    return sorted(followers)


def inspect_for_removal(
    session: Session, name: str, status: Status
) -> tuple[Removal, dict[str, str]]:
    """Inspect all hosts, and collect the facts that are needed to remove the node.

    Also return the other nodes that could not be inspected, each with the reason.
    """
    cluster, node = session.configuration.cluster, status["nodes"].get(name)
    earlier = session.unfinished.of(name)
    address = node["address"].rpartition(":")[0] if node else ""
    target = session.target_of(name) or address
    click.echo(f"Inspecting {listed(dict.fromkeys([name, *cluster.nodes]))} ...")
    hosts = session.inspect([*filter(None, [target]), *map(session.target_of, cluster.nodes)])
    host = hosts.get(target) or SetupError("the host's address is not known")
    members, missing = running_members(session, hosts, status, but=name)
    own = member_on(host, name, cluster, status["system_identifier"] or "")
    addresses = {address, *(known_addresses(host) if isinstance(host, Found) else ())}
    if configured := cluster.nodes.get(name):
        addresses |= {configured.host, configured.replication_host or ""}
    facts = _replication_identities(name, own, resolved(addresses), members)
    facts["followers"] = set(followers_of(facts["addresses"], members, status, name))
    notes = {key: sorted({*earlier.get(key, ()), *values} - {""}) for key, values in facts.items()}
    server = earlier.get("server") or _server_of(session, name, own, host)
    is_fenced = node is not None and node["job"] in _FENCED_JOBS
    is_fenced = is_fenced or bool(earlier.get("fenced")) or _could_be_primary(host, server)
    # A node that `add` has not finished is fenced too, but has never been a primary.
    fenced = ["yes"] if is_fenced and "add" not in earlier else []
    notes = {**earlier, **notes, "server": server, "fenced": fenced}
    return Removal(session, name, host, members, status, notes), missing


def _replication_identities(
    name: str, own: Member | str, addresses: set[str], members: Sequence[Member]
) -> dict[str, set[str]]:
    """Return the addresses, application names and slots by which the other servers know a node."""
    standbys = [standby for member in members for standby in member.server.sql["standbys"]]
    addresses = addresses | {standby["address"] for standby in standbys if standby["name"] == name}
    addresses -= {address for member in members for address in known_addresses(member.host)}
    names = {name, *(standby["name"] for standby in standbys if standby["address"] in addresses)}
    known_slots = [slot for member in members for slot in member.server.sql["slots"]]
    slots = {slot_name(name), *(s["name"] for s in known_slots if s["address"] in addresses)}
    if isinstance(own, Member):
        names.add(own.server.sql["own_name"])
        slots.add(own.server.sql["slot"])
    slots -= {member.server.sql["slot"] for member in members if not member.is_primary}
    return {"addresses": addresses, "names": names, "slots": slots}


def _could_be_primary(host: Found | SetupError, server: Sequence[str]) -> bool:
    """Return whether the node's data directory is that of a primary, whether fenced or not."""
    if isinstance(host, SetupError) or not server:
        return False
    directory = shlex.quote(server[SERVER_KEYS.index("data_dir")])
    script = "[ -e PG_VERSION ] && { [ -e failoverd.guard ] || [ ! -e standby.signal ]; }"
    return host.machine.run(f"cd {directory} && {script}").status == 0


def _server_of(
    session: Session, name: str, own: Member | str, host: Found | SetupError
) -> list[str]:
    """Return the owner, directories and systemd unit of the node's server, in `SERVER_KEYS` order.

    If the server is not running, they come from what setup recorded. The list is empty if they are
    unknown.
    """
    if isinstance(own, Member):
        return [getattr(own.server, key) for key in SERVER_KEYS]
    recorded: dict[str, str] = {}
    for entry in session.record.on_host_of(name):
        recorded |= {key: value for key, value in entry.arguments.items() if value}
    is_known = {"owner", "bin_dir", "data_dir"} <= recorded.keys()
    running = host.servers if isinstance(host, Found) else ()
    if not is_known or any(s.sql and s.data_dir == recorded["data_dir"] for s in running):
        return []  # A server that runs there belongs to another cluster, and is left alone.
    return [recorded.get(key, "") for key in SERVER_KEYS]


def daemon_manages_synchronous(removal: Removal) -> bool:
    """Return whether the daemon takes the node out of synchronous replication by itself."""
    cluster = removal.session.configuration.cluster
    return daemon_acts(removal.status) and cluster.synchronous != "unmanaged"
