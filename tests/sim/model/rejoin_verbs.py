"""The simulated verbs of host_program/rejoin/rejoin.sh, and the process of rewind_or_copy.sh."""

from dataclasses import dataclass

from failoverd.core.facts.cluster import Guard
from failoverd.core.facts.values import NodeName
from tests.sim.model.host_request import ALIVE, DONE, NOT_DONE, Act, Answer
from tests.sim.model.kernel import Owner, Steps
from tests.sim.model.postgres import Host, lsn
from tests.sim.model.world import World

REWIND_S, COPY_S = 0.4, 4.0
CONNECT_TIMEOUT_S = 10.0


@dataclass(slots=True)
class RejoinState:
    """The state file of a rejoin, and the process that writes it."""

    act: Act
    process: Owner
    boot: int
    since: float
    tries: int
    phase: str = "begun"
    cause: str = ""
    is_untouched: bool = True
    is_cancelled: bool = False

    @property
    def is_half_done(self) -> bool:
        """Whether the data is partly overwritten, so that no server can start on it."""
        return not self.is_untouched and self.phase != "started" and self.cause != "not_started"


def _is_running(host: Host) -> bool:
    return host.rejoin is not None and host.rejoin.process.alive


def status(world: World, host: Host, act: Act) -> Answer:
    state = host.rejoin
    if state is None:
        return Answer(DONE, fields={"running": False, "phase": "none", "request": ""})
    seconds = int(world.now - state.since) if state.boot == host.boot else None
    is_copy = state.act.method == "copy"
    fields: dict[str, object] = {
        "running": _is_running(host), "phase": state.phase, "seconds": seconds,
        "method": "copy" if is_copy else "rewind", "source": state.act.source,
        "copied_from": state.act.source if is_copy else None, "request": state.act.request,
        "cause": state.cause, "failure": state.cause, "tries": state.tries,
        "untouched": state.is_untouched or None,
    }  # fmt: skip
    if state.phase == "started" and (seconds is None or seconds >= 3):
        fields["server_exited"] = not host.server.processes or None
        fields["replay_idle_seconds"] = int(world.now - host.server.started_at)
    return Answer(DONE, fields=fields)


def prepare_source(world: World, host: Host, act: Act) -> Answer:
    server = host.server
    if not server.lets_in(world.now) or server.recovery:
        return Answer(NOT_DONE, "it is no primary that answers")
    return Answer(DONE, fields={"timeline": server.timeline, "retained_from": lsn(len(server.wal))})


def start(world: World, host: Host, act: Act) -> Answer:
    if _is_running(host):
        return status(world, host, act)
    if host.disk_full:
        return Answer(NOT_DONE, "the state file cannot be written")
    if host.server.may_commit():
        return Answer(ALIVE, "it takes writes")
    world.forget_lease(host)
    last, tries = host.rejoin, 0
    if last is not None and (last.act.request, last.act.source) == (act.request, act.source):
        was_interrupted = last.cause == "interrupted" or (last.phase == "started" and not act.again)
        tries = last.tries + 1 if was_interrupted else 0
    host.rejoin = state = RejoinState(act, Owner(), host.boot, world.now, tries)
    world.kernel.spawn(_run(world, host, state), state.process)
    return status(world, host, act)


def cancel(world: World, host: Host, act: Act) -> Answer:
    if _is_running(host):
        host.rejoin.is_cancelled = True
    return Answer(DONE)


def finish(world: World, host: Host, act: Act) -> Answer:
    server = host.server
    if _is_running(host) or not (server.lets_in(world.now) and server.recovery):
        return Answer(NOT_DONE, "the rejoin still runs, or no standby answers")
    server.marker = host.rejoin = None
    return Answer(DONE)


def _run(world: World, host: Host, state: RejoinState) -> Steps:
    state.cause = yield from _rewind_or_copy(world, host, state)
    state.phase, state.since = "failed" if state.cause else "started", world.now
    state.process.alive = False


def _rewind_or_copy(world: World, host: Host, state: RejoinState) -> Steps:
    """Replace the server's data and start it. Return the cause of a failure, or ""."""
    act, server, source = state.act, host.server, world.server(NodeName(state.act.source))
    if server.guard is Guard.NONE:
        server.standby_signal, server.marker = True, (act.epoch, act.owner, world.now)
    state.phase, state.is_untouched = "copying" if act.method == "copy" else "rewinding", False
    world.die(server)
    yield COPY_S if act.request else REWIND_S
    deadline = world.now + CONNECT_TIMEOUT_S
    while not (host.runs and world.both_ways(host.name, source.name)) and world.now < deadline:
        yield 0.5
    if state.is_cancelled:
        return "cancel"
    if world.now >= deadline or not source.serving(world.now) or source.recovery:
        return "interrupted"
    if host.epoch != act.epoch or host.owner not in ("", act.owner):
        return "interrupted"
    if host.disk_full or server.may_commit():
        return "refused"
    world.happened("rejoining", host)
    world.log(host.name, f"is rewound by {act.by}, to follow {source.name}")
    world.die(server)
    server.wal, server.timeline, server.history = list(source.wal), source.timeline, source.history
    server.heading, server.placeholders = (0, ()), 0
    if act.method == "copy":
        server.lacks_table_data = source.lacks_table_data
    server.standby_signal, server.slot, server.conninfo = True, "", source.name
    server.by_hand = server.powered_off = host.kept_down = False
    world.happened("step", "rewound")
    return "" if world.start(host.name, by=act.by) else "not_started"
