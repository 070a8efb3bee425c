"""Builds the output of `failoverd explain`: each decision in an incident, with its reason."""

import math
from collections.abc import Sequence
from typing import Any

from failoverd.clock import iso_time
from failoverd.core.facts.values import Instant
from failoverd.core.reporting.explanation import RULES
from failoverd.core.reporting.observation_lines import observation_lines
from failoverd.core.state.events import Observed
from failoverd.core.state.probe_results import with_view
from failoverd.journal.codec import encode
from failoverd.journal.records import Replayed
from failoverd.observability.incident_records import Number

NOT_KEPT = (
    "The inputs of this decision are not stored here. Either another daemon made the decision (run"
    " `failoverd explain` there), or an older version of failoverd did."
)


def document(cluster: str, number: Number, replayed: Sequence[Replayed]) -> dict[str, Any]:
    """Return the explanation of an incident's decisions as a JSON document.

    Saved PostgreSQL settings are left out, because they may contain passwords.
    """
    return {
        "id": number,
        "cluster": cluster,
        "same": all(not step.differs for step in replayed),
        "decisions": [_decision(step) for step in replayed],
    }


def _decision(step: Replayed) -> dict[str, Any]:
    entry, why = step.record.entry, step.explanation
    explained = ("event", "diagnosis", "row", "ruled_out", "calls", "rule")
    return {
        "at": iso_time(step.record.at),
        "from_state": str(entry.from_state),
        "to_state": str(entry.to_state),
        "decided": entry.sentence,
        "seen": list(entry.observations),
        "election": None if entry.election is None else encode(entry.election),
        **{name: getattr(why, name, None) for name in explained},
        "replayed": why is not None,
        "differs": list(step.differs),
    }


def text(cluster: str, number: Number, replayed: Sequence[Replayed]) -> str:
    """Return the explanation as text. Probe results are shown only when they have changed."""
    lines = [f"Decisions in incident {number} of cluster {cluster}. {_replay_summary(replayed)}"]
    diagnosis, seen = "", tuple[str, ...]()
    for step in replayed:
        entry, why = step.record.entry, step.explanation
        state = f"{entry.from_state} -> {entry.to_state}"
        lines += ["", f"{iso_time(step.record.at)}  {state}", entry.sentence]
        if why is None:
            lines.append(f"  {NOT_KEPT}")
            continue
        if why.rule not in RULES.values():  # A state's general rule says nothing about this step.
            lines.append(f"  why:      {why.rule}")
        is_poll = step.record.basis is not None and isinstance(step.record.basis.event, Observed)
        if is_poll and why.diagnosis not in (None, diagnosis):
            diagnosis = str(why.diagnosis)
            lines.append(f"  primary:  {why.row} ({diagnosis})")
        if entry.observations and seen != _observations_without_age(step):
            seen = _observations_without_age(step)
            lines += [f"  seen:     {line}" for line in entry.observations]
        if step.differs:
            differs = ", ".join(step.differs)
            lines.append(f"  DIFFERS:  the replay gives a different result for: {differs}")
    return "\n".join(lines)


def _observations_without_age(step: Replayed) -> tuple[str, ...]:
    """Return the probe results behind a decision as text, with their ages set to zero.

    Without the ages, the results of two decisions are equal unless something has really changed.
    """
    basis = step.record.basis
    if basis is None:
        return step.record.entry.observations
    view = with_view(basis.before, basis.event, basis.policy).view
    return observation_lines(view, Instant(-math.inf))


def _replay_summary(replayed: Sequence[Replayed]) -> str:
    again = [step for step in replayed if step.explanation is not None]
    other = sum(bool(step.differs) for step in again)
    counted = f"Replayed {len(again)} of {len(replayed)} steps from their recorded inputs"
    if other:
        return f"{counted}; {other} of them gave a different result than recorded."
    return f"{counted}; each gave the same result as recorded."
