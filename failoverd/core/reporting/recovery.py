"""Facts about restarts and replaced primaries, for the journal, the status and the metrics."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.values import NodeName
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, Suspect, Watching


@dataclass(frozen=True, slots=True)
class RestartResult:
    """The outcome of an attempt to restart a server."""

    node: NodeName
    as_primary: bool
    gave_up: bool
    why: str
    """Why the server was restarted, or why failoverd has stopped trying."""

    @property
    def sentence(self) -> str:
        if self.gave_up:
            return f"{self.why}."
        role = "the primary" if self.as_primary else "a standby"
        return f"failoverd restarted {self.node} as {role}, because {self.why}."


def restart_results(before: Machine, after: Machine) -> tuple[RestartResult, ...]:
    """Return the server restarts that were completed or abandoned between two cluster states.

    A primary's restart is complete when the primary is healthy again. A probe may show that before
    the host has replied to the start command. A standby's restart is complete when its host has
    replied.
    """
    if not after.restarts:
        return ()
    serves_again = isinstance(before.state, (Suspect, Blocked)) and isinstance(
        after.state, Watching
    )
    results: list[RestartResult] = []
    for node, restart in sorted(after.restarts.items()):
        old = before.restarts.get(node)
        is_new_phase = old is None or old.phase is not restart.phase
        gave_up = is_new_phase and restart.phase is RestartPhase.GAVE_UP
        if restart.as_primary:
            done = serves_again and restart.phase in (RestartPhase.REQUESTED, RestartPhase.STARTED)
        else:
            done = is_new_phase and restart.phase is RestartPhase.STARTED
        if done or gave_up:
            results.append(RestartResult(node, restart.as_primary, gave_up, restart.why))
    return tuple(results)


class Hold(enum.StrEnum):
    """What keeps a replaced primary from starting as a primary again."""

    STANDBY_SIGNAL = "standby_signal"
    START_GATE = "start_gate"
    NOTHING = "nothing"


def hold_of(machine: Machine, node: NodeName | None) -> Hold | None:
    """Return what keeps a replaced or fenced node from starting as a primary.

    Return None for any other node.
    """
    job = None if node is None else machine.jobs.get(node)
    if node is None or job is None or job.job not in RECORDED:
        return None
    # QUARANTINED alone does not show that the node has our standby.signal. A node also gets that
    # status, without being stopped, when someone else promotes another node.
    if job.job is Job.REJOINING or machine.view.report(node).has_our_guard:
        return Hold.STANDBY_SIGNAL
    if job.job is Job.QUARANTINED and (machine.is_redirecting or job.was_shut_down):
        return Hold.STANDBY_SIGNAL
    gate = machine.gates.get(node)
    if gate is not None and gate.holds:
        return Hold.START_GATE
    return None if job.job is Job.QUARANTINED else Hold.NOTHING


def hold_text(node: str, hold: Hold, *, past: bool = False) -> str:
    """Describe what happens to a replaced primary if its host boots.

    `past=True` selects the past tense, for an incident report.
    """
    stopped = "did not stop" if past else "has not stopped"
    match hold:
        case Hold.STANDBY_SIGNAL:
            return (
                f"failoverd left a `standby.signal` on {node}, so it can only start as a standby."
            )
        case Hold.START_GATE:
            return (
                f"failoverd {stopped} {node} itself, but its start gate was last seen closed."
                f" If the gate was removed since, or `pg_ctl start` bypasses it, {node} starts as a"
                " second primary (docs/manual-setup.md)."
            )
        case Hold.NOTHING:
            return (
                f"failoverd {stopped} {node} itself, and knows of nothing that would keep it from"
                " starting, so it can start as a second primary when its host boots. Keep"
                " PostgreSQL from starting there."
            )
