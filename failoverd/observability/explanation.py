"""The output of `failoverd explain`: each step of an incident, replayed, with its reason."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from failoverd.clock import iso_time
from failoverd.core.facts.cluster import Instant
from failoverd.core.reporting.sentences import observation_lines
from failoverd.core.state.events import Observed
from failoverd.journal.codec import encode
from failoverd.journal.records import Replayed
from failoverd.observability.incident_report import Number

NOT_KEPT = (
    "What it was decided on was not kept here: another failoverd has decided it, and explains it,"
    " or an older version of this one."
)


def document(cluster: str, number: Number, replayed: Sequence[Replayed]) -> dict[str, Any]:
    """Return the explanation as a JSON document, without any saved server settings."""
    return {
        "id": number,
        "cluster": cluster,
        "same": all(not one.differs for one in replayed),
        "decisions": [_decision(one) for one in replayed],
    }


def _decision(one: Replayed) -> dict[str, Any]:
    entry, why = one.record.entry, one.explanation
    explained = ("event", "diagnosis", "row", "ruled_out", "calls", "rule")
    return {
        "at": iso_time(one.record.at),
        "from_state": str(entry.from_state),
        "to_state": str(entry.to_state),
        "decided": entry.sentence,
        "seen": list(entry.observations),
        "election": None if entry.election is None else encode(entry.election),
        **{name: getattr(why, name, None) for name in explained},
        "replayed": why is not None,
        "differs": list(one.differs),
    }


def text(cluster: str, number: Number, replayed: Sequence[Replayed]) -> str:
    """Return the explanation as text. Probe results are shown only when they have changed."""
    lines = [f"Why failoverd did what it did in {cluster}, incident {number}. {_verdict(replayed)}"]
    diagnosis, seen = "", tuple[str, ...]()
    for one in replayed:
        entry, why = one.record.entry, one.explanation
        state = f"{entry.from_state} -> {entry.to_state}"
        lines += ["", f"{iso_time(one.record.at)}  {state}", entry.sentence]
        if why is None:
            lines.append(f"  {NOT_KEPT}")
            continue
        lines.append(f"  why:      {why.rule}")
        looked = one.record.basis is not None and isinstance(one.record.basis.event, Observed)
        if looked and why.diagnosis not in (None, diagnosis):
            diagnosis = str(why.diagnosis)
            lines.append(f"  primary:  {why.row} ({diagnosis})")
        if entry.observations and seen != _observations_without_age(one):
            seen = _observations_without_age(one)
            lines += [f"  seen:     {one}" for one in entry.observations]
        if one.differs:
            differs = ", ".join(one.differs)
            lines.append(f"  DIFFERS:  decided now, it comes out otherwise: {differs}")
    return "\n".join(lines)


def _observations_without_age(step: Replayed) -> tuple[str, ...]:
    """Return the probe results of a step with every age zero, so that steps can be compared."""
    basis = step.record.basis
    if basis is None:
        return step.record.entry.observations
    view = basis.before.with_view(basis.event, basis.policy).view
    return observation_lines(view, Instant(-math.inf))


def _verdict(replayed: Sequence[Replayed]) -> str:
    again = [one for one in replayed if one.explanation is not None]
    other = sum(bool(one.differs) for one in again)
    counted = f"{len(again)} of {len(replayed)} steps were decided again from what was known then"
    if other:
        return f"{counted}; {other} of them come out otherwise now."
    return f"{counted}, and each came out the same."
