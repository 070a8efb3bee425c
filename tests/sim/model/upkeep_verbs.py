"""The simulated verbs that refresh derived values, and retain WAL for a backup server.

They matter here because they take a host's lock and epoch while other effects need them. The backup
server never lags, so only the presence of its slots is modelled, and not their positions.
"""

import json
from collections.abc import Callable

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.derived import Derived
from tests.sim.model.host_request import DONE, NOT_DONE, SILENT, Act, Answer
from tests.sim.model.postgres import Host, Server, lsn
from tests.sim.model.world import World

BACKUP_SLOT = "vault"


def refresh(subject: Derived) -> Callable[[World, Host, Act], Answer]:
    def run(world: World, host: Host, act: Act) -> Answer:
        if not host.server.lets_in(world.now) or host.disk_full:
            return Answer(NOT_DONE, SILENT)
        host.outdated -= {subject}
        return Answer(DONE, "refreshed")

    return run


def retain_wal(world: World, host: Host, act: Act) -> Answer:
    if act.start is None:
        return _change_slots(world, host, dropped={RETAINING_SLOT})
    return _change_slots(world, host, created={RETAINING_SLOT})


def create_slots(world: World, host: Host, act: Act) -> Answer:
    return _change_slots(world, host, created={BACKUP_SLOT} & set(act.slots))


def drop_slots(world: World, host: Host, act: Act) -> Answer:
    return _change_slots(world, host, dropped=set(act.slots))


def _change_slots(world: World, host: Host, created=frozenset(), dropped=frozenset()) -> Answer:
    if not host.server.lets_in(world.now):
        return Answer(NOT_DONE, SILENT)
    host.server.backup_slots = (host.server.backup_slots | created) - dropped
    return Answer(DONE)


def backup_slots(server: Server) -> tuple[Slot, ...]:
    """Return those slots as a probe sees them. The backup server streams from any primary."""
    return tuple(
        Slot(name, name == BACKUP_SLOT and not server.recovery, "reserved", 0)
        for name in sorted(server.backup_slots)
    )


def consumer_positions(server: Server) -> dict[str, object]:
    position = str(lsn(len(server.wal)))
    names = sorted(server.backup_slots & {BACKUP_SLOT})
    slots = [{"name": name, "active": True, "position": position} for name in names]
    return {"segment_bytes": 1, "redo": "0/0", "slots": json.dumps(slots)}
