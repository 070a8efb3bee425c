"""Goes on after the writes are back, until every node streams and a test failover works.

The operator types only the `repair_steps` of the status. A host that is lost for good is excused,
because the simulator has no `failoverd setup` to install its replacement.
"""

from dataclasses import replace

from failoverd.core.policy import Mode
from failoverd.core.reporting.next_steps import Action
from failoverd.observability.documents import NextStepStatus, Status
from tests.sim.ending.operator import Operator, describe
from tests.sim.ending.oracle import Oracle
from tests.sim.ending.terminal import BY, leader, read_status, type_command
from tests.sim.invariants.liveness import BOUND_S, Liveness

MOST_COMMANDS = 5
PATIENCE_S = 12
"""For how long the same steps must be offered before the operator takes them."""
LONGEST_WAIT_S = 3 * BOUND_S


class WaysBack:
    def __init__(self, liveness: Liveness, oracle: Oracle) -> None:
        self.liveness, self.oracle, self.world = liveness, oracle, liveness.world
        self.operator = Operator(self.world, liveness.daemons)
        self._taken: list[str] = []

    def finish(self) -> None:
        if self.oracle.invariants.independent or self.oracle.writer() is None:
            return
        if self.oracle.is_fence_false() or not self.liveness.settled:
            return
        while steps := self._await_steps():
            if len(self._taken) >= MOST_COMMANDS:
                self._fail("the advice goes in a circle", describe(steps[0]))
            self._take(steps[0])
        self._fail_over()

    def _missing(self) -> list[str]:
        """Return the nodes of this cluster whose hosts exist, and that do not stream."""
        writer, d = self.oracle.writer(), leader(self.liveness.daemons)
        if writer is None or d is None:
            return ["the primary"]
        return [
            name
            for name, host in self.world.hosts.items()
            if name in d.policy.nodes and name != writer.name and not host.lost
            if host.server.system == writer.system and host.server.stream is None
        ]

    def _await_steps(self) -> list[NextStepStatus]:
        """Return the lasting steps that could be taken, or none once no node is missing."""
        steps: list[NextStepStatus] = []
        offered_s, status = 0, None
        for _ in range(int(LONGEST_WAIT_S)):
            d = leader(self.liveness.daemons)
            if d is not None:
                status = read_status(d)
                self._check_has_advice(status)
                if not self._missing():
                    return []
                before, steps = steps, [s for s in status["repair_steps"] if self._is_possible(s)]
                offered_s = offered_s + 1 if steps and steps == before else 0
                if offered_s >= PATIENCE_S:
                    return steps
            self.world.kernel.run_until(self.world.now + 1.0)
        said = "" if status is None else f"{status['headline'][0]} {status['activity']}"
        self._fail("a node stays out without a step", f"{', '.join(self._missing())}: {said}")
        return []

    def _is_possible(self, step: NextStepStatus) -> bool:
        host = next((h for h in self.world.hosts.values() if h.name == step["node"]), None)
        return host is None or host.name in self._missing()

    def _check_has_advice(self, status: Status) -> None:
        has_advice = status["next_steps"] or status["repair_steps"] or status["activity"]
        if status["verdict"]["level"] != "well" and not has_advice:
            self._fail("the status has neither a step nor an activity", status["headline"][0])

    def _take(self, step: NextStepStatus) -> None:
        self._taken.append(step["command"] or step["action"])
        if step["action"] == Action.CONFIGURE:
            self.world.log(BY, f"does {describe(step)}")
            for d in self.liveness.daemons:
                d.reload(replace(d.policy, mode=Mode.AUTOMATIC, can_rejoin=True))
        elif step["command"] == "failoverd check":
            self._fail("a node stays out, and only `check` is advised", ", ".join(self._missing()))
        elif (obstacle := self.operator.do(step)) is not None:
            self._fail("a step of the way back fails", f"{obstacle}; {describe(step)}")

    def _fail_over(self) -> None:
        """Require that a failover works if the status forecasts one."""
        self.world.kernel.run_until(self.world.now + PATIENCE_S)
        d, old = leader(self.liveness.daemons), self.oracle.writer()
        if d is None or old is None or read_status(d)["verdict"]["level"] != "well":
            return
        self.world.log(BY, "tests a failover")
        if isinstance(answer := type_command(d, "failoverd failover"), str):
            self._fail("all is well, and a failover is refused", answer)
        for _ in range(int(BOUND_S)):
            self.world.kernel.run_until(self.world.now + 1.0)
            if self.oracle.writer() not in (None, old):
                return
        self._fail("all is well, and a failover does not bring the writes back", "")

    def _fail(self, kind: str, details: str) -> None:
        self.liveness.fail(f"{kind} -- {details} (after {'; '.join(self._taken) or 'no step'})")
