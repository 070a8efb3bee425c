"""The parts of a host's safeguards that can go missing after `failoverd setup` (rule 30)."""

import enum


class Safeguard(enum.StrEnum):
    """A part of the start gate, or of what it needs. The values are stored in the journal."""

    STATE = "state"
    DROP_IN = "drop_in"
    SCRIPT = "script"
    WATCHER = "watcher"
    SUDO_RULE = "sudo_rule"


GATE_PARTS = frozenset({Safeguard.STATE, Safeguard.DROP_IN, Safeguard.SCRIPT})
"""Without any one of these, a replaced primary could start as a primary."""

REINSTALL = "failoverd setup --start-gate"

_SENTENCES = {
    Safeguard.STATE: "The start gate's state directory is missing on {node}.",
    Safeguard.DROP_IN: "PostgreSQL's unit on {node} does not run the start gate.",
    Safeguard.SCRIPT: "The start gate's script on {node} is missing or does not work.",
    Safeguard.WATCHER: "The watcher's unit on {node} is missing, changed, disabled or stopped.",
    Safeguard.SUDO_RULE: "The sudo rule for starting PostgreSQL is missing on {node}.",
}


def missing_text(safeguard: Safeguard, node: str) -> str:
    return _SENTENCES[safeguard].format(node=node)
