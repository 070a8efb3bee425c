"""A simulated SSH call, with the ways in which it fails."""

from dataclasses import dataclass

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.transport.ssh import KEEPALIVE_S, KEEPALIVES
from tests.sim.model.connections import ssh_refusal
from tests.sim.model.host_program import perform
from tests.sim.model.host_request import Act, Answer
from tests.sim.model.kernel import Join, Steps
from tests.sim.model.load import CALL_COST_S, HostCall, work
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

LONG_CALL_S = 90.0
"""SSH keepalives end a longer call to a silent host. A shorter one waits out its timeout."""


@dataclass(frozen=True, slots=True)
class CallResult:
    """The result of a host call as the daemon sees it. `answer` is None if none arrived."""

    outcome: Outcome
    answer: Answer | None = None


_NEED_NO_DISK = ("dead_man_renew", "dead_man_expire")


def call(world: World, name: NodeName, act: Act, timeout_s: float, sent: HostCall) -> Steps:
    """Call the host program. The verb may take effect even if its answer is lost."""
    host, place, began = world.hosts[name], act.by, world.now
    silence_s = KEEPALIVE_S * (KEEPALIVES + 1) if timeout_s > LONG_CALL_S else timeout_s
    if not world.passes(place, name) or not host.up:
        sent.is_lost = True
        yield silence_s
        return CallResult(Outcome.TIMED_OUT)
    if host.refuses_ssh:
        yield 0.05
        return CallResult(ssh_refusal(host))
    yield world.delay(place, name)
    if not host.runs:
        waited = yield from _until_it_runs(world, name, timeout_s)
        if waited is None:
            return CallResult(Outcome.TIMED_OUT)
    running = world.kernel.spawn(_run(world, host, act, timeout_s, sent))
    yield Join(running, max(0.0, timeout_s - (world.now - began)))
    if not running.done:
        return CallResult(Outcome.TIMED_OUT)
    answer: Answer | None = running.value
    if answer is None:
        return CallResult(Outcome.LOST)
    if host.answers_lost:
        host.answers_lost -= 1
        world.log(name, f"the answer of {act.verb} to {place} is lost")
        return CallResult(Outcome.LOST)
    if not world.passes(name, place):
        sent.is_lost = True
        yield max(0.0, min(silence_s, timeout_s - (world.now - began)))
        return CallResult(Outcome.TIMED_OUT)
    yield world.delay(name, place)
    if world.now - began > timeout_s:
        return CallResult(Outcome.TIMED_OUT)
    return CallResult(Outcome.OK, answer)


def _run(world: World, host: Host, act: Act, timeout_s: float, sent: HostCall) -> Steps:
    """Run a call on its host, whether or not the caller waits, until timeout(1) ends it."""
    host.calls.append(sent)
    world.happened("call", (host, sent))
    boot, answer = host.boot, None
    killed_at = world.now + timeout_s + 1.0
    while host.is_disk_hung and act.expires and act.verb not in _NEED_NO_DISK:
        yield 0.25  # An action stores its epoch first.
        if world.now >= killed_at:
            host.calls.remove(sent)
            return None
    if (yield from work(host, CALL_COST_S, timeout_s + 1.0)) and host.boot == boot:
        answer = yield from _until_logout(host, perform(world, host.clone or host, act))
    host.calls.remove(sent)
    return answer


def _until_logout(host: Host, verb: Steps) -> Steps:
    """Run a verb, and return its answer. Return None if a shutdown ends its session first."""
    logouts = host.logouts
    while host.logouts == logouts and not (host.shutdown and host.shutdown.is_ssh_stopped):
        try:
            yield next(verb)
        except StopIteration as end:
            return end.value
    return None


def _until_it_runs(world: World, name: NodeName, timeout_s: float) -> Steps:
    """Wait for a suspended host to resume. Return None on a timeout."""
    waited = 0.0
    while waited < timeout_s:
        yield 0.25
        waited += 0.25
        if world.hosts[name].runs:
            return waited
    return None
