"""Record when each step of the readiness probes last completed, and which results are kept.

core/readiness/timeouts.py states the rule.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.readiness.rehearsal_results import NodeRehearsal
from failoverd.core.readiness.steps import Step
from failoverd.core.readiness.survey import HostReadiness, ServerReadiness
from failoverd.core.state.machine import Machine


def basis_of(machine: Machine, node: NodeName) -> object:
    """Return a value that changes when a node's results stop applying, or None if it is down."""
    report = machine.view.report(node)
    # One lost poll does not show that the server is down, as long as its host sees it running.
    is_running = report.host.look.ok and report.host.facts and report.host.facts.processes
    server = report.server or (report.last_server if is_running else None)
    if server is None:
        return None
    primary = machine.memory.primary
    return primary, server.in_recovery, server.postmaster_started, server.settings_loaded


@dataclass(frozen=True, slots=True)
class Turn:
    """One node's part in a round of probes."""

    node: NodeName
    began_at: Instant
    basis: object
    """The value of `basis_of` when the round began."""


@dataclass(slots=True)
class Completions:
    _completed: dict[tuple[NodeName, Step], Turn] = field(default_factory=dict)
    _timeouts: dict[tuple[NodeName, Step], Instant | None] = field(default_factory=dict)
    """The steps whose last attempt timed out, each with the time of the result that is kept."""

    def record(self, turn: Turn, step: Step, *, timed_out: bool) -> bool:
        """Record how a step ended, and return whether its earlier result stays."""
        key = turn.node, step
        last = self._completed.get(key)
        if last is not None and last.began_at > turn.began_at:
            return True  # A later round has overtaken this one.
        self.forget(turn.node, step)
        if not timed_out:
            self._completed[key] = turn
            return False
        if last is None or turn.basis is None or last.basis != turn.basis:
            self._timeouts[key] = None
            return False
        self._completed[key], self._timeouts[key] = last, last.began_at
        return True

    def merge[Result: (ServerReadiness, HostReadiness, NodeRehearsal)](
        self,
        turn: Turn,
        steps: Iterable[Step],
        timed_out: Collection[str],
        result: Result,
        earlier: Result | None,
    ) -> Result:
        """Record these steps, and replace what the interrupted ones have left in `result`."""
        for step in steps:
            if self.record(turn, step, timed_out=step.name in timed_out):
                result = with_results_of(step, result, earlier)
            elif step.name in timed_out:
                result = with_results_of(step, result, None)
        return result

    def forget(self, node: NodeName, *steps: Step) -> None:
        for step in steps:
            self._completed.pop((node, step), None)
            self._timeouts.pop((node, step), None)

    def has_timed_out(self, node: NodeName, *steps: Step) -> bool:
        return any((node, step) in self._timeouts for step in steps)

    def timeouts(self, now: Instant) -> dict[tuple[NodeName, Step], float | None]:
        """Return the steps that have timed out, each with the age of its kept result, if any."""
        return {key: None if at is None else now - at for key, at in self._timeouts.items()}


def with_results_of[Result: (ServerReadiness, HostReadiness, NodeRehearsal)](
    step: Step, result: Result, source: Result | None
) -> Result:
    """Copy the fields that a step fills in from `source`. Without one, reset them."""
    declared = result.__dataclass_fields__
    values: dict[str, Any] = {
        name: getattr(source, name, declared[name].default) for name in step.results
    }
    return replace(result, **values)
