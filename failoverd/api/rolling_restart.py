"""Parses the HTTP requests of `failoverd restart`. Invalid input raises ValueError."""

import re
from typing import Any

from failoverd.core.facts.values import NodeName
from failoverd.core.state import events
from failoverd.core.state.rolling_restart import (
    CLIENT_STEPS,
    REBOOT_TIMEOUT_S,
    ProgramOutcome,
    RestartRequest,
    RollingStep,
)
from failoverd.text import shortened

_DIGEST = re.compile(r"[0-9a-f]{0,64}")
LONGEST_DETAIL = 500
LONGEST_REBOOT_S = 86400


def parse_flag(body: dict[str, Any], key: str) -> bool:
    value = body.get(key, False)
    if not isinstance(value, bool):
        raise ValueError(f"{key}: expected true or false")  # noqa: TRY004
    return value


def parse_restart(by: str, body: dict[str, Any]) -> events.OperatorRestarts:
    node, if_pending = body.get("node"), parse_flag(body, "if_pending")
    digest = body.get("program_digest", "")
    if node is not None and not isinstance(node, str):
        raise ValueError("node: expected a node name")
    if not isinstance(digest, str) or _DIGEST.fullmatch(digest) is None:
        raise ValueError("program_digest: expected up to 64 hexadecimal digits")
    name = None if node is None else NodeName(node)
    lose_slots, force = parse_flag(body, "lose_slots"), parse_flag(body, "force")
    reboot, limit_s = parse_flag(body, "reboot"), body.get("reboot_timeout_s", REBOOT_TIMEOUT_S)
    if type(limit_s) not in (int, float) or not 0 < limit_s <= LONGEST_REBOOT_S:
        raise ValueError("reboot_timeout_s: expected more than 0 seconds, and at most a day")
    request = RestartRequest(name, if_pending, digest, lose_slots, force, reboot, float(limit_s))
    return events.OperatorRestarts(by, request)


def parse_program_report(by: str, body: dict[str, Any]) -> events.OperatorReportsProgram:
    restart_id, node, detail = body.get("id"), body.get("node"), body.get("detail", "")
    if type(restart_id) is not int or not isinstance(node, str) or not isinstance(detail, str):
        raise ValueError("id must be a whole number, and node and detail must be strings")
    if body.get("outcome") not in list(ProgramOutcome):
        raise ValueError("outcome: expected running, succeeded or failed")
    if (step := body.get("step", RollingStep.PROGRAM)) not in CLIENT_STEPS:
        raise ValueError("step: expected program, rebooting or checking")
    outcome = ProgramOutcome(body["outcome"])
    return events.OperatorReportsProgram(
        by,
        NodeName(node),
        restart_id,
        outcome,
        shortened(detail, LONGEST_DETAIL),
        RollingStep(step),
    )
