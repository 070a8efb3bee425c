"""Parses the HTTP requests of `failoverd restart`. Invalid input raises ValueError."""

from __future__ import annotations

import re
from typing import Any

from failoverd.core.facts.cluster import NodeName
from failoverd.core.state import events
from failoverd.core.state.rolling_restart import ProgramOutcome, RestartRequest
from failoverd.text import shortened

_DIGEST = re.compile(r"[0-9a-f]{0,64}")
LONGEST_DETAIL = 500


def parse_lose_slots(body: dict[str, Any]) -> bool:
    lose_slots = body.get("lose_slots", False)
    if not isinstance(lose_slots, bool):
        raise ValueError("lose_slots: expected true or false")  # noqa: TRY004
    return lose_slots


def parse_restart(by: str, body: dict[str, Any]) -> events.OperatorRestarts:
    node, if_pending = body.get("node"), body.get("if_pending", False)
    digest = body.get("program_digest", "")
    if node is not None and not isinstance(node, str):
        raise ValueError("node: expected a node name")
    if not isinstance(if_pending, bool):
        raise ValueError("if_pending: expected true or false")  # noqa: TRY004
    if not isinstance(digest, str) or _DIGEST.fullmatch(digest) is None:
        raise ValueError("program_digest: expected up to 64 hexadecimal digits")
    name = None if node is None else NodeName(node)
    return events.OperatorRestarts(
        by, RestartRequest(name, if_pending, digest, parse_lose_slots(body))
    )


def parse_program_report(by: str, body: dict[str, Any]) -> events.OperatorReportsProgram:
    restart_id, node, detail = body.get("id"), body.get("node"), body.get("detail", "")
    if type(restart_id) is not int or not isinstance(node, str) or not isinstance(detail, str):
        raise ValueError("id must be a whole number, and node and detail must be strings")
    if body.get("outcome") not in list(ProgramOutcome):
        raise ValueError("outcome: expected running, succeeded or failed")
    outcome = ProgramOutcome(body["outcome"])
    return events.OperatorReportsProgram(
        by, NodeName(node), restart_id, outcome, shortened(detail, LONGEST_DETAIL)
    )
