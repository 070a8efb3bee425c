"""A logical slot, its copies on standbys, and a consumer that follows the primary."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import NodeName, ServerFacts, Slot, SlotSettings
from failoverd.core.facts.logical_slots import SYNCHRONIZES_SINCE
from tests.sim.model.host_request import DONE, NOT_DONE, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host, Server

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

    def has_gap(self, server: Server) -> bool:
        """Return whether the consumer would skip changes if it read from this server's slot."""
        return server.wal[: len(self.consumed)] != self.consumed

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
        world.logical.holders.discard(host.name)
    else:
        world.logical.settings[host.name] = SlotSettings(synchronizes=True, awaited=act.standbys)
    world.log(host.name, f"{act.verb} {act.standbys} by {act.owner}")
    return Answer(DONE)
