"""The simulated host program, verb by verb (see failoverd/host_program).

It repeats the checks of may_act.sh: the cluster's identity, one action at a time, expiry by the
host's clock, and the epoch with its owner. Hosts enforce these, not the daemon.
"""

from collections.abc import Callable, Generator
from dataclasses import replace

from failoverd.core.facts.cluster import ControlState, Guard, HostFacts
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch, Instant, SystemIdentifier, Timeline
from failoverd.core.leadership import split_owner
from failoverd.core.state.effects import StopMode
from tests.sim.model import (
    logical_slots,
    probe_verbs,
    rejoin_verbs,
    restart_verbs,
    standby_verbs,
    unlogged,
    upkeep_verbs,
    wal_verbs,
)
from tests.sim.model.backends import leave_psql_login
from tests.sim.model.dead_man_verbs import DEAD_MAN, arm, write_record
from tests.sim.model.host_request import (
    ALIVE,
    BUSY,
    DONE,
    EXPIRED,
    FOREIGN_GUARD,
    NO_DATA_DIR,
    NOT_DONE,
    OTHER_MANAGER,
    SILENT,
    STALE_EPOCH,
    WRONG_CLUSTER,
    Act,
    Answer,
)
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import SYSTEM, Host, lsn
from tests.sim.model.world import World


def admits(seen: tuple[Epoch, str], asked: tuple[Epoch, str]) -> bool:
    """Return whether a host that last acted for `seen` accepts `asked`, as may_act.sh does.

    Each is an epoch and its owner, which may be empty. Any daemon may use a later epoch. The same
    epoch is accepted from its owner, and from a later term of the owner's group.
    """
    (seen_epoch, seen_owner), (epoch, name) = seen, asked
    if epoch != seen_epoch:
        return epoch > seen_epoch
    if seen_owner in ("", name):
        return True
    (seen_group, seen_term), (group, term) = split_owner(seen_owner), split_owner(name)
    return group == seen_group and term > seen_term


def facts(world: World, host: Host, seen_at: float) -> HostFacts:
    server = host.server
    processes: list[tuple[int, str]] = []
    letter = server.stopped_as if server.stopped else "S"
    if server.postmaster:
        processes = [
            (server.life * 10, "T" if server.postmaster_stopped else letter),
            (server.life * 10 + 1, letter),
        ]
    elif server.orphan:
        processes = [(server.life * 10 + 1, letter)]
    marker = server.marker
    has_pid_file = server.control not in (
        ControlState.SHUT_DOWN,
        ControlState.SHUT_DOWN_IN_RECOVERY,
    )
    return HostFacts(
        seen_at=Instant(seen_at),
        boot_id=f"{host.name}-{host.boot}",
        uptime_s=host.uptime(world.now),
        user="postgres",
        directory_identity=f"1:{server.directory}",
        system_identifier=SystemIdentifier(server.system),
        control_state=server.control,
        control_timeline=Timeline(server.timeline),
        checkpoint_lsn=lsn(server.checkpoint),
        processes=tuple(processes),
        postmaster_pid=server.life * 10 if has_pid_file else None,
        postmaster_started=str(int(server.started_at)),
        listener=server.postmaster,
        guard=server.guard,
        guard_epoch=Epoch(marker[0]) if marker is not None else None,
        guard_predates_boot=server.guard is Guard.OURS and marker[2] < host.booted_at,
        epoch=Epoch(host.epoch),
        is_epoch_owned=bool(host.owner),
        has_sized_watcher=bool(host.has_units and host.watcher and host.watcher.knows_sizes),
        dead_man=host.watcher.status,
        has_disk_fault=host.is_disk_hung or host.disk_full,
        start_gate=host.gate,
        start_requested=host.start_requested,
        recorded_timeline=_recorded_timeline(host),
        other_manager=host.other_manager,
        oldest_wal=lsn(server.oldest),
        wal_timeline=Timeline(server.timeline if server.recovery else 0),
        wal_history=tuple((Timeline(t), lsn(end)) for t, end in server.history if server.recovery),
        missing_safeguards=host.missing_safeguards,
        outdated=host.outdated if server.postmaster else frozenset(),
        last_error=host.last_error,
        is_host_shutting_down=host.shutdown is not None and host.shutdown.has_note,
    )


def _recorded_timeline(host: Host) -> Timeline:
    return Timeline(0 if host.record is None else host.record.timeline)


def perform(world: World, host: Host, act: Act) -> Steps:
    """Run a verb on the host, whether or not the caller still waits for the answer."""
    assert act.verb in VERBS, f"add the verb {act.verb} to tests/sim/model/host_program.py"
    if host.lacks_data:
        return Answer(NO_DATA_DIR, "no data directory")
    if act.verb not in _OF_ANY_CLUSTER and act.system != host.server.system:
        return Answer(WRONG_CLUSTER, "another cluster's data directory")
    steps = (_act if act.verb in _ACTIONS else _read)(world, host, act)
    answer = yield from (host.shutdown.run_step(act.verb, steps) if host.shutdown else steps)
    if answer is not None and act.verb in _REPORT_THE_CLOCK:
        answer.fields.update(boot_id=f"{host.name}-{host.boot}", uptime=host.uptime(world.now))
    if act.running is not None:
        world.happened("answers", act.running)
    return answer


def _run_verb(world: World, host: Host, act: Act) -> Steps:
    if act.verb in _LOG_IN:
        leave_psql_login(world, host, act.verb)
    answer = VERBS[act.verb](world, host, act)
    return (yield from answer) if isinstance(answer, Generator) else answer


def _read(world: World, host: Host, act: Act) -> Steps:
    """Run a verb that needs no lock."""
    yield 0.01
    return (yield from _run_verb(world, host, act)) if host.up else None


def _act(world: World, host: Host, act: Act) -> Steps:
    """Run a verb that changes something, under the data directory's lock."""
    waited = 0.0
    while host.locked:
        yield 0.1
        waited += 0.1
        if waited > 2.0:
            return Answer(NOT_DONE, BUSY)
    if act.is_forgotten:
        if not host.server.slot.startswith("failoverd_frozen_"):
            return Answer(DONE)
        if host.server.frozen_by != split_owner(act.owner)[0]:
            return Answer(NOT_DONE, "another daemon froze it")
    refused = _may_act(world, host, act)
    if refused is not None:
        return refused
    host.locked = lock = act
    boot, began = host.boot, world.now
    yield 0.01 + host.slow_acts
    if host.boot != boot or not host.up:
        return None
    act = replace(act, began=began)
    answer: Answer = yield from _run_verb(world, host, act)
    if host.boot == boot and host.locked is lock:
        host.locked = None
    return answer


def _may_act(world: World, host: Host, act: Act) -> Answer | None:
    if act.boot != f"{host.name}-{host.boot}":
        return Answer(EXPIRED, "booted since the look that led here")
    if host.uptime(world.now) > act.expires:
        return Answer(EXPIRED, "the look that led here is too old")
    seen = (Epoch(host.epoch), host.owner)
    if not admits(seen, (Epoch(act.epoch), act.owner)):
        return Answer(STALE_EPOCH, f"incident {act.epoch} of {act.owner} is older than {seen}")
    if act.epoch or host.owner or act.claims:
        host.epoch, host.owner = act.epoch, act.owner
    world.happened("acts", act)
    return None


def _under_guard(host: Host) -> bool:
    server = host.server
    marker = server.marker
    return (
        server.guard is Guard.OURS
        and server.postmaster
        and server.recovery
        and marker is not None
        and server.started_at >= marker[2]
    )


def _stop(world: World, host: Host, act: Act) -> Steps:
    """Guard and stop the server. Whether the guard is still there is left to the daemon's check."""
    server = host.server
    if host.other_manager:
        return Answer(OTHER_MANAGER, f"{host.other_manager} also manages this server")
    under_guard = _under_guard(host)
    if not under_guard and act.mode == StopMode.DEAD_ONLY and server.postmaster:
        return Answer(ALIVE, "a postmaster runs there", facts(world, host, 0.0))
    if server.guard is Guard.FOREIGN:
        return Answer(FOREIGN_GUARD, "a standby by right")
    if host.disk_full:
        return Answer(NOT_DONE, "the guard could not be written")
    laid = world.now if server.marker is None or server.guard is Guard.NONE else server.marker[2]
    server.marker = (act.epoch, act.owner, laid)
    server.standby_signal = True
    world.log(host.name, f"is guarded by {act.owner}, epoch {act.epoch}")
    world.happened("step", "guard written")
    under = {"in_recovery_under_guard": True, **wal_verbs.wal_fields(host, act)}
    if under_guard:
        return Answer(DONE, "stopped", facts(world, host, 0.0), under)
    yield 0.01
    if server.processes:
        world.happened("stopping", (server, act))
    if server.postmaster and act.mode == StopMode.FAST and not server.stopped:
        yield world.random.uniform(0.05, 0.5)
        world.shut_down(server)
        yield 0.05
    if server.postmaster and act.mode != StopMode.DEAD_ONLY and not server.stopped:
        yield 0.05
    world.die(server)
    server.orphan = False
    yield 0.02
    if server.processes:
        if _under_guard(host):
            return Answer(DONE, "stopped", facts(world, host, 0.0), under)
        return Answer(NOT_DONE, "processes are left", facts(world, host, 0.0))
    server.powered_off = False
    world.log(host.name, "nothing runs there any more")
    fields = {**wal_verbs.wal_fields(host, act), **unlogged.files_of(server)}
    return Answer(DONE, "stopped", facts(world, host, 0.0), fields)


def _unguard(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    if host.shutdown is not None and host.shutdown.has_note:
        host.shutdown.notes["handover"] = False
    yield 0.005
    if server.guard is Guard.FOREIGN:
        return Answer(FOREIGN_GUARD, "not ours")
    if server.guard is Guard.NONE:
        server.marker = None
        return Answer(DONE)
    assert server.marker is not None
    if server.marker[0] != act.marker_epoch:
        return Answer(FOREIGN_GUARD, "of another incident")
    if act.mode == StopMode.FAST and _under_guard(host):
        yield 0.05
        enabled, host.enabled = host.enabled, False  # a unit that is stopped is not restarted
        world.shut_down(server)
        host.enabled = enabled
    if server.processes and (server.recovery or not server.serving(world.now)):
        return Answer(ALIVE, "a server runs there in recovery, or does not say")
    if host.disk_full:
        return Answer(NOT_DONE, "the guard could not be removed")
    server.standby_signal, server.marker = False, None
    world.log(host.name, f"its guard is taken back by {act.owner}")
    return Answer(DONE)


def _retire(world: World, host: Host, act: Act) -> Steps:
    """Stop a server so that it can start only as a standby, even if it has been promoted."""
    server = host.server
    yield 0.02
    if host.disk_full:
        return Answer(NOT_DONE, "the guard could not be written")
    if not server.standby_signal:
        server.standby_signal, server.marker = True, (act.epoch, act.owner, world.now)
    world.log(host.name, f"is retired by {act.owner}")
    world.die(server)
    server.placeholders = 0
    return Answer(NOT_DONE, "promoted") if server.timeline > act.timeline else Answer(DONE)


def _keep_down(world: World, host: Host, act: Act) -> Steps:
    """Stop a guarded server through its service, so that it is not started again."""
    yield 0.05
    if host.server.guard is not Guard.OURS:
        return Answer(FOREIGN_GUARD, "it is no longer fenced")
    host.kept_down = True
    if _under_guard(host):
        world.log(host.name, f"is kept down by {act.owner}")
        world.shut_down(host.server)
    return Answer(DONE)


def _start(world: World, host: Host, act: Act) -> Steps:
    yield 0.1
    if not host.server.processes:
        world.happened("starting", host.server)
        if restart_verbs.grant_permit(world, host):
            yield 0.1
        else:
            world.start_service(host, by=act.owner)
        host.permit_until = None
    if not host.server.postmaster:
        return Answer(NOT_DONE, "the server did not start", facts(world, host, 0.0))
    return Answer(DONE, facts=facts(world, host, 0.0))


def _needs_only_a_session(world: World, host: Host, act: Act) -> Answer:
    """Run a verb whose subject, such as a checkpoint or the archive, is not modelled."""
    return Answer(DONE) if host.server.lets_in(world.now) else Answer(NOT_DONE, SILENT)


def _status(world: World, host: Host, act: Act) -> Answer:
    fields = probe_verbs.why_silent(host) if act.explains_silence else {}
    server = host.server
    if server.control is ControlState.SHUT_DOWN and not (server.processes or server.standby_signal):
        fields |= unlogged.files_of(server)
    return Answer(DONE, facts=facts(world, host, 0.0), fields=fields)


def _reports(**fields: object) -> Verb:
    return lambda world, host, act: Answer(DONE, fields=dict(fields))


Verb = Callable[[World, Host, Act], Answer | Steps]

_ACTIONS: dict[str, Verb] = {
    "stop": _stop,
    "unguard": _unguard,
    "start": _start,
    "keep_down": _keep_down,
    "retire": _retire,
    "freeze": standby_verbs.freeze,
    "thaw": standby_verbs.thaw,
    "follow": standby_verbs.follow,
    "promote": standby_verbs.promote,
    "synchronous": standby_verbs.synchronous,
    "wal_receive": wal_verbs.receive,
    "timelines": wal_verbs.timelines,
    "gate": restart_verbs.set_gate,
    "restart": restart_verbs.restart,
    "stop_and_start": restart_verbs.stop_and_start,
    "rejoin_source": rejoin_verbs.prepare_source,
    "rejoin_start": rejoin_verbs.start,
    "rejoin_cancel": rejoin_verbs.cancel,
    "rejoin_finish": rejoin_verbs.finish,
    "drop_logical_slots": logical_slots.maintain,
    "synchronize_slots": logical_slots.maintain,
    "slots_receive": logical_slots.receive,
    "slots_install": logical_slots.install,
    "dead_man_arm": arm,
    "record": write_record,
    "slots": upkeep_verbs.create_slots,
    "drop_slots": upkeep_verbs.drop_slots,
    "retain_wal": upkeep_verbs.retain_wal,
    "refresh_limit": upkeep_verbs.refresh(Derived.SLOT_LIMIT),
    "refresh_passfile": upkeep_verbs.refresh(Derived.PASSFILE),
    "take_over": _needs_only_a_session,
    "checkpoint": _needs_only_a_session,
    "release_commits": _needs_only_a_session,
    "switch_wal": _needs_only_a_session,
    "checkpoint_now": unlogged.inspect,
}
"""The verbs that take the lock and the epoch."""

VERBS: dict[str, Verb] = {
    **_ACTIONS,
    **DEAD_MAN,
    "bypass_archive": lambda world, host, act: Answer(DONE),  # There is no archive to wait for.
    "status": _status,
    "reach": probe_verbs.reach,
    "settings": standby_verbs.settings,
    "upstream": standby_verbs.upstream,
    "wal_end": wal_verbs.wal_end,
    "wal_send": wal_verbs.send,
    "history": wal_verbs.history,
    "diverged": wal_verbs.diverged,
    "standby_status": restart_verbs.standby_status,
    "dead_man_marker": restart_verbs.dead_man_marker,
    "rejoin_status": rejoin_verbs.status,
    "slots_send": logical_slots.send,
    "readiness": unlogged.inspect,
    "reconnect": _needs_only_a_session,
    # The model has no server log, archive or tables, and every replication login works.
    "log": _reports(readable=False),
    "unarchived": _reports(),
    "relation_sizes": _reports(files=0, position=lsn(0)),
    "login": _reports(login=f"0 0 {SYSTEM}|1", system_identifier=SYSTEM),
}

_LOG_IN = frozenset({
    "freeze", "thaw", "follow", "promote", "synchronous", "settings", "upstream", "standby_status",
    "slots", "drop_slots", "retain_wal", "refresh_limit", "take_over", "checkpoint",
    "checkpoint_now", "reconnect", "rejoin_source", "dead_man_arm", "dead_man_hold",
    "dead_man_marker", "drop_logical_slots", "synchronize_slots", "release_commits", "switch_wal",
})  # fmt: skip
"""The verbs that run psql on the host's own server."""
_OF_ANY_CLUSTER = frozenset({"status", "reach", "rejoin_status", "relation_sizes", *DEAD_MAN})
_REPORT_THE_CLOCK = frozenset({
    "settings", "upstream", "freeze", "wal_end", "slots_receive", "rejoin_status", "rejoin_start",
    *DEAD_MAN,
})  # fmt: skip
