"""Fences a node: the steps of its ladder in order, until one gives a proof.

Where none does, it gives the commands that an operator can run instead.
"""

from __future__ import annotations

import asyncio
import enum
import math
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import assert_never

from failoverd.config import models
from failoverd.config.models import Agent, AnyRung, OwnCommand, Stop
from failoverd.core.facts.cluster import (
    CommandRun,
    ControlState,
    Evidence,
    FenceProof,
    Guard,
    HostFacts,
    Instant,
    NodeName,
    Outcome,
    ProofKind,
    RungTried,
    WalEnd,
)
from failoverd.core.facts.dead_man import FROZEN_WITHIN_S, DeadMan, ExpiryWindow, ServerRun, window
from failoverd.core.leadership import frozen_slot
from failoverd.core.reconcile.dead_man import is_same_server_run
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import DEAD_MAN_VOID, STALE_EPOCH, Fenced, StillAlive
from failoverd.effects.context import (
    EXIT_STALE_EPOCH,
    INLINE_BYTES,
    LAST_LOOK_S,
    LOOK_LIMIT_S,
    NOT_LEADING,
    Attempt,
    CommandLog,
    EffectContext,
    Node,
    failure_text,
    wal_on_disk,
)
from failoverd.text import listed, span, they
from failoverd.transport.fence_agent import PowerState, act, power
from failoverd.transport.host import HostAnswer, host_facts
from failoverd.transport.local import run_program


class AfterNoProof(enum.StrEnum):
    """What follows a step that gave no proof."""

    ON = "on"
    """The next rung may have better luck."""
    NUMBERED_ANEW = "numbered anew"
    """Another daemon's act has this number, or a later one."""
    VOID = "void"
    """The dead-man is no proof any more, however long it is waited for."""
    NO_FURTHER = "no further"
    """Who answered must not be fenced at all: another cluster's, a standby by right."""


class NoProof(Exception):  # noqa: N818 - what happened
    """Ends a step of the ladder."""

    def __init__(self, why: str, goes: AfterNoProof = AfterNoProof.ON) -> None:
        super().__init__(why)
        self.goes = goes


class Alive(Exception):  # noqa: N818 - what happened
    """The last look saw it alive, so nothing was done."""


def advice(node: Node) -> str:
    """How to guard it and stop it by hand, ready to be pasted."""
    on_its_host = "; ".join(commands(node))
    whose = "" if node.become else ", as the owner of the data directory"
    return f"make sure that {node.name} is off for good (on its host{whose}: {on_its_host})"


def commands(node: Node) -> tuple[str, str]:
    """The guard comes first: a service may start the server again at once."""
    data = node.arguments["data_dir"]
    return _as_owner(node, ["touch", f"{data}/standby.signal"]), _stop_command(node)


def _as_owner(node: Node, words: Sequence[str]) -> str:
    return shlex.join([*node.become, *words])


def _stop_command(node: Node) -> str:
    told = node.arguments
    if told.get("stop_command"):
        return _as_owner(node, told["stop_command"].split("\n"))
    if told.get("service"):
        return shlex.join(["sudo", "systemctl", "stop", told["service"]])
    if told.get("debian_cluster"):
        version, _, name = told["debian_cluster"].partition("/")
        return shlex.join(["sudo", "pg_ctlcluster", version, name, "stop", "-m", "immediate"])
    pg_ctl = f"{told['bin_dir']}/pg_ctl"
    return _as_owner(node, [pg_ctl, "-D", told["data_dir"], "stop", "-m", "immediate"])


async def fence(effect: Fence, world: EffectContext) -> Fenced | StillAlive:
    """A proof, or why there is none. Repeating it does no harm."""
    attempt = Attempt(world, effect.node, "no_proof", effect.epoch)
    node, runs = attempt.node, attempt.runs
    failures: list[str] = []
    reason = ""
    looked_at = -math.inf
    for rung in node.rungs:
        if not world.may_act():
            failures.append(NOT_LEADING)
            break
        if _looks_first(rung, effect) and world.monotonic() - looked_at > LOOK_HOLDS_S:
            looked_at = world.monotonic()
            asks_itself = isinstance(rung, Stop)  # beside its look at the host
            if not asks_itself and await attempt.answers_as_primary():
                runs.tried.append(RungTried(rung.name, "still_alive"))
                return StillAlive(runs.evidence(f"{node.name} answers again"))
        try:
            proof = await _try_rung(rung, effect, attempt)
        except Alive as alive:
            runs.tried.append(RungTried(rung.name, "still_alive"))
            return StillAlive(runs.evidence(str(alive)))
        except NoProof as failed:
            runs.tried.append(RungTried(rung.name, "failed"))
            failures.append(f"{rung.name}: {failed}" if len(node.rungs) > 1 else str(failed))
            reason = _REASONS.get(failed.goes, reason)
            if failed.goes is not AfterNoProof.ON:
                break
        else:
            runs.tried.append(RungTried(rung.name, "fenced"))
            return Fenced(replace(proof, evidence=runs.evidence(proof.evidence.sentence)))
    sentence = f"it is not certain that {node.name} is stopped ({'; '.join(failures)})"
    raise attempt.not_done(sentence, reason, advice(node))


_REASONS = {AfterNoProof.NUMBERED_ANEW: STALE_EPOCH, AfterNoProof.VOID: DEAD_MAN_VOID}


async def _try_rung(rung: AnyRung, effect: Fence, attempt: Attempt) -> FenceProof:
    """Raises Alive or NoProof."""
    match rung:
        case Stop():
            return await stop(effect, attempt)
        case Agent():
            return await power_off(rung, attempt)
        case OwnCommand():
            return await own_command(rung, effect, attempt)
        case models.DeadMan():
            return await dead_man_expired(effect, attempt)
    assert_never(rung)


LOOK_HOLDS_S = 1.0
"""A silent host's rung `stop` fails in half of it; an act may follow a look by 2 s."""


def _looks_first(rung: AnyRung, effect: Fence) -> bool:
    """Whether to look first. For a dead server the host program does it itself."""
    if isinstance(rung, Stop):
        return effect.mode is StopMode.IMMEDIATE
    return effect.mode is not StopMode.FAST


# The step `stop`.

UNSEEN = (
    "failoverd has never seen its PostgreSQL process on that host, so it can't tell whether"
    " it is gone"
)

STREAM_GONE_S = 2.0
SILENT_LOOK_S = 0.5
"""For a host that was silent in the last round, where another rung can still fence it."""

SENT_AGAIN_S = 0.2
"""Linux sends a lost packet again after that at the earliest (TCP_RTO_MIN)."""

EXIT_WRONG_CLUSTER = 10
EXIT_ALIVE = 13
EXIT_FOREIGN_GUARD = 17
EXIT_OTHER_MANAGER = 18
NOT_TO_BE_FENCED = frozenset({EXIT_WRONG_CLUSTER, EXIT_FOREIGN_GUARD, EXIT_OTHER_MANAGER})

STREAMS = """
select max(sender_host) as host, max(sender_port) as port from pg_stat_wal_receiver
 where status = 'streaming'
"""


async def stop(effect: Fence, attempt: Attempt) -> FenceProof:
    """Guard the data directory, stop the server, and prove that nothing is left: `stopped`.

    An exit status proves nothing. The proof is that no process of that data directory runs, nothing
    listens, our guard is in place, the control file was read, the answer has our nonce, SQL from
    here isn't answered by a primary, and no reachable standby still streams from it. Raises Alive
    or NoProof. Repeating it does no harm.
    """
    world, node = attempt.world, attempt.node
    before, asked_at = world.just_seen(node.name), world.monotonic()
    if before is not None:
        serves = await _serves_again(effect, attempt)
    else:
        limit_s = _look_limit_s(effect, world, node)
        (answer, before), serves = await asyncio.gather(
            attempt.status(limit_s), _serves_again(effect, attempt)
        )
        if before is None and not serves:
            raise NoProof(failure_text(answer), _what_follows(answer))
        # It waited for a link that has healed: who answered nothing before it may answer now.
        if not serves and world.monotonic() - asked_at > LAST_LOOK_S + SENT_AGAIN_S:
            serves = await _serves_again(effect, attempt)
    if serves or before is None:
        raise Alive(f"{node.name} answers again")
    _check_same_server(before, attempt)
    more = {"mode": str(effect.mode), **_wal_arguments(effect, world)}
    answer = await attempt.act("stop", before, world.limits.fence_s, **more)
    if answer.exit_status == EXIT_ALIVE:
        raise Alive(failure_text(answer))
    if not answer.done:
        raise NoProof(failure_text(answer), _what_follows(answer))
    return await _stopped(answer, attempt)


async def _serves_again(effect: Fence, attempt: Attempt) -> bool:
    """Asked only about a server in doubt: for a dead one the host program looks itself."""
    asked = effect.mode is StopMode.IMMEDIATE
    return asked and await attempt.answers_as_primary()


def _wal_arguments(effect: Fence, world: EffectContext) -> dict[str, str]:
    """Also read the end of its WAL and what the candidate lacks, in the same round trip."""
    if effect.wal_from is None:
        return {}
    start, known = effect.wal_from, world.wal.get(effect.node)
    if known and known.epoch == effect.epoch and known.end.last_record - start > INLINE_BYTES:
        start = known.end.last_record  # to read gigabytes once more would outlast the next proof
    return {
        "start": str(start),
        "timeline": str(world.memory.timeline),
        "inline": str(INLINE_BYTES),
        "seconds": "1",
    }


def _look_limit_s(effect: Fence, world: EffectContext, node: Node) -> float:
    silent = not world.view.report(node.name).host.look.ok
    can_wait = effect.attempt > 0 or len(node.rungs) == 1
    return SILENT_LOOK_S if silent and not can_wait else LOOK_LIMIT_S


def _what_follows(answer: HostAnswer) -> AfterNoProof:
    if answer.exit_status == EXIT_STALE_EPOCH:
        return AfterNoProof.NUMBERED_ANEW
    return AfterNoProof.NO_FURTHER if answer.exit_status in NOT_TO_BE_FENCED else AfterNoProof.ON


async def _stopped(answer: HostAnswer, attempt: Attempt) -> FenceProof:
    world, node = attempt.world, attempt.node
    facts = host_facts(answer, world.monotonic())
    if facts is None:
        raise NoProof("its host gave an answer that was not understood")
    # Somebody started it again after the guard was laid: it is a standby, which streams to others
    # what it has, and takes no writes.
    held_down = answer.field("in_recovery_under_guard") == "yes"
    _check_nothing_is_left(facts, held_down=held_down)
    _check_same_server(facts, attempt)
    served, streaming = await asyncio.gather(
        attempt.answers_as_primary(), _nobody() if held_down else _still_streaming(attempt)
    )
    if served:
        raise NoProof("something still answers as a primary at its address")
    if streaming is not None:
        raise NoProof(f"{streaming} still receives from it")
    clean = facts.control_state is ControlState.SHUT_DOWN
    seen = "none of its PostgreSQL processes is left, and it can only start as a standby"
    if held_down:
        seen = "it was started again, as a standby"
    sentence = f"{seen} (its control file says '{facts.control_state}')"
    return FenceProof(
        kind=ProofKind.STOPPED,
        node=node.name,
        epoch=attempt.epoch,
        proved_at=facts.seen_at,
        control_state=facts.control_state,
        shutdown_checkpoint=facts.checkpoint_lsn if clean else None,
        evidence=Evidence(sentence),
        wal_end=_wal_end(answer, attempt),
    )


def _wal_end(answer: HostAnswer, attempt: Attempt) -> WalEnd | None:
    found, known = wal_on_disk(answer, attempt.epoch), attempt.world.wal
    if found is None:
        known.pop(attempt.name, None)
        return None
    known[attempt.name] = found
    return found.end


def _check_nothing_is_left(facts: HostFacts, *, held_down: bool) -> None:
    if facts.guard is not Guard.OURS:
        raise NoProof("it could still start as a primary")
    if facts.processes and not held_down:
        left = ", ".join(str(pid) for pid, _ in facts.processes)
        raise NoProof(f"some of its processes are left: {left}")
    if facts.listener and not held_down:
        raise NoProof("something still listens on its port")


def _check_same_server(facts: HostFacts, attempt: Attempt) -> None:
    """A host that shows nothing proves nothing unless it has shown this server alive before."""
    memory = attempt.world.memory
    if facts.system_identifier != memory.system_identifier:
        other = f"its data directory belongs to another cluster ({facts.system_identifier})"
        raise NoProof(other, AfterNoProof.NO_FURTHER)
    calibration = memory.calibrations.get(attempt.name)
    if calibration is None:
        raise NoProof(UNSEEN)
    if facts.boot_id != calibration.boot_id:
        raise NoProof("its host was rebooted since the server was last seen running there")
    if facts.user != calibration.user:
        raise NoProof(f"failoverd now logs in there as {facts.user}, not as {calibration.user}")
    if facts.directory_identity != calibration.directory_identity:
        raise NoProof("its data directory is not the one that the server ran on")


async def _still_streaming(primary: Attempt) -> str | None:
    """A standby that still streams from it.

    After a real stop the receiver's row is gone at once.
    """
    deadline = primary.world.monotonic() + STREAM_GONE_S
    while True:
        answers = await primary.of_others(lambda one: one.select(STREAMS, at_hand=True))
        streaming = {
            name: answer.look
            for name, answer in answers.items()
            if answer.ok and primary.node.is_at(answer.row["host"], answer.row["port"])
        }
        if not streaming:
            return None
        if primary.world.monotonic() >= deadline:
            told, look = f"streaming: {[*streaming]}", next(iter(streaming.values()))
            primary.runs.add_sql(primary.name, STREAMS, look, told)
            return ", ".join(streaming)
        await asyncio.sleep(0.02)


# What stops it from outside: its control file is read by nobody.

HOST_LOOK_S = 0.5
APART_S = 0.4
"""Between two looks at what a standby has received: it must stand still."""

RECEIVED = """
select pg_last_wal_receive_lsn()::text as received, max(last_msg_receipt_time)::text as heard,
       max(sender_host) as host, max(sender_port) as port
  from pg_stat_wal_receiver
"""


async def sign_of_life(attempt: Attempt, *, off: bool) -> str | None:
    """Who still hears the node. With `off` its host may not answer either.

    An agent or a command may be wrong, or may have been given another machine's address.
    """
    served, heard, answered = await asyncio.gather(
        attempt.answers_as_primary(),
        _somebody_hears(attempt),
        _host_answers(attempt) if off else _nobody(),
    )
    if served:
        return "something still answers as a primary at its address"
    if heard is not None:
        return f"{heard} still receives from it"
    return "its host still answers, or was not asked" if answered else None


async def _nobody() -> None:
    """Instead of a look that isn't needed."""


async def _host_answers(attempt: Attempt) -> bool:
    """Also by refusing: some machine there is on.

    A host that wasn't asked doesn't count as silent.
    """
    answer = await attempt.ask("status", HOST_LOOK_S)
    not_silent = answer.outcome in (Outcome.REFUSED, Outcome.MISCONFIGURED, Outcome.NOT_TRIED)
    return not_silent or answer.exit_status is not None


async def _somebody_hears(attempt: Attempt) -> str | None:
    first = await _received_from(attempt)
    await asyncio.sleep(APART_S)
    second = await _received_from(attempt)
    moved = [name for name, seen in second.items() if name in first and first[name] != seen]
    for name in moved:
        said = f"{first[name]}, then {second[name]}"
        asked = f"received and heard on {name}"
        attempt.runs.done.append(CommandRun(attempt.name, asked, said, 0.0))
    return listed(moved) if moved else None


async def _received_from(primary: Attempt) -> dict[str, tuple[object, object]]:
    """For each standby that receives from it: how far, and when it last heard it."""
    nodes = [node for name, node in primary.world.nodes.items() if name != primary.name]
    return {
        name: (answer.row["received"], answer.row["heard"])
        for name, answer in (await primary.of_others(lambda one: one.select(RECEIVED))).items()
        if answer.ok and answer.row["heard"] is not None
        if not any(one.is_at(answer.row["host"], answer.row["port"]) for one in nodes)
    }


def outside_proof(kind: ProofKind, attempt: Attempt, at: Instant, sentence: str) -> FenceProof:
    """One for which nobody has read its control file."""
    return FenceProof(
        kind=kind,
        node=attempt.name,
        epoch=attempt.epoch,
        proved_at=at,
        control_state=ControlState.UNKNOWN,
        shutdown_checkpoint=None,
        evidence=Evidence(sentence),
    )


async def power_off(rung: Agent, attempt: Attempt) -> FenceProof:
    """Turn the host off by a fence agent: a proof of kind `powered_off`. Raises NoProof.

    What `off` returns proves nothing; `status` must say off.
    """
    monotonic, runs = attempt.world.monotonic, attempt.runs
    runs.done.append(await act(rung, "off", attempt.name, monotonic))
    (found, run, asked_at), heard = await asyncio.gather(
        power(rung, attempt.name, monotonic), sign_of_life(attempt, off=True)
    )
    runs.done.append(run)
    if found is not PowerState.OFF:
        said = _last_line(run.output)
        raise NoProof(f"its fence agent says {found}, not off ({said})")
    if heard is not None:
        raise NoProof(f"its fence agent says that it is off, but {heard}")
    sentence = "its fence agent turned its host off"
    return outside_proof(ProofKind.POWERED_OFF, attempt, asked_at, sentence)


async def still_off(world: EffectContext, node: Node, runs: CommandLog) -> bool:
    """Whether a fence agent of the node says now that it is off."""
    for rung in node.rungs:
        if isinstance(rung, Agent):
            found, run, _ = await power(rung, NodeName(node.name), world.monotonic)
            runs.done.append(run)
            if found is PowerState.OFF:
                return True
    return False


def _last_line(output: str) -> str:
    return output.strip().rsplit("\n", 1)[-1] or "it said nothing"


async def own_command(rung: OwnCommand, effect: Fence, attempt: Attempt) -> FenceProof:
    """Run a program of the operator's own on this machine.

    Its exit status 0 is a proof of kind `vouched`: whoever wrote the program answers for it. Raises
    NoProof, also if something still hears the node.
    """
    monotonic, name = attempt.world.monotonic, attempt.name
    began, told = monotonic(), variables(effect, attempt.world, attempt.node)
    done = await run_program(rung.argv, timeout_s=rung.timeout, environment=told)
    said, took = done.output, monotonic() - began
    run = CommandRun(name, " ".join(rung.argv), said, took, done.exit_status)
    attempt.runs.done.append(run)
    if done.exit_status != 0:
        raise NoProof(f"the command {rung.argv[0]} {done.ending}: {said or 'it said nothing'}")
    heard = await sign_of_life(attempt, off=False)
    if heard is not None:
        raise NoProof(f"the command {rung.argv[0]} ended with 0, but {heard}")
    sentence = f"{name} is off, as {rung.argv[0]} says (it ended with 0)"
    return outside_proof(ProofKind.VOUCHED, attempt, began, sentence)


def variables(effect: Fence, world: EffectContext, node: Node) -> dict[str, str]:
    """The environment of the command."""
    return {
        "FAILOVERD_NODE": node.name,
        "FAILOVERD_HOST": node.address.host,
        "FAILOVERD_PORT": str(node.address.port),
        "FAILOVERD_DATA_DIR": node.arguments["data_dir"],
        "FAILOVERD_SYSTEM_IDENTIFIER": world.memory.system_identifier or "",
        "FAILOVERD_EPOCH": str(effect.epoch),
        "FAILOVERD_ATTEMPT": str(effect.attempt),
    }


# The step `dead_man`.

LOOK_EVERY_S = 0.1
LOOK_AT_HOST_S = 0.5
BEFORE_IT_OPENS_S = 0.7
"""So long the last looks may take at which nobody may hear the node any more."""

STANDS_STILL = """
select pg_is_in_recovery() and current_setting('primary_slot_name') = $1
       and (select system_identifier::text from pg_control_system()) = $2
       and not exists (select from pg_stat_wal_receiver) as frozen
"""


async def dead_man_expired(effect: Fence, attempt: Attempt) -> FenceProof:
    """Wait until the dead-man must have ended the old primary: a proof of its own kind.

    Its host isn't asked. The proof is that no named standby can have answered the dead-man since it
    was detached, and that enough time has passed for it to ask and to kill, as core/facts/dead_man
    reckons. Raises Alive or NoProof.
    """
    world = attempt.world
    dead_man = world.dead_man
    if dead_man is None or world.memory.primary != attempt.name:
        raise _void("its dead-man was off")
    last_seen = _last_seen(dead_man, attempt)
    if last_seen is None:
        raise _void("its server was restarted after its dead-man was switched on")
    found = window(dead_man, last_seen, await _detached_since(dead_man, attempt))
    opens = None if found is None else found.opens(world.boottime())
    if found is None or opens is None:
        raise _void("its dead-man was last heard too long ago, and may be off")
    await _wait(opens, effect, attempt)
    return await _expired(dead_man, found, attempt)


def _void(why: str) -> NoProof:
    return NoProof(why, AfterNoProof.VOID)


def _last_seen(dead_man: DeadMan, attempt: Attempt) -> ServerRun | None:
    """The run of the server that was last seen, if nothing suggests that another one followed."""
    world, node = attempt.world, attempt.name
    calibration = world.memory.calibrations.get(node)
    if calibration is None or calibration.boot_id != dead_man.armed_for.boot_id:
        return None
    server = world.view.report(node).last_server
    return dead_man.armed_for if is_same_server_run(dead_man.armed_for, server) else None


async def _detached_since(dead_man: DeadMan, attempt: Attempt) -> Mapping[NodeName, Instant]:
    """Since when each named standby is detached."""
    world = attempt.world
    deadline = world.boottime() + FROZEN_WITHIN_S
    while True:
        asked_at = world.boottime()
        moving = await _who_could_answer(dead_man, attempt)
        if not moving:
            # As the freeze itself was answered, where that was done by this process.
            return {
                name: world.frozen_at.get((name, attempt.epoch), asked_at)
                for name in dead_man.arming.standbys
            }
        if world.boottime() >= deadline:
            raise NoProof(f"{moving}, and may keep its dead-man from stopping it")
        await asyncio.sleep(LOOK_EVERY_S)


async def _who_could_answer(dead_man: DeadMan, attempt: Attempt) -> str:
    """A standby that could still answer the dead-man; empty: all are reachable and detached."""
    world = attempt.world
    slot = frozen_slot(attempt.epoch, world.owner)
    nodes = [world.nodes[name] for name in sorted(dead_man.arming.standbys) if name in world.nodes]
    gone = sorted(dead_man.arming.standbys - world.nodes.keys())
    if gone:
        return f"{they(gone, 'is', 'are')} not in the configuration any more"
    identifier = world.memory.system_identifier
    answers = await asyncio.gather(
        *(attempt.at(node.name).select(STANDS_STILL, slot, identifier) for node in nodes)
    )
    for node, answer in zip(nodes, answers, strict=True):
        if not answer.ok:
            return f"{node.name} does not answer"
        if not answer.row["frozen"]:
            return f"{node.name} is not detached from it"
    for node, answer in zip(nodes, answers, strict=True):
        attempt.runs.add_sql(node.name, STANDS_STILL, answer.look, "frozen=True")
    return ""


async def _wait(opens: Instant, effect: Fence, attempt: Attempt) -> None:
    """Until the proof holds.

    If the host answers meanwhile, another step of the ladder can fence it.
    """
    world = attempt.world
    untold = replace(attempt, runs=CommandLog())
    while (left := opens - BEFORE_IT_OPENS_S - world.boottime()) > 0:
        served, answer, _ = await asyncio.gather(
            untold.answers_as_primary(),
            untold.ask("status", LOOK_AT_HOST_S),
            asyncio.sleep(min(left, LOOK_AT_HOST_S)),
        )
        if served and effect.mode is not StopMode.FAST:
            raise Alive(f"{attempt.name} answers again")
        if answer.done:
            raise NoProof("its host answers again")
    heard, _ = await asyncio.gather(
        sign_of_life(attempt, off=False),
        asyncio.sleep(max(0.0, opens - world.boottime())),
    )
    if heard is not None:
        raise NoProof(f"its dead-man should have stopped it, but {heard}")


async def _expired(dead_man: DeadMan, found: ExpiryWindow, attempt: Attempt) -> FenceProof:
    """With a last look at the standbys after all that waiting."""
    moving = await _who_could_answer(dead_man, attempt)
    if moving:
        raise NoProof(f"{moving} any more, and may have kept its dead-man from stopping it")
    now = attempt.world.boottime()
    if not found.holds(now):
        raise _void("its dead-man is about to switch itself off")
    standbys = listed(sorted(dead_man.arming.standbys))
    sentence = (
        f"its dead-man has stopped it, since neither failoverd nor {standbys} was heard there for"
        f" {span(now - dead_man.sent_at)}"
    )
    return outside_proof(ProofKind.DEAD_MAN_EXPIRED, attempt, attempt.world.monotonic(), sentence)
