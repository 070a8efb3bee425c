"""Fence a node: try its configured fencing methods in order until one proves it is stopped.

The list of methods is called the fencing ladder. If no method succeeds, the failure includes the
commands that an operator can run instead.
"""

import asyncio
import math
import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import assert_never

from failoverd.config import models
from failoverd.config.models import Agent, AnyRung, OwnCommand, Stop
from failoverd.core.facts.cluster import ControlState, Guard, HostFacts, NodeReport, Outcome
from failoverd.core.facts.commits import SLOW_COMMIT_S
from failoverd.core.facts.dead_man import FIRES_WITHIN_S, FROZEN_WITHIN_S, watched_until
from failoverd.core.facts.evidence import (
    CommandRun,
    Evidence,
    FenceProof,
    ProofKind,
    RungTried,
    WalEnd,
)
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import (
    DEAD_MAN_VOID,
    STALE_EPOCH,
    STILL_STOPPING,
    Fenced,
    StillAlive,
)
from failoverd.effects.attempt import LAST_LOOK_S, LOOK_LIMIT_S, Attempt, CommandLog, failure_text
from failoverd.effects.context import ACT_LIFETIME_S, NOT_LEADING, EffectContext, Node
from failoverd.effects.dead_man import centiseconds
from failoverd.effects.dead_man_proof import dead_man_expired
from failoverd.effects.fence_evidence import (
    AfterNoProof,
    Alive,
    NoProof,
    are_cut_off,
    outside_proof,
    sign_of_life,
    skip_probe,
)
from failoverd.effects.wal_consumers import consumer_arguments, disconnected_text, find_consumers
from failoverd.effects.wal_on_disk import INLINE_BYTES, wal_on_disk
from failoverd.transport.fence_agent import PowerState, act, power
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.host_facts import host_facts
from failoverd.transport.local import run_program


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
    # The advice is public, and the arguments of a `stop_command` may contain a password.
    if arguments.get("stop_command") and "\n" not in arguments["stop_command"]:
        return _as_owner(node, [arguments["stop_command"]])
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
    sentence = f"failoverd could not verify that {node.name} is stopped ({'; '.join(failures)})"
    raise attempt.not_done(sentence, reason, advice(node))


_REASONS = {
    AfterNoProof.NUMBERED_ANEW: STALE_EPOCH,
    AfterNoProof.VOID: DEAD_MAN_VOID,
    AfterNoProof.LATER: STILL_STOPPING,
}


def _why_skip(rung: AnyRung, effect: Fence, attempt: Attempt) -> str:
    """Return why a fencing method must be skipped, or "" if it may run."""
    arming = attempt.context.arming
    is_armed = arming is not None and arming.can_prove and arming.node == attempt.name
    if isinstance(rung, models.DeadMan) and effect.mode is StopMode.FAST and is_armed:
        return "it does not interrupt a clean stop"
    if not isinstance(rung, (Agent, OwnCommand)):
        return ""
    time_left_s = _time_before_dead_man_s(attempt)
    too_late = time_left_s is not None and time_left_s <= 0
    return effect.keep_power_on or (
        "the dead-man switch must be checked before it disarms itself" if too_late else ""
    )


def _time_before_dead_man_s(attempt: Attempt) -> float | None:
    """Return how many seconds other fencing methods may take before the dead-man switch is used.

    A switch that is not renewed eventually disarms itself, and then proves nothing. Return None if
    no such deadline applies.
    """
    context, arming = attempt.context, attempt.context.arming
    if arming is None or not arming.can_prove or arming.node != attempt.name or arming.marker:
        return None
    left_s = watched_until(arming, context.renewals) - context.boottime()
    return left_s - FROZEN_WITHIN_S - FIRES_WITHIN_S if left_s > FIRES_WITHIN_S else None


async def _try_rung_in_time(rung: AnyRung, effect: Fence, attempt: Attempt) -> FenceProof:
    is_last = rung is attempt.node.rungs[-1]
    if isinstance(rung, Stop) and not is_last and _may_stop_hang(effect, attempt):
        return await _stop_unless_hung(effect, attempt)
    is_slow = isinstance(rung, (Agent, OwnCommand))
    try:
        async with asyncio.timeout(_time_before_dead_man_s(attempt) if is_slow else None):
            return await _try_rung(rung, effect, attempt)
    except TimeoutError:
        raise NoProof("cancelled, to check the dead-man switch before it disarms itself") from None


FORCED_STOP_S = 5.0
"""How long `stop` may take on a stalled host before the next method. A lease lasts that long."""

SLOW_DISK_STOP_S = 2.0
"""That limit if the disk is known to hang or crawl, and the next method leaves the host running."""


def _may_stop_hang(effect: Fence, attempt: Attempt) -> bool:
    """Return whether the primary is stalled, or has died after its commits began to hang."""
    context = attempt.context
    had_hung = context.view.report(attempt.name).write.outcome is Outcome.TIMED_OUT
    is_prompt = not context.slowness_allowance_s(attempt.name)
    return effect.is_forced or (effect.mode is StopMode.DEAD_ONLY and had_hung and is_prompt)


async def _stop_unless_hung(effect: Fence, attempt: Attempt) -> FenceProof:
    """Try `stop`, which writes to a disk that may hang."""
    context, arming = attempt.context, attempt.context.arming
    witnesses = arming.standbys if arming is not None and arming.can_prove else ()
    has_switch = bool(witnesses) and all(context.view.report(n).is_standby for n in witnesses)
    has_power = any(isinstance(rung, (Agent, OwnCommand)) for rung in attempt.node.rungs)
    has_other_method = has_switch or (has_power and not effect.keep_power_on)
    is_futile = has_switch and not has_power and _is_disk_slow(context.view.report(attempt.name))
    limit_s = SLOW_DISK_STOP_S if is_futile else FORCED_STOP_S
    limit_s += context.distance_allowance_s(attempt.name)
    try:
        async with asyncio.timeout(limit_s if has_other_method else None):
            return await stop(effect, attempt)
    except TimeoutError:
        # Otherwise the next method would hand a host that responds back to this one.
        attempt.runs.answered.add((attempt.name, "stop"))
        raise NoProof("the node's host did not stop it in time") from None


def _is_disk_slow(report: NodeReport) -> bool:
    write, facts = report.write, report.host.facts
    is_slow = write.outcome is Outcome.TIMED_OUT or write.ended_at - write.began_at > SLOW_COMMIT_S
    return is_slow and facts is not None and "D" in dict(facts.processes).values()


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
    if effect.is_forced:
        return False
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
"""The longest timeout for probing a host that did not answer the last poll.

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


async def stop(effect: Fence, attempt: Attempt, *, began_at: float | None = None) -> FenceProof:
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
    arguments |= {"method": "keep_unlogged"} if effect.keeps_unlogged else {}
    if allowance_s := context.slowness_allowance_s(node.name):
        # Unlike a start or a promotion, a late stop cannot add a primary.
        arguments["expires"] = centiseconds(before.uptime_s + ACT_LIFETIME_S + allowance_s / 2)
    answer = await attempt.act("stop", before, context.limits.fence_s, **arguments)
    if answer.exit_status == HostExit.EXPIRED and _may_retry(effect, before, context, began_at):
        # The host is slow but answers. The next method would wait for its lease, or power it off.
        return await stop(effect, attempt, began_at=asked_at if began_at is None else began_at)
    if answer.exit_status == HostExit.ALIVE:
        raise Alive(failure_text(answer))
    if not answer.done:
        raise NoProof(failure_text(answer), _next_step_after_failure(answer))
    proof = await _verify_stopped(answer, attempt)
    sentence = proof.evidence.sentence + disconnected_text(consumers, answer)
    return replace(proof, evidence=Evidence(sentence))


def _may_retry(
    effect: Fence, facts: HostFacts, context: EffectContext, began_at: float | None
) -> bool:
    """Return whether to repeat a request to stop that has reached the host too late.

    It is repeated once. The handover at a shutdown goes on for the fence's whole timeout, because
    the host waits for it, and would stop the primary without a successor otherwise.
    """
    if began_at is None:
        return True
    is_handover = effect.mode is StopMode.FAST and facts.is_host_shutting_down
    return is_handover and context.monotonic() - began_at < context.limits.fence_s


async def _has_recovered(effect: Fence, attempt: Attempt) -> bool:
    """Return whether a primary that was unresponsive now responds to SQL.

    A crashed server is not probed here, because the host program checks it.
    """
    was_unresponsive = effect.mode is StopMode.IMMEDIATE and not effect.is_forced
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
    if can_wait or not silent:
        return LOOK_LIMIT_S
    # With the next method's last probe, this one must outlast the threshold (early_failure_at).
    doubt, now = context.memory.doubt, context.monotonic()
    left_s = (now if doubt is None else doubt.since) + context.threshold_s - now - LAST_LOOK_S
    return min(UNRESPONSIVE_HOST_TIMEOUT_S, max(LAST_LOOK_S, left_s))


def _next_step_after_failure(answer: HostAnswer) -> AfterNoProof:
    if answer.exit_status == HostExit.STALE_EPOCH:
        return AfterNoProof.NUMBERED_ANEW
    if answer.field("verdict") == STILL_STOPPING:
        return AfterNoProof.LATER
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
        skip_probe() if runs_as_standby else _still_streaming(attempt),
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
        boot_id=facts.boot_id,
        unlogged_files=facts.unlogged_files,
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

    When a server really stops, the standby's row in pg_stat_wal_receiver disappears immediately,
    unless that standby is cut off.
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
            if await are_cut_off(primary, streaming):
                return None
            result, look = f"streaming: {[*streaming]}", next(iter(streaming.values()))
            primary.runs.add_sql(primary.name, STREAMS, look, result)
            return ", ".join(streaming)
        await asyncio.sleep(0.02)


# The fencing methods that stop the node from outside, without reading its control file.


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
    run = CommandRun(name, rung.argv[0], output, duration_s, finished.exit_status)
    attempt.runs.done.append(run)
    if finished.exit_status != 0:
        raise NoProof(f"the command {rung.argv[0]} {finished.failure}")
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
