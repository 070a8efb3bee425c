"""Simulated fence agents and fence commands. `Host.agent` names the kind that a host has."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from failoverd.config.models import Agent, AnyRung, OwnCommand
from failoverd.transport.local import FinishedProgram
from tests.sim.model.host_request import Act
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.running_effect import CURRENT_EFFECT, RunningEffect
from tests.sim.model.world import World

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

AGENT_TIMEOUT_S = 6.5
UNREACHABLE = FinishedProgram(1, "the power switch does not answer")


def rungs_of(host: Host) -> tuple[AnyRung, ...]:
    if host.agent.endswith("command"):
        return (OwnCommand.model_construct(argv=("reset",), timeout=AGENT_TIMEOUT_S),)
    if not host.agent:
        return ()
    options = {"plug": host.name}
    return (Agent.model_construct(path="fence", options=options, timeout=AGENT_TIMEOUT_S),)


async def run_agent(d: Daemon, argv: Sequence[str], stdin: bytes, **_: object) -> FinishedProgram:
    options = dict(line.split("=") for line in stdin.decode().splitlines())
    host, running = d.world.hosts[options["plug"]], CURRENT_EFFECT.get()
    if options["action"] == "status":
        return await d.loop.run(_status(d.world, host, running))
    assert options["action"] == "off", options
    d.announce("sends", (running, "power off"))
    return await d.loop.run(_power_off(d, host))


async def run_command(
    d: Daemon, argv: Sequence[str], environment: Mapping[str, str], **_: object
) -> FinishedProgram:
    host, running = d.world.hosts[environment["FAILOVERD_NODE"]], CURRENT_EFFECT.get()
    d.announce("sends", (running, "power off"))
    return await d.loop.run(_reset(d, host, running))


def _status(world: World, host: Host, running: RunningEffect | None) -> Steps:
    yield 0.3
    if host.agent == "broken":
        return UNREACHABLE
    world.happened("answers", running)
    is_on = host.up and host.agent != "lying"
    host.server.powered_off |= not host.up  # This answer is a proof, like that of a power-off.
    return FinishedProgram(0, "Status: ON") if is_on else FinishedProgram(2, "Status: OFF")


def _power_off(d: Daemon, host: Host) -> Steps:
    world, kind, began = d.world, host.agent, d.world.now
    world.happened("powering off", (host, d))
    if kind == "late":
        host.powers_off_at = began + 6.0
        world.kernel.at(host.powers_off_at, _power_off_late, world, host)
        yield 4.0
        return FinishedProgram(1, "timed out waiting to power off")
    yield 6.0 if kind == "slow" else 1.0
    if kind == "broken":
        return UNREACHABLE
    if kind == "lying":
        world.lied = True
        world.log(host.name, "its fence agent lies: nothing was turned off")
        return FinishedProgram(0, "Success: Powered OFF")
    if host.server.may_commit():
        is_automatic = d.fences_automatically(host.name)
        act = Act("agent", owner=d.owner, by=d.name, began=began, automatic=is_automatic)
        world.happened("stopping", (host.server, act))
    world.power_off(host)
    host.server.powered_off = True
    world.log(host.name, f"is turned off by a fence agent for {d.name}")
    return FinishedProgram(0, "Success: Powered OFF")


def _power_off_late(world: World, host: Host) -> None:
    world.log(host.name, "is turned off by a fence agent that had timed out")
    world.power_off(host)
    world.kernel.after(5.0, world.power_on, host)


def _reset(d: Daemon, host: Host, running: RunningEffect | None) -> Steps:
    """Reset the host, so that it boots again at once."""
    world = d.world
    world.happened("powering off", (host, d))
    yield 0.3
    if host.agent == "failing command":
        return UNREACHABLE
    world.log(host.name, f"is reset by the fence command of {d.name}")
    world.power_off(host)
    host.server.powered_off = True
    world.kernel.after(0.5, world.power_on, host)
    world.happened("answers", running)
    return FinishedProgram(0, "")
