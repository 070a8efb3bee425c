"""The simulated verbs that freeze, thaw, repoint and promote a standby."""

import base64

from failoverd.config.conninfo import parse_conninfo
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.leadership import frozen_slot, split_owner
from tests.sim.model.host_request import DONE, NOT_DONE, SILENT, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import PORT, Host, Server, SyncNames, lsn
from tests.sim.model.running_effect import RunningEffect
from tests.sim.model.world import World


def _is_silent(server: Server) -> bool:
    return not server.postmaster or server.stopped or server.postmaster_stopped


def _saved_settings(world: World, server: Server) -> dict[str, object]:
    host = server.conninfo and world.address(server.conninfo)
    conninfo = host and f"host={host} port={PORT} user=replicator"
    settings = {"primary_conninfo": conninfo or "", "primary_slot_name": server.slot}
    return {
        f"saved_{name}_b64": base64.b64encode(value.encode()).decode()
        for name, value in settings.items()
    }


def _upstream_in(world: World, conninfo: str) -> NodeName | None:
    return world.node_at(parse_conninfo(conninfo)["host"]) if conninfo else None


def settings(world: World, host: Host, act: Act) -> Answer:
    if _is_silent(host.server):
        return Answer(NOT_DONE, SILENT)
    if host.server.slot.startswith(FROZEN_SLOT):
        return Answer(NOT_DONE, "it is frozen already", fields={"already_frozen": True})
    return Answer(DONE, fields=_saved_settings(world, host.server))


def upstream(world: World, host: Host, act: Act) -> Answer:
    server = host.server
    if _is_silent(server):
        return Answer(NOT_DONE, SILENT)
    fields = {
        "in_recovery": str(server.recovery).lower(),
        "frozen": server.slot.startswith(FROZEN_SLOT),
    }
    return Answer(DONE, fields=fields | _saved_settings(world, server))


def freeze(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    # The settings are written before the reload fails, so a crashed standby starts frozen.
    has_crashed = not server.postmaster and server.control is ControlState.IN_ARCHIVE_RECOVERY
    if not (server.lets_in(world.now) or has_crashed):
        return Answer(NOT_DONE, SILENT)
    if not server.recovery:
        return Answer(NOT_DONE, "it is not in recovery")
    world.happened("freezing", (server, act))
    group, _ = split_owner(act.owner)
    if not server.slot.startswith(FROZEN_SLOT):
        server.frozen_by, server.conninfo_before_freeze = group, server.conninfo
    elif server.frozen_by != group:
        server.frozen_by = ""
    server.slot = frozen_slot(Epoch(act.epoch), act.owner)
    world.detach(server)
    yield world.random.uniform(0.01, 0.2)
    if not server.serving(world.now) or not server.recovery:
        return Answer(NOT_DONE, "it went away")
    world.log(host.name, f"is frozen by {act.owner}, epoch {act.epoch}, at {server.received}")
    return Answer(DONE, fields={"position": lsn(server.received), "timeline": server.timeline})


def thaw(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    yield 0.01
    server.placeholders = 0
    if not server.slot.startswith(FROZEN_SLOT):
        return Answer(DONE)
    if _is_silent(server) and (server.postmaster or act.is_forgotten):
        return Answer(NOT_DONE, SILENT)
    if act.is_forgotten and (server.promote_at is not None or not server.recovery):
        return Answer(NOT_DONE, "it was asked to promote")
    server.slot = act.slot
    saved = server.conninfo_before_freeze if act.is_forgotten else _upstream_in(world, act.conninfo)
    world.attach(server, saved)
    world.log(host.name, f"is thawed by {act.owner}")
    return Answer(DONE) if server.postmaster else Answer(NOT_DONE, SILENT)


def follow(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    yield 0.01
    if _is_silent(server) or not server.recovery:
        return Answer(NOT_DONE, "it is no standby that answers")
    server.slot, server.placeholders = act.slot, 0
    world.attach(server, _upstream_in(world, act.conninfo))
    world.log(host.name, f"is told to follow {server.conninfo} by {act.owner}")
    return Answer(DONE)


def promote(world: World, host: Host, act: Act) -> Answer:
    server = host.server
    if not server.lets_in(world.now):
        return Answer(NOT_DONE, SILENT)
    if not server.recovery or server.slot != frozen_slot(Epoch(act.epoch), act.owner):
        return Answer(NOT_DONE, "it is not frozen by this incident")
    request_promotion(world, server, act.running)
    return Answer(DONE)


def request_promotion(world: World, server: Server, running: RunningEffect) -> None:
    """Do what `pg_promote` and `pg_ctl promote` do."""
    d = running.d
    world.happened("promotion requested", running)
    world.happened("asked", (server, running.effect, d))
    world.happened("acts", Act("promote", owner=running.context.owner, by=d.name))
    within_s = world.random.choice((0.02, 0.05, 0.3, 3.0))
    world.ask_to_promote(server, d.name, world.promotes_in or within_s)


def synchronous(world: World, host: Host, act: Act) -> Answer:
    if not host.server.lets_in(world.now):
        return Answer(NOT_DONE, SILENT)
    set_synchronous(world, host.server, act.synchronous)
    return Answer(DONE)


def set_synchronous(world: World, server: Server, setting: str) -> None:
    """Load a new `synchronous_standby_names`. Waiting commits then use the new list."""
    parsed = parse_setting(setting)
    server.sync = parsed and SyncNames(any_of=True, count=parsed.count, names=tuple(parsed.names))
    server.sync_since, server.unloaded_sync = world.now, None
    world.log(server.name, f"is told to wait for {setting or 'nobody'}")
    world.release(server)
