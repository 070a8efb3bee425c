"""A redirect target that runs the operator's program, passing input by stdin and environment."""

import json
from dataclasses import dataclass

from failoverd.config import redirect_section as section
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.local import FinishedProgram, run_program


def facts(
    call: RedirectAttempt, action: str, primary: NodeName, epoch: int, attempt: int
) -> dict[str, object]:
    """Return the details of a redirect that are passed to the operator's program."""
    node = call.context.nodes[primary]
    return {
        "action": action,
        "target": call.target,
        "cluster": call.context.cluster,
        "primary": primary,
        "host": node.address.host,
        "port": node.address.port,
        "timeline": call.context.memory.timeline,
        "system_identifier": call.context.memory.system_identifier or "",
        "epoch": epoch,
        "attempt": attempt,
        "nodes": {
            name: {"host": other.address.host, "port": other.address.port}
            for name, other in sorted(call.context.nodes.items())
        },
    }


@dataclass(frozen=True, slots=True)
class CommandTarget(RedirectTarget):
    """A redirect target implemented by the operator's own program."""

    config: section.RedirectCommand

    async def look(self, attempt: RedirectAttempt) -> TargetReport | None:
        """Run the program's `check` action, or return None if it has none."""
        primary = attempt.context.memory.primary
        if not self.config.check or primary is None:
            return None
        began = attempt.context.monotonic()
        finished = await self._run(attempt, "check", primary, 0, 0)
        match finished.exit_status:
            case 0:
                return attempt.seen(began, frozenset({primary}), "its check succeeded")
            case 1:  # it points elsewhere; any other status means unknown
                return attempt.seen(began, frozenset(), f"check {finished.failure}")
            case _:
                raise RedirectFailed(f"check {finished.failure}")

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Run the `redirect` action of the operator's program.

        If the program has no `check` action to verify the result, exit status 0 is trusted.
        """
        finished = await self._run(
            attempt, "redirect", effect.primary, effect.epoch, effect.attempt
        )
        if finished.exit_status != 0:
            raise RedirectFailed(f"{self.config.argv[0]} {finished.failure}")
        return f"{self.config.argv[0]} succeeded"

    async def _run(
        self, call: RedirectAttempt, action: str, primary: NodeName, epoch: int, attempt: int
    ) -> FinishedProgram:
        inputs = facts(call, action, primary, epoch, attempt)
        environment = {
            f"FAILOVERD_{key.upper()}": str(value)
            for key, value in inputs.items()
            if not isinstance(value, dict)
        }
        began = call.context.monotonic()
        finished = await run_program(
            self.config.argv,
            timeout_s=self.timeout_s,
            stdin=json.dumps(inputs).encode() + b"\n",
            environment=environment,
        )
        call.note(f"{self.config.argv[0]} ({action})", finished.output, began, finished.exit_status)
        return finished
