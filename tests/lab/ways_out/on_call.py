"""An operator who is paged by an outage, and then does only what the status document says.

The operator decides from `next_steps` alone. The true state of the world is used to carry a step
out and to judge it, but never to choose one.
"""

import enum
import json
import re
import time
from typing import Any

from failoverd.core.reporting.next_steps import Action
from tests.lab.ways_out.terminal import paste
from tests.lab.ways_out.world import STEADY_S, World

Step = dict[str, Any]

PAGED_AFTER_S = 20
"""The length of an outage at which `status` must report it, and the operator first looks."""
PATIENCE_S = 45
"""How long the operator then waits for writes if `status` has no steps."""
SETTLING_S = 15
"""How long a sequence may take to work before further steps count as a second sequence."""
READING_INTERVAL_S = 4
TYPING_S = 2
"""The pause between two steps."""
COMMAND_S = 90
MOST_SEQUENCES = 3
SAYS_WRITES_ARE_DOWN = re.compile(r"writes have been (down|unverified)|no write", re.IGNORECASE)


class Failure(enum.StrEnum):
    DEAD_END = "dead end"
    REFUSED = "step refused"
    HOST_OFF = "step on a host that is off"
    INCOMPLETE = "incomplete sequence"
    TWO_PRIMARIES = "two primaries"
    SILENT_LOSS = "lost commits without a warning"
    SILENT_OUTAGE = "outage not reported"
    NOTHING_NAMED = "nothing named to bring back"
    NO_ADVICE = "neither a step nor an activity"
    CIRCLE = "advice goes in a circle"
    UNPROTECTED = "not protected again"


class Operator:
    def __init__(self, world: World) -> None:
        self._world, self._cluster = world, world.cluster
        self.failures: dict[Failure, str] = {}
        """The first failure of each kind."""
        self.performed: list[Step] = []
        """The steps taken. Those that were to end an outage have their Unix time in `at`."""
        self._last_text = ""

    def fail(self, kind: Failure, detail: str) -> None:
        if kind not in self.failures:
            self.failures[kind] = detail
            self._world.note(f"FAILURE, {kind}: {detail}")

    def restore_writes(self) -> bool:
        """Follow `status` until writes work or it offers nothing more. Return whether they work."""
        world = self._world
        while world.outage_s < PAGED_AFTER_S:
            if self._writes_within(0.2):
                return True
        was_complete = False
        for _ in range(MOST_SEQUENCES):
            steps = self._wait_for_steps()
            if not steps:
                break
            if was_complete:
                self.fail(Failure.INCOMPLETE, f"it was followed by: {_summaries(steps)}")
            # What has to be done with a host that is off shows only once it is back.
            was_complete = bool(world.able_to_serve())
            if not self._perform_all(steps):
                break
            if self._writes_within(SETTLING_S):
                return True
        else:
            steps = self._read_status()
        if world.has_writes():
            return True
        self._judge_lasting_outage(steps)
        return False

    def _writes_within(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        # Writes that have just returned get the time to prove steady.
        while not self._world.has_writes():
            if time.monotonic() > deadline + (2 * STEADY_S if self._world.outage_s < 1 else 0):
                return False
            time.sleep(0.1)
        return True

    def _wait_for_steps(self) -> list[Step]:
        """Return the steps, or none if writes return or the operator's patience ends."""
        deadline = time.monotonic() + PATIENCE_S
        while not (steps := self._read_status()):
            if self._writes_within(READING_INTERVAL_S) or time.monotonic() > deadline:
                break
        return steps

    def _read_status(self) -> list[Step]:
        world, monitor = self._world, self._cluster.monitor
        outage_s = world.outage_s
        text, output = (monitor.failoverd_output("status", *flags) for flags in ([], ["--json"]))
        self._last_text = text
        world.note(f"$ failoverd status\n{text}")
        try:
            status = json.loads(output)
        except ValueError:
            self.fail(Failure.SILENT_OUTAGE, f"there is no status document: {output}")
            return []
        steps, level = status["next_steps"], status["verdict"]["level"]
        world.note(f"{level}; obstacle: {status['obstacle']!r}; next_steps: {json.dumps(steps)}")
        first_line = text.partition("\n")[0]
        is_reported = level == "critical" and SAYS_WRITES_ARE_DOWN.search(first_line)
        is_due = min(outage_s, world.outage_s) >= PAGED_AFTER_S and not world.is_announced
        if is_due and not is_reported:
            self.fail(Failure.SILENT_OUTAGE, f"after {outage_s:.0f} s, {level}: {first_line}")
        return steps

    def _judge_lasting_outage(self, steps: list[Step]) -> None:
        first_line = self._last_text.partition("\n")[0]
        if able := self._world.able_to_serve():
            self.fail(Failure.DEAD_END, f"{', '.join(able)} could serve: {first_line}")
        elif not any(step["action"] == Action.BRING_BACK and step["node"] for step in steps):
            self.fail(Failure.NOTHING_NAMED, first_line)

    def _perform_all(self, steps: list[Step]) -> bool:
        """Perform the steps in order. Return False at one that asks for what is lost for good."""
        for index, step in enumerate(steps):
            time.sleep(TYPING_S if index else 0)
            self._world.note(f"STEP {step['action']} {step['node'] or ''}: {step['summary']}")
            server = step["node"] and self._cluster.server(step["node"])
            if step["action"] == Action.BRING_BACK and server in self._world.lost:
                self._world.note(f"{server.name} is lost for good.")
                return False
            self.performed.append({**step, "at": time.time()})
            self.perform(step)
        return True

    def perform(self, step: Step) -> None:
        cluster, action, node = self._cluster, Action(step["action"]), step["node"]
        if action is Action.CONFIGURE:
            self._repair(action, node)  # The edit comes before the reload.
        if action is Action.KEEP_OFF:
            cluster.power_off(cluster.server(node))
            self._world.lost.add(cluster.server(node))
        elif step["command"]:
            self._run(step["command"], step["run_on"])
        elif action is Action.BRING_BACK and node and not cluster.server(node).is_on:
            cluster.power_on(cluster.server(node))
            cluster.server(node).wait_for_systemd()
        else:
            self._repair(action, node)

    def _run(self, command: str, node: str | None) -> None:
        host = self._cluster.server(node) if node else self._cluster.monitor
        if not host.is_on:
            self.fail(Failure.HOST_OFF, f"{host.name}: {command}")
            return
        status, output = paste(host, command, COMMAND_S)
        self._world.note(f"{host.name}# {command}\n{output}(exit status {status})")
        if status != 0 and not self._writes_within(1):
            last_line = output.strip().rpartition("\n")[2]
            self.fail(Failure.REFUSED, f"`{command}` exited with {status}: {last_line}")

    def _repair(self, action: Action, node: str | None) -> None:
        world = self._world
        repairs = [r for r in world.repairs if r.node == node and action in r.actions]
        for repair in reversed(repairs):  # A later fault may be in the way of an earlier repair.
            world.repairs.remove(repair)
            repair.undo()
        world.note("The fault is repaired." if repairs else "There is no such fault to repair.")


def _summaries(steps: list[Step]) -> str:
    return "; ".join(step["command"] or step["summary"] for step in steps)
