"""Simulates the fencing ladder (see effects/fence.py)."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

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
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import (
    DEAD_MAN_VOID,
    STALE_EPOCH,
    EffectFailed,
    Fenced,
    StillAlive,
)
from failoverd.effects.context import CommandLog
from tests.sim.model.connections import CallResult, session_outcome, with_seen_at
from tests.sim.model.effects.dead_man_proof import VOID, expiry
from tests.sim.model.effects.on_host import act_on, just_seen, look_at, serves, wal_end
from tests.sim.model.host_request import ALIVE, FOREIGN_GUARD, WRONG_CLUSTER, Act, Answer
from tests.sim.model.host_request import STALE_EPOCH as EXIT_STALE_EPOCH
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def fence(d: Daemon, effect: Fence) -> Steps:
    failures: list[str] = []
    tried: list[RungTried] = []
    reason, runs = "no_proof", CommandLog()
    for rung in rungs_of(d, effect.node):
        if rung == "agent" and effect.keep_power_on:
            failures.append(effect.keep_power_on)
            continue
        found: FenceProof | StillAlive | tuple[str, str]
        found = yield from RUNGS[rung](d, effect, runs)
        if isinstance(found, FenceProof):
            evidence = replace(found.evidence, rungs=(*tried, RungTried(rung, "fenced")))
            return Fenced(replace(found, evidence=evidence))
        if isinstance(found, StillAlive):
            rungs = (*tried, RungTried(rung, "still_alive"))
            return StillAlive(replace(found.evidence, rungs=rungs))
        why, goes = found
        tried.append(RungTried(rung, "failed"))
        failures.append(why)
        if goes == "numbered anew":
            reason = STALE_EPOCH
        if goes == VOID:
            reason = DEAD_MAN_VOID
        if goes:
            break
    return EffectFailed(
        reason, Evidence("; ".join(failures), rungs=tuple(tried)), "failoverd confirm-fenced"
    )


def rungs_of(d: Daemon, node: NodeName) -> list[str]:
    """Return the fencing methods that this cluster would be configured with, in order."""
    agent, dead_man = d.world.hosts[node].agent, d.policy.dead_man
    return ["stop", *(["agent"] if agent else []), *(["dead_man"] if dead_man else [])]


def _automatic(d: Daemon) -> bool:
    incident = d.machine.incident
    return incident is not None and incident.trigger == "automatic"


def _stop(d: Daemon, effect: Fence, runs: CommandLog) -> Steps:
    node = effect.node
    if effect.mode is StopMode.IMMEDIATE and (yield from serves(d, node)):
        return StillAlive(Evidence(f"{node} answers again"))
    seen = just_seen(d, node)
    if seen is None:
        heard, seen = yield from look_at(d, node, 1.0 if len(rungs_of(d, node)) > 1 else 5.0)
        if seen is None:
            return (heard.why, "")
        if effect.mode is StopMode.IMMEDIATE and (yield from serves(d, node)):
            return StillAlive(Evidence(f"{node} answers again"))
    mismatch = _mismatch(d, node, seen)
    if mismatch is not None:
        return mismatch
    limit = d.policy.limits.fence_s
    automatic = _automatic(d) and node == d.machine.memory.primary
    heard = yield from act_on(
        d, node, "stop", seen, effect.epoch, limit, mode=effect.mode, automatic=automatic
    )
    answer = heard.answer
    runs.done.append(CommandRun(node, f"stop {effect.mode}", "", 0.0, answer and answer.status))
    if answer is not None and answer.status == ALIVE:
        return StillAlive(Evidence(answer.reason))
    if not heard.done:
        return (heard.why, _after(heard))
    asked_at = d.monotonic()
    facts = with_seen_at(answer, asked_at).facts
    assert facts is not None
    if facts.guard is not Guard.OURS:
        return ("the guard is not in place", "")
    under_guard = answer.fields.get("in_recovery_under_guard")
    if not under_guard and (facts.processes or facts.listener):
        return ("processes are left", "")
    mismatch = _mismatch(d, node, facts)
    if mismatch is not None:
        return mismatch
    served = yield from serves(d, node)
    if served:
        return ("something still answers as a primary at its address", "")
    for _ in range(20):
        if under_guard or not any(_streams_from(d, n, node) for n in d.world.hosts if n != node):
            break
        yield 0.1
    else:
        return ("a standby still streams from it", "")
    clean = facts.control_state is ControlState.SHUT_DOWN
    return FenceProof(
        ProofKind.STOPPED,
        node,
        effect.epoch,
        Instant(facts.seen_at),
        facts.control_state,
        facts.checkpoint_lsn if clean else None,
        Evidence(f"{node} is stopped"),
        wal_end=_wal_end(d, effect, answer),
    )


def _wal_end(d: Daemon, effect: Fence, answer: Answer) -> WalEnd | None:
    """Return the end of WAL from the fence's answer, if requested and on the right timeline."""
    end = wal_end(answer) if effect.wal_from is not None and "wal" in answer.fields else None
    return end if end is not None and end.timeline == d.machine.memory.timeline else None


def _after(heard: CallResult) -> str:
    status = None if heard.answer is None else heard.answer.status
    if status == EXIT_STALE_EPOCH:
        return "numbered anew"
    return "no further" if status in (WRONG_CLUSTER, FOREIGN_GUARD) else ""


def _mismatch(d: Daemon, node: NodeName, facts: HostFacts) -> tuple[str, str] | None:
    """Return how the host's server differs from the one recorded while it was healthy, or None."""
    if facts.system_identifier != d.machine.memory.system_identifier:
        return ("another cluster", "no further")
    known = d.machine.memory.calibrations.get(node)
    if known is None:
        return ("its host was never seen to see this server alive", "")
    return None if known.is_of(facts) else ("its host or data directory is another one", "")


def _streams_from(d: Daemon, standby: NodeName, node: NodeName) -> bool:
    """Return whether a reachable standby reports that it streams from the node."""
    if session_outcome(d, standby) is not Outcome.OK:
        return False
    stream = d.world.server(standby).stream
    return stream is not None and stream.upstream == node


def _heard_at(d: Daemon, node: NodeName) -> dict[NodeName, tuple[int, float]]:
    return {
        n: (d.world.server(n).received, stream.heard_at)
        for n in d.world.hosts
        if n != node
        and _streams_from(d, n, node)
        and (stream := d.world.server(n).stream) is not None
    }


def _agent(d: Daemon, effect: Fence, runs: CommandLog) -> Steps:
    """Power the node off through its agent, and check that nothing hears from it any more."""
    world, node = d.world, effect.node
    host = world.hosts[node]
    if effect.mode is not StopMode.FAST and (yield from serves(d, node)):
        return StillAlive(Evidence(f"{node} answers again"))
    kind = host.agent
    began = world.now
    world.happened("powering off", (host, d))
    if kind == "command":
        return (yield from _command(d, effect))
    if kind == "late":
        host.powers_off_at = began + 6.0
        world.kernel.at(host.powers_off_at, _late_power_off, world, host)
        yield 4.0
        return ("its fence agent timed out", "")
    yield 6.0 if kind == "slow" else 1.0
    if kind == "broken":
        return ("its fence agent does not answer", "")
    if kind == "lying":
        world.lied = True
        world.log(node, "its fence agent lies: nothing was turned off")
    else:
        if host.server.may_commit():
            automatic = _automatic(d) and node == d.machine.memory.primary
            act = Act("agent", owner=d.owner, by=d.name, began=began, automatic=automatic)
            world.happened("stopping", (host.server, act))
        world.power_off(host)
        host.server.powered_off = True
        world.log(node, f"is turned off by a fence agent for {d.name}")
    asked_at = d.monotonic()
    served = yield from serves(d, node)
    first = _heard_at(d, node)
    yield 0.4
    second = _heard_at(d, node)
    moved = [n for n in second if n in first and first[n] != second[n]]
    answers = world.both_ways(d.name, node) and host.runs
    if served or moved or answers:
        return ("its fence agent says that it is off, and it is heard", "")
    unknown = ControlState.UNKNOWN
    said = Evidence(f"{node} is off")
    proved = Instant(asked_at)
    return FenceProof(ProofKind.POWERED_OFF, node, effect.epoch, proved, unknown, None, said)


def _command(d: Daemon, effect: Fence) -> Steps:
    """Run an operator's fence command that resets the host, so that it boots again at once."""
    world, node, began = d.world, effect.node, Instant(d.monotonic())
    host = world.hosts[node]
    yield 0.3
    world.log(node, f"is reset by the fence command of {d.name}")
    world.power_off(host)
    host.server.powered_off = True
    world.kernel.after(0.5, world.power_on, host)
    yield 0.4
    evidence = Evidence(f"{node} is off according to its fence command")
    unknown = ControlState.UNKNOWN
    return FenceProof(ProofKind.VOUCHED, node, effect.epoch, began, unknown, None, evidence)


def _late_power_off(world: World, host: Host) -> None:
    world.log(host.name, "is turned off by a fence agent that had timed out")
    world.power_off(host)
    world.kernel.after(5.0, world.power_on, host)


RUNGS = {"stop": _stop, "agent": _agent, "dead_man": expiry}
