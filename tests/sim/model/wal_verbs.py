"""The simulated verbs of wal_read.sh, wal_receive.sh, timelines.sh and diverged.sh.

WAL travels as bytes, in whole pages. As on a real disk, zeros follow the last record.
"""

import base64
import hashlib

from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import Lsn
from tests.sim.model.host_request import DONE, NO_SEGMENT, NOT_DONE, Act, Answer
from tests.sim.model.keeper import SEGMENT
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import RECORD_BYTES, Host, Server, lsn, position_of
from tests.sim.model.world import World

PAGE_BYTES = 2 * RECORD_BYTES
SEGMENT_BYTES = SEGMENT * RECORD_BYTES
UNREAD = "its WAL cannot be read"


def wal_bytes(wal: list[int], start: Lsn, count_bytes: int) -> bytes:
    first = position_of(start)
    records = wal[first : first + count_bytes // RECORD_BYTES]
    return b"".join(b"%*d" % (RECORD_BYTES, record) for record in records).ljust(count_bytes, b"\0")


def _is_readable(host: Host, act: Act) -> bool:
    return bool(host.server.wal) and not host.wal_unreadable and _knows(host.server, act.timeline)


def _knows(server: Server, timeline: int) -> bool:
    """Return whether the server's WAL is on that timeline, or is known to lead to it."""
    return timeline == server.timeline or server.timeline < timeline == server.heading[0]


def wal_fields(host: Host, act: Act) -> dict[str, object]:
    """Return the end of the WAL and its last pages, as far as they are requested and readable."""
    if act.start is None or not _is_readable(host, act):
        return {}
    wal = host.server.wal
    fields: dict[str, object] = {
        "last_record": lsn(len(wal) - 1), "wal_end": lsn(len(wal)), "wal_timeline": act.timeline,
        "wal_segment": SEGMENT_BYTES, "wal_block": PAGE_BYTES,
    }  # fmt: skip
    first_page = Lsn(act.start.bytes - act.start.bytes % PAGE_BYTES)
    count_bytes = -((first_page - lsn(len(wal))) // PAGE_BYTES) * PAGE_BYTES
    if 0 < count_bytes <= act.inline_bytes:
        pages = base64.b64encode(wal_bytes(wal, first_page, count_bytes)).decode()
        fields |= {"pages_from": first_page, "pages_b64": pages}
    return fields


def wal_end(world: World, host: Host, act: Act) -> Steps:
    yield 0.04
    if host.server.timeline > act.timeline:
        return Answer(NOT_DONE, "gone")
    fields = wal_fields(host, act)
    return Answer(DONE, fields=fields) if fields else Answer(NOT_DONE, UNREAD)


def send(world: World, host: Host, act: Act) -> Answer:
    if not _is_readable(host, act):
        return Answer(NOT_DONE, UNREAD)
    data = wal_bytes(host.server.wal, act.start, act.count_bytes)
    return Answer(DONE, fields={"sha256": hashlib.sha256(data).hexdigest()}, data=data)


def receive(world: World, host: Host, act: Act) -> Steps:
    """Write the pages over whatever the standby has at their position."""
    server, first, boot = host.server, position_of(act.start), host.boot
    data, checksum = act.data[: act.count_bytes], act.data[act.count_bytes :]
    yield world.random.uniform(0.02, 0.5)
    if host.boot != boot or not host.up:
        return None
    if hashlib.sha256(data).hexdigest().encode() != checksum:
        return Answer(NOT_DONE, "the data did not arrive intact")
    if host.disk_full:
        return Answer(NOT_DONE, "no space left on device")
    if not (_knows(server, act.timeline) and server.recovery):
        return Answer(NOT_DONE, "it is no standby on that timeline")
    if first > len(server.wal):
        return Answer(NO_SEGMENT, "the WAL before it is missing")
    if not host.drops_writes:
        records = [int(record) for record in data.rstrip(b"\0").split()]
        world.log(host.name, f"is given {len(records)} records from {first} by {act.owner}")
        rest = [] if data.endswith(b"\0") else server.wal[first + len(records) :]
        server.wal = [*server.wal[:first], *records, *rest]
        _cross_forks(server)
        world.kernel.after(0.05, world.replay, server, server.life)
    return Answer(DONE, fields={} if act.until is None else wal_fields(host, act))


def _cross_forks(server: Server) -> None:
    target, parents = server.heading
    passed = tuple(entry for entry in parents if entry[1] < len(server.wal))
    timeline = target if passed == parents else parents[len(passed)][0]
    if timeline > server.timeline:
        server.timeline, server.history = timeline, passed


def timelines(world: World, host: Host, act: Act) -> Answer:
    server = host.server
    if not act.history and server.timeline >= act.timeline:
        return Answer(DONE)
    if not (server.lets_in(world.now) and server.recovery and server.slot.startswith(FROZEN_SLOT)):
        return Answer(NOT_DONE, "it is no frozen standby that answers")
    if host.disk_full:
        return Answer(NOT_DONE, "no space left on device")
    parents = tuple((timeline, position_of(end)) for timeline, end in act.history)
    if not parents:
        server.placeholders = act.timeline if server.heading[0] < act.timeline else 0
    elif parents[: len(server.history)] != server.history:
        return Answer(NOT_DONE, "its history differs")
    else:
        server.heading, server.placeholders = (act.timeline, parents), 0
    return Answer(DONE)


def history(world: World, host: Host, act: Act) -> Answer:
    if act.timeline > host.server.timeline:
        return Answer(NOT_DONE, "the history file is missing")
    parents = (
        f"{parent} {lsn(end)}" for parent, end in host.server.history if parent < act.timeline
    )
    return Answer(DONE, fields={"parent": tuple(parents)})


def diverged(world: World, host: Host, act: Act) -> Answer:
    """Count the commits on one timeline from a position on."""
    server, first = host.server, position_of(act.start)
    if host.wal_unreadable:
        return Answer(NOT_DONE, UNREAD)
    end = max(first, dict(server.history).get(act.timeline, len(server.wal)))
    commits = sum(record > 0 for record in server.wal[first:end])
    fields = {"commits": commits, "end": lsn(end), "complete": True, "command": "pg_waldump"}
    return Answer(DONE, fields={**fields, "own_wal": server.timeline == act.timeline})
