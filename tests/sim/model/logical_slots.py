"""A logical slot, its copies on standbys, and a consumer that follows the primary."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Guard, ServerFacts, Slot, SlotSettings
from failoverd.core.facts.logical_slots import HOLD_SLOT, SYNCHRONIZES_SINCE
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import NodeName
from tests.sim.model.host_request import DONE, NOT_DONE, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import NEW_TIMELINE, Host, Server, position_of

if TYPE_CHECKING:
    from tests.sim.model.world import World

NAME = "cdc"


@dataclass(slots=True)
class LogicalSlots:
    world: World
    version: int
    holders: set[NodeName]
    """The nodes that have the slot or a copy of it."""
    settings: dict[NodeName, SlotSettings] = field(default_factory=dict[NodeName, SlotSettings])
    consumed: list[int] = field(default_factory=list[int])
    """The WAL that the consumer has received."""
    copied_at: dict[NodeName, int] = field(default_factory=dict[NodeName, int])
    """For each standby with a salvaged copy, the length of the source's WAL at that time."""
    staged_at: dict[NodeName, int] = field(default_factory=dict[NodeName, int])
    """The same for a copy that has been received, but is not installed yet."""
    restarting: set[NodeName] = field(default_factory=set[NodeName])
    """The standbys that the host program is restarting to install a copy."""
    could_not_disable: set[NodeName] = field(default_factory=set[NodeName])
    """The nodes on which a fault kept failoverd from disabling a slot before the promotion."""

    def is_held(self, server: Server) -> bool:
        return HOLD_SLOT in self._settings(server).awaited

    def has_gap(self, server: Server) -> bool:
        """Return whether the consumer would skip changes if it read from this server's slot."""
        # Nothing protected the catalog rows of a salvaged copy while the standby replayed more WAL.
        at = self.copied_at.get(server.name)
        is_stale = at is not None and server.wal[at : at + 1] not in ([], [NEW_TIMELINE])
        return is_stale or server.wal[: len(self.consumed)] != self.consumed

    def remove(self, node: NodeName) -> None:
        self.holders.discard(node)
        self.copied_at.pop(node, None)

    def run(self) -> Steps:
        while True:
            yield 0.1
            for server in self.world.servers():
                is_up = server.serving(self.world.now) and self.world.hosts[server.name].runs
                if is_up and not server.recovery:
                    self._synchronize(server)
                    self._consume(server)

    def _synchronize(self, primary: Server) -> None:
        for standby in self.world.servers():
            if self._settings(standby).synchronizes and self.world.streams(standby, primary):
                has_slot = primary.name in self.holders
                (self.holders.add if has_slot else self.holders.discard)(standby.name)

    def _consume(self, primary: Server) -> None:
        if primary.name in self.holders and not self.has_gap(primary):
            awaited = (primary.flushed.get(NodeName(n), 0) for n in self._settings(primary).awaited)
            self.consumed += primary.wal[len(self.consumed) : min([len(primary.wal), *awaited])]

    def _settings(self, server: Server) -> SlotSettings:
        return self.settings.get(server.name, SlotSettings())

    def added_to(self, facts: ServerFacts, server: Server) -> ServerFacts:
        """Return a probe's result with the server's slots and their settings."""
        is_new = self.version >= SYNCHRONIZES_SINCE
        slots = [
            Slot(node, self.world.connected(server, node), "reserved", 0)
            for node in self.world.hosts
            if node != server.name and not server.recovery
        ]
        if server.name in self.holders:
            slots.append(Slot(NAME, True, "reserved", 0, True, failover=is_new, synced=is_new))
        return replace(
            facts,
            version=self.version,
            slots=tuple(slots),
            slot_settings=self._settings(server),
            primary_slot_name=server.slot or server.name,
        )


def maintain(world: World, host: Host, act: Act) -> Steps:
    """Run the verb `drop_logical_slots` or `synchronize_slots`."""
    yield 0.02
    assert world.logical is not None
    if not host.server.lets_in(world.now):
        return Answer(NOT_DONE, "it does not answer")
    if act.verb == "drop_logical_slots":
        world.logical.remove(host.name)
        if world.logical.is_held(host.server):
            world.logical.settings[host.name] = SlotSettings(synchronizes=True)
    else:
        world.logical.settings[host.name] = SlotSettings(synchronizes=True, awaited=act.slots)
    world.log(host.name, f"{act.verb} {act.slots} by {act.owner}")
    return Answer(DONE)


def send(world: World, host: Host, act: Act) -> Steps:
    """Run the verb `slots_send`. The length of the WAL stands for the slot's files."""
    yield world.random.uniform(0.05, 0.5)
    if host.wal_unreadable:
        return Answer(NOT_DONE, "its files cannot be read")
    has_slot = host.name in world.logical.holders
    return Answer(DONE, data=b"%d" % len(host.server.wal) if has_slot else b"")


def receive(world: World, host: Host, act: Act) -> Answer:
    """Run the verb `slots_receive`."""
    if not host.server.lets_in(world.now):
        return Answer(NOT_DONE, "it does not answer")
    if act.data:
        world.logical.staged_at[host.name] = int(act.data)
    return Answer(DONE)


def install(world: World, host: Host, act: Act) -> Steps:
    """Run the verb `slots_install`."""
    server, slots, boot = host.server, world.logical, host.boot
    assert slots is not None
    staged_at = slots.staged_at.pop(host.name, None)
    if server.guard is not Guard.FOREIGN or not server.slot.startswith(FROZEN_SLOT):
        return Answer(NOT_DONE, "it is not a frozen standby")
    if staged_at is not None and server.postmaster:
        world.happened("stopping for slots", server)
        slots.restarting.add(host.name)
        enabled, host.enabled = host.enabled, False  # a unit that is stopped is not restarted
        world.shut_down(server, fast=not server.stopped)
        host.enabled = enabled
        yield world.random.uniform(0.1, 2.0)
        slots.restarting.discard(host.name)
        if host.boot != boot or not host.up:
            return None
        slots.holders.add(host.name)
        slots.copied_at[host.name] = staged_at
        world.start_service(host, by=act.owner)
    if not server.postmaster:
        return Answer(NOT_DONE, "it is not running")
    is_copied = slots.copied_at.get(host.name) == position_of(act.until)
    return Answer(DONE, fields={"copied": NAME if is_copied else ""})
