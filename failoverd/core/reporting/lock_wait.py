"""Name the lock for which the primary's logins wait, in the status and in the journal."""

from failoverd.core.facts.cluster import LockSession, LockWait
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Suspect


def new_lock_wait(before: Machine, after: Machine) -> LockWait | None:
    """Return what the logins of a suspected primary wait for, if this step has found that out."""
    if not (isinstance(after.state, Suspect) and after.looked_at):
        return None
    wait = after.primary_report.lock_wait
    if wait is None or not (isinstance(before.state, Suspect) and before.looked_at):
        return wait
    # A round in which the host did not answer in time does not make its last answer new again.
    report, facts = before.primary_report, before.primary_report.host.facts
    known = report.lock_wait or (facts.lock_wait if facts else None)
    return None if known is not None and _pids(known) == _pids(wait) else wait


def _pids(wait: LockWait) -> tuple[int, int | None]:
    """Identify a wait by its sessions, which may run any number of statements meanwhile."""
    return wait.session.pid, wait.blocker.pid if wait.blocker else None


def lock_wait_text(wait: LockWait) -> str:
    blocker = f", which waits for {_session_text(wait.blocker)}" if wait.blocker else ""
    return f"Logins wait for {_session_text(wait.session)}{blocker}."


def _session_text(session: LockSession) -> str:
    if not session.pid:
        return "a prepared transaction"
    statement = f'"{session.statement}"' if session.statement else "an unknown statement"
    state = "an open transaction after " if session.is_idle else ""
    return f"{state}{statement} (pid {session.pid})"
