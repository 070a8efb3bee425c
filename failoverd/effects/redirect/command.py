"""A redirect target that runs the operator's program, passing input by stdin and environment."""

from __future__ import annotations

import json
from dataclasses import dataclass

from failoverd.config import models as section
from failoverd.core.facts.cluster import NodeName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.local import FinishedProgram, run_program


def facts(
    a: RedirectAttempt, action: str, primary: NodeName, epoch: int, attempt: int
) -> dict[str, object]:
    """Return the values that are passed to the program."""
    node = a.world.nodes[primary]
    return {
        "action": action,
        "target": a.target,
        "cluster": a.world.cluster,
        "primary": primary,
        "host": node.address.host,
        "port": node.address.port,
        "timeline": a.world.memory.timeline,
        "system_identifier": a.world.memory.system_identifier or "",
        "epoch": epoch,
        "attempt": attempt,
        "nodes": {
            name: {"host": one.address.host, "port": one.address.port}
            for name, one in sorted(a.world.nodes.items())
        },
    }


@dataclass(frozen=True, slots=True)
class CommandTarget(RedirectTarget):
    """A redirect target implemented by the operator's own program."""

    config: section.RedirectCommand

    async def look(self, attempt: RedirectAttempt) -> TargetReport | None:
        """Run the program's `check` action, or return None if it has none."""
        primary = attempt.world.memory.primary
        if not self.config.check or primary is None:
            return None
        began = attempt.world.monotonic()
        done = await self._run(attempt, "check", primary, 0, 0)
        said = done.output or "it said nothing"
        match done.exit_status:
            case 0:
                return attempt.seen(began, frozenset({primary}), said)
            case 1:  # applications are led elsewhere; any other status: that isn't known
                return attempt.seen(began, frozenset(), said)
            case _:
                raise RedirectFailed(f"check {done.ending}: {said}")

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Run the program's `redirect` action. Without `check`, exit status 0 is trusted."""
        done = await self._run(attempt, "redirect", effect.primary, effect.epoch, effect.attempt)
        said = done.output or "it said nothing"
        if done.exit_status != 0:
            raise RedirectFailed(f"{self.config.argv[0]} {done.ending}: {said}")
        return f"{self.config.argv[0]} ended with 0: {said}"

    async def _run(
        self, a: RedirectAttempt, action: str, primary: NodeName, epoch: int, attempt: int
    ) -> FinishedProgram:
        told = facts(a, action, primary, epoch, attempt)
        environment = {
            f"FAILOVERD_{key.upper()}": str(value)
            for key, value in told.items()
            if not isinstance(value, dict)
        }
        began = a.world.monotonic()
        done = await run_program(
            self.config.argv,
            timeout_s=self.timeout_s,
            stdin=json.dumps(told).encode() + b"\n",
            environment=environment,
        )
        a.note(f"{' '.join(self.config.argv)} ({action})", done.output, began, done.exit_status)
        return done
