"""Carries out one step of the status document in the explorer's world, exactly as it is offered."""

from collections.abc import Callable
from dataclasses import replace

from failoverd.cli.own_attempts import ATTEMPTS
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state import events
from failoverd.core.state.states import name_of
from failoverd.observability.offered_commands import OfferedCommands
from tests.explore.commits import after_command, with_commits_given_up
from tests.explore.node import Node, happens
from tests.explore.restarts import without_power
from tests.explore.world import DEAD, EMPTY, HUNG, UP, Server, World


def is_lost(server: Server) -> bool:
    """Return whether the host is gone for good, and not merely out of the daemon's reach."""
    return not server.host and (server.process != UP or server.isolated)


def survivors(world: World) -> list[NodeName]:
    """Return the nodes that could serve. In this world, a host that is up never loses data."""
    return [n for n in world.names if not is_lost(world[n]) and world[n].process != EMPTY]


def describe(step: NextStep) -> str:
    return step.command if step.action is Action.COMMAND else f"{step.action} {step.node or ''}"


_PATIENT = (
    events.OperatorVouches, events.OperatorFences, events.OperatorUnfences, events.OperatorAdopts,
)  # fmt: skip
"""The commands that the CLI sends again until the daemon's own failover attempt has ended."""


def waits_for_attempt(node: Node, policy: Policy, step: NextStep) -> bool:
    """Return whether the CLI would wait now, instead of reporting a refusal of the step."""
    command = step.event
    if name_of(type(node.machine.state)) not in ATTEMPTS:
        return False
    if isinstance(command, events.OperatorFailover):
        return command.accept_loss_bytes is not None or bool(command.overrule_synchronous)
    is_patient = isinstance(command, _PATIENT)
    return is_patient and command_refusal(node.machine, command, policy) is not None


def _is_done_already(node: Node, command: events.Command) -> bool:
    """Return whether failoverd has promoted the node by itself, since no loss had to be accepted.

    The steps assume the worst of a stopped node. Its start can show that it has not diverged.
    """
    machine = node.machine
    if not isinstance(command, events.OperatorFailover) or command.accept_loss_bytes is None:
        return False
    return command.to == machine.memory.primary and machine.writers == [command.to]


def _is_needless(node: Node, step: NextStep) -> bool:
    """Return whether the writes are back, and the CLI reports success for the refused step."""
    if node.world.writable() != [node.machine.memory.primary]:
        return False
    offered, now = OfferedCommands(), node.clock.monotonic
    offered.remember(WayOut(steps=(step,)), now)
    return any(offer["needless_because"] for offer in offered.document(node.machine, now))


def take_step(node: Node, policy: Policy, step: NextStep) -> tuple[Node, Policy]:
    """Return the state and the configuration after the step. Fail if it cannot be taken."""
    if step.action is Action.COMMAND:
        assert step.event is not None, f"`{step.command}` has no event"
        command = replace(step.event, by="operator")
        if _is_done_already(node, command):
            return node, policy
        refusal = command_refusal(node.machine, command, policy)
        if refusal is not None and _is_needless(node, step):
            return node, policy
        assert refusal is None, f"`{step.command}` is refused: {refusal}"
        if getattr(command, "overrule_synchronous", False):
            assert step.risk, f"`{step.command}` states no risk"
            node = replace(node, world=_without_acknowledgments(node.world))
        if isinstance(command, events.OperatorVouches) and step.risk:
            node = _with_promotion_given_up(node, command.node)
        node = replace(node, world=after_command(node.world, command))
        return happens(node, command, policy), policy
    if step.action is Action.CONFIGURE:
        assert policy.mode is Mode.OBSERVE, f"nothing needs to be configured: {step.summary}"
        return node, replace(policy, mode=Mode.MANUAL)
    assert step.node is not None, f"nothing is wrong with failoverd's host: {step.summary}"
    is_possible = step.action is Action.KEEP_OFF or not is_lost(node.world[step.node])
    assert is_possible, f"a step needs a host that is lost: {step.summary}"
    if step.action is Action.REPAIR_SERVER and node.machine.is_held:
        server = replace(node.world[step.node], restored=True)
        node = replace(node, world=node.world.having(step.node, server))
    return replace(node, world=_ON_HOSTS[step.action](node.world, step.node, step)), policy


def _without_acknowledgments(world: World) -> World:
    """Release the daemon from its promise to keep the commits that were acknowledged so far."""
    servers = (replace(server, acknowledged=Server().acknowledged) for server in world.servers)
    return replace(world, servers=tuple(servers))


def _with_promotion_given_up(node: Node, name: NodeName) -> Node:
    """Note that a server that was asked to promote no longer counts as the primary's successor."""
    if name not in node.machine.promotion_requested or node.world.keeper is None:
        return node
    return replace(node, world=node.world.having(name, replace(node.world[name], is_given_up=True)))


def _keep_off(world: World, name: NodeName, step: NextStep) -> World:
    assert survivors(world) != [name], f"the last survivor is turned off: {step.summary}"
    return without_power(world, name)


def _start(world: World, name: NodeName, step: NextStep) -> World:
    if "override" in step.summary:
        return world.having(name, replace(world[name], process=UP, start_requested=False))
    return world if world[name].process in (UP, HUNG) else world.started_by_unit(name)


def _promote(world: World, name: NodeName, step: NextStep) -> World:
    server = world[name]
    assert server.process == UP, f"a stopped server cannot be promoted: {step.summary}"
    assert server.recovery, f"a primary cannot be promoted: {step.summary}"
    return (with_commits_given_up(world) if step.risk else world).promoted(name)


def _reconnect(world: World, name: NodeName, step: NextStep) -> World:
    assert not world[name].host, f"nothing is wrong with the access: {step.summary}"
    return world.having(name, world[name].reachable())


def _repair(world: World, name: NodeName, step: NextStep) -> World:
    """Release waiting commits, restart a hung server, or finish the work of a hold."""
    server = world[name]
    if "synchronous_standby_names" in step.command:
        assert server.process == UP, f"a stopped server accepts no session: {step.summary}"
        return world.having(name, replace(server, synchronous=""))
    if server.is_disk_hung and not step.command:
        return world.having(name, replace(server, is_disk_hung=False))
    assert not step.command, f"the explorer has no model of this repair: {step.command}"
    assert server.process != UP, f"nothing is wrong with the server: {step.summary}"
    return world.having(name, replace(server, process=DEAD)).started_by_unit(name)


_ON_HOSTS: dict[Action, Callable[[World, NodeName, NextStep], World]] = {
    Action.KEEP_OFF: _keep_off,
    Action.START_SERVER: _start,
    Action.PROMOTE: _promote,
    Action.BRING_BACK: _reconnect,
    Action.REPAIR_ACCESS: _reconnect,
    Action.REPAIR_SERVER: _repair,
}
