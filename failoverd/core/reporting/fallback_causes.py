"""Name the reasons for which a step begins a fallback, or takes more protection away during one."""

from collections.abc import Iterator

from failoverd.core.policy import Policy
from failoverd.core.reconcile.keeper import standbys_served_by_keeper
from failoverd.core.state import events, states
from failoverd.core.state.machine import Machine


def fallback_cause(before: Machine, event: events.Event, after: Machine, policy: Policy) -> str:
    """Return a sentence for each new cause of a fallback, or "" if the step adds none."""
    return "" if after.fallback is None else " ".join(_causes(before, event, after, policy))


def _causes(before: Machine, event: events.Event, after: Machine, policy: Policy) -> Iterator[str]:
    if isinstance(after.state, states.Promoting):
        if before.fallback != after.fallback:
            candidate = after.state.candidate
            yield f"No standby or keeper is left to acknowledge the commits of {candidate}."
        return
    drops_wal = _begins_to_drop_wal(before, after, policy)
    if drops_wal:
        yield "The keeper cannot hold all the WAL that the standbys lack."
    if _lowers_setting(before, after) or not (before.fallback or drops_wal):
        if isinstance(event, events.DaemonStops):
            yield "Commits stop waiting for the keeper, because failoverd is stopping."
        else:
            yield "Too few standbys or keepers acknowledge commits in time."


def _begins_to_drop_wal(before: Machine, after: Machine, policy: Policy) -> bool:
    old, new = before.memory, after.memory
    is_released = old.keep_from is not None and new.keep_from is None and old.primary == new.primary
    return is_released and bool(standbys_served_by_keeper(after, policy))


def _lowers_setting(before: Machine, after: Machine) -> bool:
    """Return whether commits on the primary are newly requested to wait for fewer receivers."""
    old, new = before.synchronous, after.synchronous
    if new is None or new.standby is not None or not new.lowers:
        return False
    return old is None or (old.standby, old.names) != (None, new.names)
