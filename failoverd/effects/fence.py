"""Fence a node: try its configured fencing methods in order until one proves it is stopped.

The list of methods is called the fencing ladder. If no method succeeds, the failure includes the
commands that an operator can run instead.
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
from failoverd.core.facts.dead_man import (
    FIRES_WITHIN_S,
    FROZEN_WITHIN_S,
    HOLD_MARGIN_S,
    HOLD_S,
    Arming,
    ExpiryWindow,
    ServerRun,
    marked_window,
    window,
)
from failoverd.core.leadership import frozen_slot
from failoverd.core.reconcile.dead_man import is_same_server_run
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import DEAD_MAN_VOID, STALE_EPOCH, Fenced, StillAlive
from failoverd.effects.context import (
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
from failoverd.effects.wal_consumers import consumer_arguments, disconnected_text, find_consumers
from failoverd.text import listed, span, they
from failoverd.transport.fence_agent import PowerState, act, power
from failoverd.transport.host import HostAnswer, HostExit, host_facts
from failoverd.transport.local import run_program


class AfterNoProof(enum.StrEnum):
    """What to do next after one fencing method has failed."""

    ON = "on"
    """Try the next configured fencing method."""
    NUMBERED_ANEW = "numbered anew"
    """Stop fencing, because another daemon has acted on the host in this or a later failover."""
    VOID = "void"
    """Stop fencing, because the dead-man switch can no longer show that the server has stopped.

    Waiting longer would not change that.
    """
    NO_FURTHER = "no further"
    """Stop, because the server must not be fenced.

    It belongs to another cluster, is a genuine standby, or is managed by another tool.
    """


class NoProof(Exception):  # noqa: N818  # named after the outcome
    """Raised when a fencing method cannot prove that the node is stopped."""

    def __init__(self, why: str, goes: AfterNoProof = AfterNoProof.ON) -> None:
        super().__init__(why)
        self.goes = goes


class Alive(Exception):  # noqa: N818  # named after the outcome
    """Raised when the last probe before fencing finds the node alive, so it is left running."""


def advice(node: Node) -> str:
    """Return instructions for fencing the node by hand, with commands that can be pasted."""
    script = "; ".join(commands(node))
    as_user = "" if node.become else ", as the owner of the data directory"
    return (
        f"power off the host of {node.name}, or make sure in another way that {node.name} is"
        f" stopped and stays stopped (on its host{as_user}: {script})"
    )


def commands(node: Node) -> tuple[str, str]:
    """Return the shell commands that write standby.signal on the node and then stop its server.

    The file comes first because a service manager may restart the server immediately.
    """
    data = node.arguments["data_dir"]
    return _as_owner(node, ["touch", f"{data}/standby.signal"]), _stop_command(node)


def _as_owner(node: Node, argv: Sequence[str]) -> str:
    return shlex.join([*node.become, *argv])


def _stop_command(node: Node) -> str:
    arguments = node.arguments
    if arguments.get("stop_command"):
        return _as_owner(node, arguments["stop_command"].split("\n"))
    if arguments.get("service"):
        return shlex.join(["sudo", "systemctl", "stop", arguments["service"]])
    if arguments.get("debian_cluster"):
        version, _, name = arguments["debian_cluster"].partition("/")
        return _as_owner(node, ["pg_ctlcluster", version, name, "stop", "-m", "immediate"])
    pg_ctl = f"{arguments['bin_dir']}/pg_ctl"
    return _as_owner(node, [pg_ctl, "-D", arguments["data_dir"], "stop", "-m", "immediate"])


async def fence(effect: Fence, context: EffectContext) -> Fenced | StillAlive:
    """Fence the node and return the evidence that it is stopped.

    Return StillAlive instead if it turns out to be running. Raises NotDone if no fencing method
    succeeds. Safe to repeat.
    """
    attempt = Attempt(context, effect.node, "no_proof", effect.epoch)
    node, runs = attempt.node, attempt.runs
    failures: list[str] = []
    reason = ""
    probed_at = -math.inf
    for rung in node.rungs:
        if not context.may_act():
            failures.append(NOT_LEADING)
            break
        if skipped := _why_skip(rung, effect, attempt):
            failures.append(f"{rung.name}: skipped, because {skipped}")
            continue
        if _needs_probe_first(rung, effect) and context.monotonic() - probed_at > PROBE_VALID_S:
            probed_at = context.monotonic()
            probes_itself = isinstance(rung, Stop)  # `stop` probes SQL and the host concurrently
            if not probes_itself and await attempt.answers_as_primary():
                runs.tried.append(RungTried(rung.name, "still_alive"))
                return StillAlive(runs.evidence(f"{node.name} is responding again"))
        try:
            proof = await _try_rung_in_time(rung, effect, attempt)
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
    sentence = f"could not verify that {node.name} is stopped ({'; '.join(failures)})"
    raise attempt.not_done(sentence, reason, advice(node))


_REASONS = {AfterNoProof.NUMBERED_ANEW: STALE_EPOCH, AfterNoProof.VOID: DEAD_MAN_VOID}


def _why_skip(rung: AnyRung, effect: Fence, attempt: Attempt) -> str:
    """Return why a fencing method must be skipped, or "" if it may run."""
    if not isinstance(rung, (Agent, OwnCommand)):
        return ""
    time_left_s = _time_before_dead_man_s(attempt)
    too_late = time_left_s is not None and time_left_s <= 0
    return effect.keep_power_on or (
        "no time is left for this fencing method, because the dead-man switch (which stops an"
        " isolated primary) must be checked now, before it disarms itself"
        if too_late
        else ""
    )


def _time_before_dead_man_s(attempt: Attempt) -> float | None:
    """Return how many seconds other fencing methods may take before the dead-man switch is used.

    A switch that is not renewed eventually disarms itself, and then proves nothing. Return None if
    no such deadline applies.
    """
    context, dead_man = attempt.context, attempt.context.dead_man
    if dead_man is None or dead_man.arming.node != attempt.name or dead_man.arming.marker:
        return None
    left_s = dead_man.acknowledged_at + HOLD_S - HOLD_MARGIN_S - context.boottime()
    return left_s - FROZEN_WITHIN_S - FIRES_WITHIN_S if left_s > FIRES_WITHIN_S else None


async def _try_rung_in_time(rung: AnyRung, effect: Fence, attempt: Attempt) -> FenceProof:
    is_slow = isinstance(rung, (Agent, OwnCommand))
    try:
        async with asyncio.timeout(_time_before_dead_man_s(attempt) if is_slow else None):
            return await _try_rung(rung, effect, attempt)
    except TimeoutError:
        raise NoProof(
            "this fencing method was cancelled, to leave time to check the dead-man switch"
            " (which stops an isolated primary) before it disarms itself"
        ) from None


async def _try_rung(rung: AnyRung, effect: Fence, attempt: Attempt) -> FenceProof:
    """Run one fencing method and return the evidence that the node is stopped.

    Raises Alive or NoProof.
    """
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


PROBE_VALID_S = 1.0
"""How long a probe that found the primary still down also counts for later fencing methods.

On an unresponsive host, the method `stop` fails in half this time, so the next method needs no new
probe. An action may follow a probe by up to 2 s.
"""


def _needs_probe_first(rung: AnyRung, effect: Fence) -> bool:
    """Return whether to check that the primary is still down before using this fencing method.

    For a crashed server, the host program makes that check itself during `stop`.
    """
    if isinstance(rung, Stop):
        return effect.mode is StopMode.IMMEDIATE
    return effect.mode is not StopMode.FAST


# The fencing method `stop`.

UNSEEN = (
    "failoverd has never seen PostgreSQL running on that host, so it cannot verify that the server"
    " has stopped"
)

STREAM_GONE_S = 2.0
UNRESPONSIVE_HOST_TIMEOUT_S = 0.5
"""A short timeout for probing a host that did not answer the last poll.

It is used only if another fencing method is available to fall back on.
"""

RETRANSMIT_S = 0.2
"""The minimum time before Linux retransmits a lost packet (TCP_RTO_MIN)."""

NOT_TO_BE_FENCED = frozenset(
    {HostExit.WRONG_CLUSTER, HostExit.FOREIGN_GUARD, HostExit.OTHER_MANAGER}
)

STREAMS = """
select max(sender_host) as host, max(sender_port) as port from pg_stat_wal_receiver
 where status = 'streaming'
"""


async def stop(effect: Fence, attempt: Attempt) -> FenceProof:
    """Stop the server, let it start only as a standby, and return the evidence that it stopped.

    An exit status alone proves nothing. The evidence requires all of the following:

    - No process of that data directory is running, and nothing listens on its port.
    - Our guard is in place and the control file was read.
    - The reply carries our nonce.
    - No primary responds to SQL at the node's address.
    - No reachable standby is still streaming from the node.

    Raises Alive or NoProof. Safe to repeat.
    """
    context, node = attempt.context, attempt.node
    is_clean_stop = effect.mode is StopMode.FAST and context.view.report(node.name).writable
    consumers = await find_consumers(attempt) if is_clean_stop else ()
    before, asked_at = context.just_seen(node.name), context.monotonic()
    if before is not None:
        recovered = await _has_recovered(effect, attempt)
    else:
        limit_s = _probe_timeout_s(effect, context, node)
        (answer, before), recovered = await asyncio.gather(
            attempt.status(limit_s), _has_recovered(effect, attempt)
        )
        if before is None and not recovered:
            raise NoProof(failure_text(answer), _next_step_after_failure(answer))
        # A slow probe suggests that the network has just recovered, so the server may respond now.
        if not recovered and context.monotonic() - asked_at > LAST_LOOK_S + RETRANSMIT_S:
            recovered = await _has_recovered(effect, attempt)
    if recovered or before is None:
        raise Alive(f"{node.name} is responding again")
    _check_same_server(before, attempt)
    arguments = {"mode": str(effect.mode), **_wal_arguments(effect, context)}
    arguments |= consumer_arguments(consumers)
    answer = await attempt.act("stop", before, context.limits.fence_s, **arguments)
    if answer.exit_status == HostExit.ALIVE:
        raise Alive(failure_text(answer))
    if not answer.done:
        raise NoProof(failure_text(answer), _next_step_after_failure(answer))
    proof = await _verify_stopped(answer, attempt)
    sentence = proof.evidence.sentence + disconnected_text(consumers, answer)
    return replace(proof, evidence=Evidence(sentence))


async def _has_recovered(effect: Fence, attempt: Attempt) -> bool:
    """Return whether a primary that was unresponsive now responds to SQL.

    A crashed server is not probed here, because the host program checks it.
    """
    was_unresponsive = effect.mode is StopMode.IMMEDIATE
    return was_unresponsive and await attempt.answers_as_primary()


def _wal_arguments(effect: Fence, context: EffectContext) -> dict[str, str]:
    """Return the arguments that ask a host to report its WAL when it stops the server.

    The host's reply then includes the position at which the WAL ends, and the last WAL pages. This
    saves a round trip if the standby to be promoted is missing only a little WAL.
    """
    if effect.wal_from is None:
        return {}
    start, cached = effect.wal_from, context.wal.get(effect.node)
    if cached and cached.epoch == effect.epoch and cached.end.last_record - start > INLINE_BYTES:
        # Start at the last known record. Reading gigabytes of WAL again could take longer than the
        # 30 s for which the evidence of the fence is valid.
        start = cached.end.last_record
    return {
        "start": str(start),
        "timeline": str(context.memory.timeline),
        "inline": str(INLINE_BYTES),
        "seconds": "1",
    }


def _probe_timeout_s(effect: Fence, context: EffectContext, node: Node) -> float:
    silent = not context.view.report(node.name).host.look.ok
    can_wait = effect.attempt > 0 or len(node.rungs) == 1
    return UNRESPONSIVE_HOST_TIMEOUT_S if silent and not can_wait else LOOK_LIMIT_S


def _next_step_after_failure(answer: HostAnswer) -> AfterNoProof:
    if answer.exit_status == HostExit.STALE_EPOCH:
        return AfterNoProof.NUMBERED_ANEW
    return AfterNoProof.NO_FURTHER if answer.exit_status in NOT_TO_BE_FENCED else AfterNoProof.ON


async def _verify_stopped(answer: HostAnswer, attempt: Attempt) -> FenceProof:
    context, node = attempt.context, attempt.node
    facts = host_facts(answer, context.monotonic())
    if facts is None:
        raise NoProof("the reply from the node's host could not be parsed")
    # If the server was restarted after we wrote standby.signal, it is now a standby. It may stream
    # its WAL to other nodes, but it accepts no writes.
    runs_as_standby = answer.field("in_recovery_under_guard") == "yes"
    _check_nothing_is_left(facts, runs_as_standby=runs_as_standby)
    _check_same_server(facts, attempt)
    is_primary, streaming = await asyncio.gather(
        attempt.answers_as_primary(),
        _skip_probe() if runs_as_standby else _still_streaming(attempt),
    )
    if is_primary:
        raise NoProof("a primary is still responding at the node's address")
    if streaming is not None:
        raise NoProof(f"WAL is still streaming from the node to {streaming}")
    clean = facts.control_state is ControlState.SHUT_DOWN
    state = "no PostgreSQL processes remain, and it can now only start as a standby"
    if runs_as_standby:
        state = "the server was restarted as a standby, so it accepts no writes"
    sentence = f"{state} (control file state: '{facts.control_state}')"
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
    wal, cache = wal_on_disk(answer, attempt.epoch), attempt.context.wal
    if wal is None:
        cache.pop(attempt.name, None)
        return None
    cache[attempt.name] = wal
    return wal.end


def _check_nothing_is_left(facts: HostFacts, *, runs_as_standby: bool) -> None:
    if facts.guard is not Guard.OURS:
        raise NoProof("the server could still start as a primary")
    if facts.processes and not runs_as_standby:
        pids = ", ".join(str(pid) for pid, _ in facts.processes)
        raise NoProof(f"PostgreSQL processes are still running: {pids}")
    if facts.listener and not runs_as_standby:
        raise NoProof("a process is still listening on the server's port")


def _check_same_server(facts: HostFacts, attempt: Attempt) -> None:
    """Check that a host probe examined the same server that was last seen running.

    A probe that looks in the wrong place also finds no PostgreSQL processes. So this probe must
    match an earlier one that did find the processes, for example in its login user and data
    directory. Raises NoProof if it does not.
    """
    memory = attempt.context.memory
    if facts.system_identifier != memory.system_identifier:
        other = (
            "the node's data directory belongs to another cluster"
            f" (system identifier {facts.system_identifier})"
        )
        raise NoProof(other, AfterNoProof.NO_FURTHER)
    calibration = memory.calibrations.get(attempt.name)
    if calibration is None:
        raise NoProof(UNSEEN)
    if calibration.is_of(facts):
        return
    if facts.boot_id != calibration.boot_id:
        raise NoProof(
            "the node's host was rebooted since the server was last seen running there, so"
            " failoverd cannot be sure that it would see the server's processes"
        )
    if facts.user != calibration.user:
        raise NoProof(
            f"failoverd now logs in to the node's host as {facts.user}, but logged in as"
            f" {calibration.user} when it last saw the server running, so it may not see the"
            " server's processes"
        )
    raise NoProof(
        "the server's data directory has been replaced since the server was last seen running"
    )


async def _still_streaming(primary: Attempt) -> str | None:
    """Return the names of any standbys still streaming from the node after STREAM_GONE_S.

    When a server really stops, the standby's row in pg_stat_wal_receiver disappears immediately.
    """
    deadline = primary.context.monotonic() + STREAM_GONE_S
    while True:
        answers = await primary.of_others(lambda other: other.select(STREAMS, at_hand=True))
        streaming = {
            name: answer.look
            for name, answer in answers.items()
            if answer.ok and primary.node.is_at(answer.row["host"], answer.row["port"])
        }
        if not streaming:
            return None
        if primary.context.monotonic() >= deadline:
            result, look = f"streaming: {[*streaming]}", next(iter(streaming.values()))
            primary.runs.add_sql(primary.name, STREAMS, look, result)
            return ", ".join(streaming)
        await asyncio.sleep(0.02)


# The fencing methods that stop the node from outside, without reading its control file.

HOST_PROBE_S = 0.5
SAMPLE_INTERVAL_S = 0.4
"""The time between two samples of a standby's WAL receiver.

If the receiver advances between them, the old primary is still sending WAL.
"""

RECEIVED = """
select pg_last_wal_receive_lsn()::text as received, max(last_msg_receipt_time)::text as heard,
       max(sender_host) as host, max(sender_port) as port
  from pg_stat_wal_receiver
"""


async def sign_of_life(attempt: Attempt, *, off: bool) -> str | None:
    """Return a description of any evidence that the node is still running, or None.

    This check exists because a fence agent or command may be wrong, or may have been given the
    address of another host.

    The parameter `off` is true if the host is supposed to be powered off. Any response from the
    host then counts as evidence too.
    """
    is_primary, receivers, host_is_up = await asyncio.gather(
        attempt.answers_as_primary(),
        _active_receivers(attempt),
        _host_answers(attempt) if off else _skip_probe(),
    )
    if is_primary:
        return "a primary is still responding at the node's address"
    if receivers is not None:
        return f"WAL is still streaming from the node to {receivers}"
    return "the node's host is still responding or could not be probed" if host_is_up else None


async def _skip_probe() -> None:
    """Do nothing, in place of a probe that is not needed."""


async def _host_answers(attempt: Attempt) -> bool:
    """Return whether the host may still be powered on.

    A refused connection shows that it is on. A host that was not probed is assumed to be on.
    """
    answer = await attempt.ask("status", HOST_PROBE_S)
    not_silent = answer.outcome in (Outcome.REFUSED, Outcome.MISCONFIGURED, Outcome.NOT_TRIED)
    return not_silent or answer.exit_status is not None


async def _active_receivers(attempt: Attempt) -> str | None:
    first = await _received_from(attempt)
    await asyncio.sleep(SAMPLE_INTERVAL_S)
    second = await _received_from(attempt)
    moved = [name for name, sample in second.items() if name in first and first[name] != sample]
    for name in moved:
        samples = f"{first[name]}, then {second[name]}"
        label = f"received LSN and last message time on {name}"
        attempt.runs.done.append(CommandRun(attempt.name, label, samples, 0.0))
    return listed(moved) if moved else None


async def _received_from(primary: Attempt) -> dict[str, tuple[object, object]]:
    """Return the received LSN and last message time of each standby of the old primary.

    A standby is included unless it has reported no message time or is known to stream from another
    node.
    """
    nodes = [node for name, node in primary.context.nodes.items() if name != primary.name]
    return {
        name: (answer.row["received"], answer.row["heard"])
        for name, answer in (await primary.of_others(lambda other: other.select(RECEIVED))).items()
        if answer.ok and answer.row["heard"] is not None
        if not any(node.is_at(answer.row["host"], answer.row["port"]) for node in nodes)
    }


def outside_proof(kind: ProofKind, attempt: Attempt, at: Instant, sentence: str) -> FenceProof:
    """Build the evidence for a node that was fenced without access to its data directory."""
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
    """Power off the host with a fence agent, and return the evidence that it is off.

    The result of the `off` action is not trusted: `status` must report off. Raises NoProof.
    """
    monotonic, runs = attempt.context.monotonic, attempt.runs
    runs.done.append(await act(rung, "off", attempt.name, monotonic))
    (state, run, asked_at), evidence = await asyncio.gather(
        power(rung, attempt.name, monotonic), sign_of_life(attempt, off=True)
    )
    runs.done.append(run)
    if state is not PowerState.OFF:
        output = _last_line(run.output)
        raise NoProof(f"the node's fence agent reports power state {state}, not off ({output})")
    if evidence is not None:
        raise NoProof(f"the fence agent reports that the host is off, but {evidence}")
    sentence = "the node's fence agent powered off its host"
    return outside_proof(ProofKind.POWERED_OFF, attempt, asked_at, sentence)


async def still_off(context: EffectContext, node: Node, runs: CommandLog) -> bool:
    """Return whether one of the node's fence agents currently reports that it is off."""
    for rung in node.rungs:
        if isinstance(rung, Agent):
            state, run, _ = await power(rung, NodeName(node.name), context.monotonic)
            runs.done.append(run)
            if state is PowerState.OFF:
                return True
    return False


def _last_line(output: str) -> str:
    return output.strip().rsplit("\n", 1)[-1] or "no output"


async def own_command(rung: OwnCommand, effect: Fence, attempt: Attempt) -> FenceProof:
    """Run the operator's fence command on the failoverd host.

    Exit status 0 is taken as evidence that the node is fenced, so the command must not report
    success falsely. Raises NoProof if the command fails or the node still shows signs of life.
    """
    monotonic, name = attempt.context.monotonic, attempt.name
    began, environment = monotonic(), variables(effect, attempt.context, attempt.node)
    finished = await run_program(rung.argv, timeout_s=rung.timeout, environment=environment)
    output, duration_s = finished.output, monotonic() - began
    run = CommandRun(name, " ".join(rung.argv), output, duration_s, finished.exit_status)
    attempt.runs.done.append(run)
    if finished.exit_status != 0:
        raise NoProof(f"the command {rung.argv[0]} {finished.ending}: {output or 'no output'}")
    evidence = await sign_of_life(attempt, off=False)
    if evidence is not None:
        raise NoProof(f"the command {rung.argv[0]} succeeded, but {evidence}")
    sentence = f"{name} is off according to {rung.argv[0]}, its fencing command (exit status 0)"
    return outside_proof(ProofKind.VOUCHED, attempt, began, sentence)


def variables(effect: Fence, context: EffectContext, node: Node) -> dict[str, str]:
    """Return the environment variables for the operator's fence command."""
    return {
        "FAILOVERD_NODE": node.name,
        "FAILOVERD_HOST": node.address.host,
        "FAILOVERD_PORT": str(node.address.port),
        "FAILOVERD_DATA_DIR": node.arguments["data_dir"],
        "FAILOVERD_SYSTEM_IDENTIFIER": context.memory.system_identifier or "",
        "FAILOVERD_EPOCH": str(effect.epoch),
        "FAILOVERD_ATTEMPT": str(effect.attempt),
    }


# The fencing method `dead_man`.

LOOK_EVERY_S = 0.1
LOOK_AT_HOST_S = 0.5
BEFORE_IT_OPENS_S = 0.7
"""How long before the dead-man switch must have fired to start the last check of the primary.

That check looks for signs of life, and runs during the end of the wait so that it adds no delay.
"""

REPLAYED_WITHIN_S = 5.0
"""How long one fencing attempt waits for a detached standby to replay all of its WAL."""

NOT_ARMED = (
    "the node's dead-man switch was not armed, so failoverd cannot rely on the node to stop itself"
)

IS_DETACHED = """
select pg_is_in_recovery() and current_setting('primary_slot_name') = $1
       and (select system_identifier::text from pg_control_system()) = $2
       and not exists (select from pg_stat_wal_receiver) as frozen
"""


async def dead_man_expired(effect: Fence, attempt: Attempt) -> FenceProof:
    """Wait until the dead-man switch must have stopped the old primary, and return the evidence.

    This needs no reply from the host. It rests on two facts: the standbys that the switch queries
    are detached and cannot have answered it, and enough time has passed for the switch to notice
    and kill the server. core/facts/dead_man.py computes that time. Raises Alive or NoProof.
    """
    context = attempt.context
    dead_man, arming = context.dead_man, context.arming
    if dead_man is not None:
        arming, renewed_until = dead_man.arming, dead_man.sent_at
    elif arming is not None and arming.inherited_at is not None:
        # Monotonic time stands still during a suspend, which can only make this later.
        renewed_until = Instant(context.boottime() - (context.monotonic() - arming.inherited_at))
    else:
        raise _dead_man_unusable(NOT_ARMED)
    if context.memory.primary != attempt.name:
        raise _dead_man_unusable(NOT_ARMED)
    last_seen = _watched_postmaster(arming, attempt)
    if last_seen is None:
        raise _dead_man_unusable(
            "the server was restarted after its dead-man switch was armed, so failoverd cannot rely"
            " on that switch to stop it"
        )
    frozen = await _detached_since(arming, attempt)
    expiry = window(dead_man, last_seen, frozen)
    if arming.marker and (expiry is None or expiry.opens(context.boottime()) is None):
        await _check_markers(arming, attempt)
        expiry = marked_window(arming, renewed_until, frozen)
    opens = None if expiry is None else expiry.opens(context.boottime())
    if expiry is None or opens is None:
        raise _dead_man_unusable(
            "the node's dead-man switch was last renewed too long ago and may have disarmed itself,"
            " so failoverd cannot rely on it to stop the node"
        )
    await _wait_for_expiry(opens, effect, attempt)
    return await _proof_of_expiry(arming, renewed_until, expiry, attempt)


async def _check_markers(arming: Arming, attempt: Attempt) -> None:
    """Check on the standbys that the primary's dead-man switch was still running.

    While the switch runs, it keeps a marker row in a system catalog. Each standby that the switch
    queries must have replayed all the WAL it received, and must still have that row. Raises NoProof
    otherwise.
    """

    async def check(standby: Attempt) -> str:
        deadline = standby.context.monotonic() + REPLAYED_WITHIN_S
        while True:
            answer = await standby.call("dead_man_marker", {"arming": arming.marker}, LOOK_LIMIT_S)
            replayed = answer.done and answer.field("replayed") == "true"
            if replayed or not answer.done or standby.context.monotonic() >= deadline:
                break
            await asyncio.sleep(LOOK_EVERY_S)
        standby.runs.add(answer)
        if not replayed:
            why = "the standby is still replaying WAL" if answer.done else failure_text(answer)
            return (
                f"could not check on {standby.name} that the dead-man switch, which stops an"
                f" isolated primary, was still armed: {why}"
            )
        if answer.field("marked") != "1":
            return (
                f"the WAL that {standby.name} received shows that the dead-man switch had been"
                " disarmed, so that switch may not have stopped the old primary"
            )
        return ""

    for problem in await asyncio.gather(*map(check, map(attempt.at, sorted(arming.standbys)))):
        if problem:
            raise NoProof(problem)


def _dead_man_unusable(why: str) -> NoProof:
    return NoProof(why, AfterNoProof.VOID)


def _watched_postmaster(arming: Arming, attempt: Attempt) -> ServerRun | None:
    """Return the postmaster that the dead-man switch watches, or None if it may have restarted."""
    context, node = attempt.context, attempt.name
    calibration, armed_for = context.memory.calibrations.get(node), arming.armed_for
    if calibration is None or armed_for is None or calibration.boot_id != armed_for.boot_id:
        return None
    server = context.view.report(node).last_server
    return armed_for if is_same_server_run(armed_for, server) else None


async def _detached_since(arming: Arming, attempt: Attempt) -> Mapping[NodeName, Instant]:
    """Wait until all standbys that the dead-man switch queries are detached from the primary.

    Return the time at which each one was seen detached.
    """
    context = attempt.context
    deadline = context.boottime() + FROZEN_WITHIN_S
    while True:
        asked_at = context.boottime()
        problem = await _undetached_standby(arming, attempt)
        if not problem:
            # If this process detached the standby, use the time at which the standby confirmed it.
            return {
                name: context.frozen_at.get((name, attempt.epoch), asked_at)
                for name in arming.standbys
            }
        if context.boottime() >= deadline:
            raise NoProof(
                f"{problem}, which may keep the dead-man switch from stopping the old primary"
                " (the switch does not fire while a standby still follows that primary)"
            )
        await asyncio.sleep(LOOK_EVERY_S)


async def _undetached_standby(arming: Arming, attempt: Attempt) -> str:
    """Describe a standby that could still respond to the dead-man switch.

    Returns an empty string if all of them are reachable and detached.
    """
    context = attempt.context
    slot = frozen_slot(attempt.epoch, context.owner)
    nodes = [context.nodes[name] for name in sorted(arming.standbys) if name in context.nodes]
    removed = sorted(arming.standbys - context.nodes.keys())
    if removed:
        return f"{they(removed, 'is', 'are')} no longer in the configuration"
    identifier = context.memory.system_identifier
    answers = await asyncio.gather(
        *(attempt.at(node.name).select(IS_DETACHED, slot, identifier) for node in nodes)
    )
    for node, answer in zip(nodes, answers, strict=True):
        if not answer.ok:
            return f"{node.name} is not responding"
        if not answer.row["frozen"]:
            return f"{node.name} is not detached from the old primary"
    for node, answer in zip(nodes, answers, strict=True):
        attempt.runs.add_sql(node.name, IS_DETACHED, answer.look, "frozen=True")
    return ""


async def _wait_for_expiry(opens: Instant, effect: Fence, attempt: Attempt) -> None:
    """Wait until the dead-man switch must have stopped the server.

    The parameter `opens` is that time. Raises NoProof if the host responds in the meantime, because
    another fencing method can then be used.
    """
    context = attempt.context
    unlogged = replace(attempt, runs=CommandLog())
    while (left_s := opens - BEFORE_IT_OPENS_S - context.boottime()) > 0:
        is_primary, answer, _ = await asyncio.gather(
            unlogged.answers_as_primary(),
            unlogged.ask("status", LOOK_AT_HOST_S),
            asyncio.sleep(min(left_s, LOOK_AT_HOST_S)),
        )
        if is_primary and effect.mode is not StopMode.FAST:
            raise Alive(f"{attempt.name} is responding again")
        if answer.done:
            raise NoProof(
                "the node's host is responding again, so failoverd stopped waiting for the node to"
                " stop itself"
            )
    evidence, _ = await asyncio.gather(
        sign_of_life(attempt, off=False),
        asyncio.sleep(max(0.0, opens - context.boottime())),
    )
    if evidence is not None:
        raise NoProof(f"the node's dead-man switch should have stopped it, but {evidence}")


async def _proof_of_expiry(
    arming: Arming, renewed_until: Instant, expiry: ExpiryWindow, attempt: Attempt
) -> FenceProof:
    """Return the evidence that the dead-man switch has fired, after rechecking the standbys."""
    problem = await _undetached_standby(arming, attempt)
    if problem:
        raise NoProof(
            f"{problem}, which may have kept the dead-man switch from stopping the old primary"
            " (the switch does not fire while a standby still follows that primary)"
        )
    now = attempt.context.boottime()
    if not expiry.holds(now):
        raise _dead_man_unusable(
            "the node's dead-man switch is about to disarm itself, so failoverd can no longer rely"
            " on it to stop the node"
        )
    standbys = listed(sorted(arming.standbys))
    sentence = (
        f"the node's dead-man switch has stopped it, after no contact with failoverd or {standbys}"
        f" for {span(now - renewed_until)} (the switch is a watchdog process on the node's host)"
    )
    return outside_proof(ProofKind.DEAD_MAN_EXPIRED, attempt, attempt.context.monotonic(), sentence)
