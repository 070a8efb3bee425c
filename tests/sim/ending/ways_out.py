"""Ends a run by requiring that the writes come back: unattended, or by the steps in the status.

Each verdict has the form "KIND, in STATE -- DETAILS", so that a campaign can group them.
"""

from collections.abc import Callable

from failoverd.core.reporting.next_steps import Action
from failoverd.core.state.states import Watching
from failoverd.observability.documents import NextStepStatus, Status
from failoverd.observability.step_lines import step_lines
from tests.sim.ending.operator import Operator, describe
from tests.sim.ending.oracle import Oracle
from tests.sim.ending.terminal import BY, leader, type_command
from tests.sim.invariants.liveness import BOUND_S, Liveness
from tests.sim.model.daemon import Daemon

PATIENCE_S = 12
"""For how long the same steps must be offered before the operator takes them."""
BETWEEN_STEPS_S = 3.0
REFUSED_S = 2
"""For how long the status may offer a first step that would be refused."""
MOST_SEQUENCES = 3
STEP_COLUMNS = 100
RETRY_S = 30
"""For how long the status may offer no step while the daemon retries a blocked failover."""
STEADY_S = 5
"""For how long writes must work before they count as restored."""
MAKE_A_PRIMARY = ("adopt", "unfence", Action.PROMOTE)


class WaysOut:
    def __init__(self, liveness: Liveness, oracle: Oracle) -> None:
        self.liveness, self.oracle, self.world = liveness, oracle, liveness.world
        self.operator = Operator(self.world, liveness.daemons)
        self.reasons: dict[str, None] = {}
        """Why a human is needed, in the order in which the oracle found the reasons."""
        self._status: Status | None = None
        self._offered_s = self._refused_s = 0

    def event_times(self) -> list[float]:
        """Return the moments of this run near which a second run may lose hosts."""
        return sorted({at for at, _, _ in self.world.story}) or [0.0]

    @property
    def is_over(self) -> bool:
        return self.liveness.settled and self.oracle.writer() is not None

    def watch(self) -> bool:
        """Check the status, once a second. Return whether it is time for the operator to act."""
        for d in self.liveness.daemons:
            if d.name not in self.liveness.retired:
                d.come_back()  # An orderly stop can outlast the faults.
        d = leader(self.liveness.daemons)
        if d is None or self.oracle.writer() is not None:
            self._offered_s = self._refused_s = 0
            self.reasons.clear()
            return False
        self.reasons.update(dict.fromkeys(self.oracle.reasons_for_a_human(d)))
        before, self._status = self._steps, self.operator.read()
        is_same = [(s["action"], s["node"]) for s in before] == [
            (s["action"], s["node"]) for s in self._steps
        ]
        self._offered_s = self._offered_s + 1 if before and is_same else 0
        self._check_first_step(d)
        self._check_width()
        return bool(self.reasons) and self._offered_s >= PATIENCE_S

    @property
    def _steps(self) -> list[NextStepStatus]:
        return [] if self._status is None else self._status["next_steps"]

    def _check_width(self) -> None:
        """Require that each step fits on its numbered line. A long command has its own."""
        for line in step_lines(self._steps):
            if len(line) > STEP_COLUMNS and not line.startswith(" "):
                self._fail("a step does not fit on a line", line)

    def _check_first_step(self, d: Daemon) -> None:
        step = next(iter(self._steps), None)
        if step is not None and step["action"] == Action.COMMAND:
            answer = type_command(d, step["command"], dry_run=True)
            if answer is None:
                return  # The CLI would wait, as for the end of the daemon's own attempt.
            if isinstance(answer, str):
                self._refused_s += 1
                if self._refused_s > REFUSED_S:
                    self._fail(f"the offered {_name(step)} would be refused", answer)
                return
        self._refused_s = 0

    def finish(self) -> None:
        """Judge a run that has not settled by itself."""
        if (complaint := self.liveness.nobody_leads()) is not None:
            self.liveness.fail(f"after {BOUND_S:.0f} s without trouble: {complaint}")
        if self.liveness.unattended:
            self._check_settled(is_strict=True)
        if self.oracle.writer() is None:
            self._stop_extra_daemons()
        if self.oracle.writer() is None:
            self._status = self.operator.read()
            if not self._steps and self.reasons:  # The daemon may be in the middle of a retry.
                self._wait_for(lambda: self.watch() or bool(self._steps), at_most_s=RETRY_S)
        if self.oracle.writer() is None:
            if not self.oracle.survivors():
                self._check_names_lost_host()
                return
            self._take_the_way_out()
            self._wait_for(lambda: self.liveness.settled)
        elif (d := leader(self.liveness.daemons)) and self.oracle.awaits_confirmation(d):
            # The promoted node serves, but the failover has not ended.
            self._status = self.operator.read()
            self._carry_out(self._steps)
            self._wait_for(lambda: self.liveness.settled)
        self._check_settled(is_strict=False)

    def _stop_extra_daemons(self) -> None:
        """Stop all but one of the daemons that act without etcd, as the manual requires."""
        if self.oracle.invariants.independent:
            first, second = self.liveness.daemons[:2]
            status = self.operator.read()
            steps = [] if status is None else status["next_steps"]
            # A daemon that another has overtaken asks for a repair of its own host.
            is_overtaken = any(s["action"] == Action.REPAIR_ACCESS and not s["node"] for s in steps)
            extra = first if is_overtaken else second
            self.world.log(BY, f"stops {extra.name} for good")
            self.liveness.retire(extra)
            self._await_new_steps()

    def _check_names_lost_host(self) -> None:
        if not self._names_lost_host() and self.oracle.has_hidden_fault():
            self._carry_out(self._steps)
            self._await_new_steps()
        if not self._names_lost_host():
            self._fail("no server could serve, and no step names a host to bring back")

    def _names_lost_host(self) -> bool:
        repairs = (Action.BRING_BACK, Action.REPAIR_SERVER)
        named = {step["node"] for step in self._steps if step["action"] in repairs}
        return any(host.name in named for host in self.oracle.casualties())

    def _has_writer(self) -> bool:
        return self.oracle.writer() is not None

    def _await_new_steps(self) -> None:
        self._offered_s = 0
        self._wait_for(lambda: self.watch() or self.oracle.writer() is not None)

    def _carry_out(self, steps: list[NextStepStatus]) -> tuple[str, str] | None:
        """Take the steps until one fails. Return that failure, or None if the writes are back."""
        self._check_width()
        self._check_order(steps)
        for step in steps:
            if (obstacle := self.operator.do(step)) is not None:
                return f"the step {_name(step)} fails", f"{obstacle}; {describe(step)}"
            self.world.kernel.run_until(self.world.now + BETWEEN_STEPS_S)
        if self._wait_for(self._has_writer, STEADY_S):
            return None
        self._status = self.operator.read()
        return f"writes are still down after {', '.join(map(_name, steps))}", ""

    def _check_order(self, steps: list[NextStepStatus]) -> None:
        """Require that no node is made the primary before another is known to be off."""
        names = list(map(_name, steps))
        for at, name in enumerate(names):
            if name in MAKE_A_PRIMARY and Action.KEEP_OFF in names[at:]:
                self._fail(f"{name} comes before keep_off", ", ".join(names))

    def _take_the_way_out(self) -> None:
        survivors = ", ".join(host.name for host in self.oracle.survivors())
        self.world.log("oracle", f"{survivors} could serve; a human is needed: {self._why}")
        if not self.reasons:
            self._fail("no human was needed, and writes are still down")
        if not (steps := self._steps):
            self._fail("a way out exists, and no step is offered")
        of_replaced = self.oracle.commits_beside_a_promotion_by_hand()
        at_stake = self.oracle.commits_at_stake().union(*of_replaced.values())
        for sequence in range(1, MOST_SEQUENCES + 1):
            # One sequence must suffice, unless it brings up what no probe could show before.
            brings_back = any(step["action"] == Action.BRING_BACK for step in self._steps)
            learns = brings_back or self.oracle.has_hidden_fault()
            if (failure := self._carry_out(self._steps)) is None:
                break
            if not learns or sequence == MOST_SEQUENCES:
                self._fail(*failure)
            self._await_new_steps()
            steps = steps + self._steps
        writer = self.oracle.writer()
        assert writer is not None
        self.world.log("oracle", f"{writer.name} accepts writes")
        lost = sorted(at_stake.difference(writer.wal))
        if lost and not any(step["risk"] for step in steps):
            self._fail(
                f"commits are lost by {', '.join(map(_name, steps))}, without a stated risk",
                f"{writer.name} lacks {lost}",
            )
        for node, commits in of_replaced.items():
            is_offered = any(f"{node} " in step.get("preface", "") for step in steps)
            if self.world.hosts[node].lost and commits.difference(writer.wal) and not is_offered:
                self._fail("the return of a host with lost commits is not offered first", node)

    def _wait_for(
        self, condition: Callable[[], bool], lasting_s: int = 1, at_most_s: float = BOUND_S
    ) -> bool:
        held_s = 0
        for _ in range(int(at_most_s)):
            self.world.kernel.run_until(self.world.now + 1.0)
            held_s = held_s + 1 if condition() else 0
            if held_s >= lasting_s:
                return True
        return False

    def _check_settled(self, *, is_strict: bool) -> None:
        """Check the rest of a cluster that accepts writes, as far as the daemon is in charge."""
        for d in self.liveness.daemons:
            why = self.liveness.unsettled(d)
            if why is None:
                continue
            is_watching = isinstance(d.machine.state, Watching)
            is_overruled = not is_watching and any(self.oracle.overruled(d))
            if is_strict or not (is_overruled or self.oracle.is_fence_false()):
                self.liveness.fail(f"after {BOUND_S:.0f} s without trouble: {why}")

    @property
    def _why(self) -> str:
        return "; ".join(self.reasons) or "no"

    def _fail(self, kind: str, details: str = "") -> None:
        status = self._status
        assert status is not None
        block = status["blocked"]
        state = f"{status['state']}/{block['reason'] if block else status['diagnosis']}"
        details = details or status["obstacle"] or status["sentence"]
        self.liveness.fail(f"{kind}, in {state} -- {details} (a human is needed: {self._why})")


def _name(step: NextStepStatus) -> str:
    return step["command"].split()[1] if step["action"] == Action.COMMAND else step["action"]
