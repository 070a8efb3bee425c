"""The operator goes on after the writes are back, until all is well and a test failover works.

The operator takes only the `repair_steps` of the status, and may supply an empty host.
"""

import json
import time
from collections.abc import Callable

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.operators.replacement import replace_with_empty_host
from tests.lab.ways_out.clusters import NEXT_MAJOR, link_next_major, publish_names
from tests.lab.ways_out.on_call import Failure, Operator, Step
from tests.lab.ways_out.terminal import paste
from tests.lab.ways_out.world import World

PATIENCE_S = 8
"""For how long a step must be offered before the operator takes it."""
CHECK_PATIENCE_S = 30
"""The same for `failoverd check`, which is offered for problems that may also pass."""
LONGEST_WAIT_S = 200
"""How long failoverd may work by itself. A rejoin can wait for `rejoin_delay` first."""
MOST_STEPS = 7
COMMAND_S = 240


class WayBack:
    def __init__(self, world: World, operator: Operator, after_step: Callable[[], None]) -> None:
        self._world, self._cluster, self._operator = world, world.cluster, operator
        self._after_step = after_step
        self._last_text = ""

    def follow(self) -> None:
        for _ in range(MOST_STEPS):
            step = self._wait_for_step()
            if step is None or not self._take(step):
                break
            self._after_step()
        else:
            self._operator.fail(Failure.CIRCLE, self._last_text.partition("\n")[0])
        if not self._operator.failures:
            self._test_failover()

    def _read(self):
        monitor = self._cluster.monitor
        text, output = (monitor.failoverd_output("status", *flags) for flags in ([], ["--json"]))
        if text.partition("\n")[0] != self._last_text.partition("\n")[0]:
            self._world.note(f"$ failoverd status\n{text}")
        self._last_text = text
        try:
            return json.loads(output)
        except ValueError:
            return None

    def _wait_for_step(self) -> Step | None:
        """Return a step that has lasted, or None if all is well or nothing more happens."""
        deadline, offered, since = time.monotonic() + LONGEST_WAIT_S, None, 0.0
        while time.monotonic() < deadline:
            if status := self._read():
                steps = status["next_steps"] or status["repair_steps"]
                if status["verdict"]["level"] == "well":
                    return None
                if not (steps or status["activity"]):
                    self._operator.fail(Failure.NO_ADVICE, status["headline"][0])
                steps = steps or self._for_host_that_stays_off(status) or _for_long_delay(status)
                key = steps and (steps[0]["action"], steps[0]["node"], steps[0]["command"])
                since, offered = since if key == offered else time.monotonic(), key
                patience_s = CHECK_PATIENCE_S if steps and _is_check(steps[0]) else PATIENCE_S
                if steps and time.monotonic() - since >= patience_s:
                    self._world.note(f"$ failoverd status\n{self._last_text}")
                    return steps[0]
            time.sleep(2)
        self._operator.fail(Failure.UNPROTECTED, self._last_text.partition("\n")[0])
        return None

    def _for_host_that_stays_off(self, status) -> list[Step]:
        """Replace a host that was shut down for good, which failoverd cannot know."""
        awaited = {p["subject"] for p in status["verdict"]["problems"] if p["level"] == "pending"}
        return [
            {"action": Action.BRING_BACK, "node": s.name, "command": "", "summary": "Replace it."}
            for s in self._world.lost
            if s.name in awaited and not s.is_on
        ]

    def _take(self, step: Step) -> bool:
        """Take a step, and return whether the operator can go on."""
        world, operator = self._world, self._operator
        world.note(f"STEP {step['action']} {step['node'] or ''}: {step['summary']}")
        operator.performed.append(step)
        server = step["node"] and self._cluster.server(step["node"])
        if step["action"] == Action.BRING_BACK and server in world.lost:
            self._supply_empty_host(server)
        elif step["action"] == Action.CONFIGURE and "mode to automatic" in step["summary"]:
            self._cluster.reconfigure({"failover": {"mode": "automatic"}})
        elif _is_check(step):
            return self._follow_check()
        elif step["action"] == Action.COMMAND:
            return self._run(step["command"])
        else:
            operator.perform(step)
        return not operator.failures

    def _run(self, command: str) -> bool:
        status, output = paste(self._cluster.monitor, command, COMMAND_S)
        self._world.note(f"# {command}\n{output}(exit status {status})")
        # `setup` exits with the status of its final check, which may fail for another reason.
        has_checked = command.split()[1] == "setup" and "checks (--all lists them)" in output
        if status != 0 and not has_checked:
            last_line = output.strip().rpartition("\n")[2]
            self._operator.fail(Failure.REFUSED, f"`{command}` exited with {status}: {last_line}")
        return status == 0 or has_checked

    def _follow_check(self) -> bool:
        """Take the first failoverd command that `check` prints, or else undo an injected fault."""
        output = self._cluster.monitor.failoverd_output("check")
        self._world.note(f"# failoverd check\n{output}")
        fixes = [line.split("fix: ")[1] for line in output.splitlines() if "  fix: " in line]
        own = (fix.partition("   #")[0] for fix in fixes if fix.startswith("failoverd "))
        if command := next((c for c in own if c.split()[1] not in ("status", "check")), None):
            self._operator.performed[-1] = {**self._operator.performed[-1], "command": command}
            return self._run(command)
        if not (fixes and self._world.repairs):
            self._operator.fail(Failure.UNPROTECTED, self._last_text.partition("\n")[0])
            return False
        self._world.repairs.pop().undo()
        return True

    def _supply_empty_host(self, old) -> None:
        cluster = self._cluster
        cluster.power_off(old)
        new = replace_with_empty_host(cluster, old)
        self._world.lost.discard(old)
        self._world.repairs[:] = [r for r in self._world.repairs if r.node != old.name]
        new.run(["sed", "-i", "s/^hosts:.*/hosts: files/", "/etc/nsswitch.conf"])
        publish_names(cluster, cluster.servers)
        if cluster.primary.path(f"/usr/lib/postgresql/{NEXT_MAJOR}").is_symlink():
            link_next_major(new)
        self._world.note(f"{new.name} has been replaced by an empty host.")

    def _test_failover(self) -> None:
        cluster, old = self._cluster, self._cluster.primary
        if self._run("failoverd failover"):
            try:
                cluster.wait_until(lambda: cluster.primary is not old, 30, "a standby serves")
            except AssertionError:
                self._operator.fail(Failure.UNPROTECTED, "the test failover brought no writes")


def _for_long_delay(status) -> list[Step]:
    """Ask `check` how to skip a `rejoin_delay` that outlasts the operator's patience."""
    delays_s = (node["rejoin_in_s"] or 0 for node in status["nodes"].values())
    step = {"action": Action.COMMAND, "node": None, "command": "failoverd check"}
    return [{**step, "summary": "Skip the wait."}] if max(delays_s) > LONGEST_WAIT_S else []


def _is_check(step: Step) -> bool:
    return step["command"] == "failoverd check"
