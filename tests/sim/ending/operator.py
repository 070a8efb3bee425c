"""An operator who reads only the status document, and does exactly what it says."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode
from failoverd.core.reporting.next_steps import Action
from failoverd.core.state.events import OperatorRejoins, OperatorRelaxes, OperatorVouches
from failoverd.observability.documents import NextStepStatus, Status
from tests.sim.ending.terminal import BY, leader, read_status, type_command
from tests.sim.faults.operators import vouched_for
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

REJOIN_S = 60.0
START_S = 10.0


def describe(step: NextStepStatus) -> str:
    action = " ".join(filter(None, (step["action"], step["node"])))
    command = step["command"] and f" `{step['command']}`"
    place = f" on {step['run_on']}" if step["run_on"] else ""
    risk = step["risk"] and f" Risk: {step['risk']}"
    detail = step["detail"] and f" {step['detail']}"
    return f"[{action}] {step['summary']}{command}{place}{detail}{risk}"


@dataclass(slots=True)
class Operator:
    world: World
    daemons: list[Daemon]
    _last_read: str = ""

    def read(self) -> Status | None:
        """Return the leader's status, and add it to the story if its advice has changed."""
        d = leader(self.daemons)
        if d is None:
            return None
        status = read_status(d)
        steps = status["next_steps"]
        lines = [f"obstacle: {status['obstacle'] or 'none'}"]
        lines += [f"  {number}. {describe(step)}" for number, step in enumerate(steps, 1)]
        # Durations and sizes grow with every poll.
        if (advice := re.sub(r"\b[\d.]+", "", "".join(lines))) != self._last_read:
            self._last_read = advice
            for line in (f"reads {d.name}: {status['headline'][0]}", *lines):
                self.world.log(BY, line)
        return status

    def do(self, step: NextStepStatus) -> str | None:
        """Carry out a step. Return why that is impossible, or None if it is done."""
        self.world.log(BY, f"does {describe(step)}")
        hosts, action = self.world.hosts, Action(step["action"])
        if step["run_on"] and not hosts[NodeName(step["run_on"])].up:
            return f"{step['run_on']}, where it is to run, is down"
        if action is Action.COMMAND:
            return self._type(step["command"])
        if action is Action.CONFIGURE:
            return self._configure(step["node"])
        if not step["node"]:
            return "it names no node, and nothing is wrong with failoverd's host"
        host = hosts[NodeName(step["node"])]
        if action is Action.KEEP_OFF:
            host.lost = True
            self.world.power_off(host)
            return None
        if host.lost and action is Action.BRING_BACK:
            named = (
                h for h in hosts.values() if h.name in step["summary"] and not (h.lost or h.up)
            )
            host = next(named, host)
        if host.lost and action is Action.REPAIR_SERVER and "shut that host" in step["detail"]:
            self.world.power_off(host)
        if host.lost and not (host.up and action is Action.START_SERVER):
            return f"{host.name} is lost for good"
        by_action: dict[Action, Callable[[Host], str | None]] = {
            Action.START_SERVER: lambda host: self._start(host, step),
            Action.PROMOTE: self._promote,
            Action.BRING_BACK: self.world.power_on,
            Action.REPAIR_ACCESS: lambda host: f"nothing is wrong with the access to {host.name}",
            Action.REPAIR_SERVER: lambda host: self._repair(host, step["command"]),
        }
        return by_action[action](host)

    def _type(self, line: str) -> str | None:
        d = leader(self.daemons)
        answer = "no daemon answers" if d is None else type_command(d, line)
        if isinstance(answer, str):
            return answer
        if isinstance(answer, OperatorVouches) and d is not None:
            for node in d.policy.nodes_in(answer.site) if answer.site else (answer.node,):
                # A server that still runs is not excused: the steps had to stop it first.
                if not self.world.hosts[node].server.processes:
                    vouched_for(self.world.hosts[node])
        if isinstance(answer, OperatorRelaxes):
            self.world.relaxed_for_good = True
        if isinstance(answer, OperatorRejoins):
            self._await_standby(answer.node)
        return None

    def _await_standby(self, name: NodeName) -> None:
        """Wait as `failoverd rejoin` does."""
        kernel, until = self.world.kernel, self.world.now + REJOIN_S
        while kernel.now < until:
            kernel.run_until(kernel.now + 0.5)
            d = leader(self.daemons)
            node = None if d is None else read_status(d)["nodes"][name]
            if node is None or node["job"] != "rejoining" or node["stands_by"]:
                return

    def _configure(self, name: str | None) -> None:
        """Let failoverd act or, if a node is named, promote that node."""
        for d in self.daemons:
            if name is None:
                d.reload(replace(d.policy, mode=Mode.MANUAL))
            else:
                node = replace(d.policy.nodes[NodeName(name)], never=False)
                d.reload(replace(d.policy, nodes={**d.policy.nodes, NodeName(name): node}))

    def _start(self, host: Host, step: NextStepStatus) -> None:
        if "override" in step["summary"]:
            host.permit_until = self.world.now + START_S
        self.world.start_service(host, by=BY)

    def _promote(self, host: Host) -> str | None:
        if not host.server.lets_in(self.world.now) or not host.server.recovery:
            return f"{host.name} is not a running standby"
        self.world.ask_to_promote(host.server, BY, 0.1)
        return None

    def _repair(self, host: Host, command: str) -> str | None:
        """Change the setting that the step is about."""
        world, server = self.world, host.server
        if not (command or server.processes):
            host.starts_fail = False
            return None
        if command.endswith("/standby.signal"):
            server.standby_signal, server.marker = False, None
            return None
        if command.startswith("kill -INT"):
            world.shut_down(server)
            return None
        if (server.stopped or server.orphan) and "psql" not in command:
            world.die(server)
            world.start_service(host, by=BY)
            return None
        until = world.now + START_S  # The previous command returns once its server has started.
        while server.postmaster and not server.lets_in(world.now) and world.now < until:
            world.kernel.run_until(world.now + 0.5)
        if not server.lets_in(world.now):
            return f"{host.name} accepts no session"
        if "synchronous_standby_names" in command:
            server.sync, server.sync_since = None, world.now
            world.happened("setting changed by hand", server)
            world.release(server)
        elif "primary_slot_name" in command:
            server.slot = ""
        elif server.connections < (needed := max(s.connections for s in world.servers())):
            server.connections = needed
        else:
            return "the simulator has no model of this repair"
        return None
