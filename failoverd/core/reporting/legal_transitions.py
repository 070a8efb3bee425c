"""List the legal transitions of the state machine, so that each has a metric from the start."""

import typing
from collections.abc import Iterator

from failoverd.core.commands.operator_commands import COMMANDED
from failoverd.core.state.events import Trigger
from failoverd.core.state.states import Blocked, Paused, Starting, State, Suspect, Watching, name_of
from failoverd.core.transitions import SUCCESSOR_OF


def transitions() -> frozenset[tuple[type[State], type[State]]]:
    """Return every legal state transition, including those caused by operator commands."""
    declared = {
        (source, target)
        for source, function in SUCCESSOR_OF.items()
        for target in typing.get_args(typing.get_type_hints(function)["return"])
        if target is not source
    }
    return frozenset(declared | COMMANDED)


def declared_transitions() -> Iterator[tuple[str, str, str]]:
    """Yield the source state, target state and trigger of every legal transition."""
    for left, entered in transitions():
        # Outside a failover, a transition is automatic unless an operator command can cause it.
        always_automatic = {left, entered} <= _OUTSIDE_FAILOVER and (left, entered) not in COMMANDED
        for trigger in (Trigger.AUTOMATIC,) if always_automatic else Trigger:
            yield name_of(left), name_of(entered), trigger


_OUTSIDE_FAILOVER = frozenset({Starting, Watching, Suspect, Paused, Blocked})
