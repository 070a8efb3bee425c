"""Extends the primary's lease while no daemon runs and the keeper acknowledges commits (rule 21).

Otherwise the dead-man switch would stop a primary whose standby is away after the daemon crashed.

A starting daemon assumes that the lease was renewed until it locked the journal. The keeper first
reads the watcher's clock, then sees that the journal is not locked, and the grant counts from that
reading. So it never outlasts what the next daemon assumes, however late it arrives.
"""

import contextlib
import fcntl
import select
import time
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from failoverd import clock
from failoverd.core.facts.keeper import KEEPER_PREFIX
from failoverd.core.facts.watcher_report import READ_WATCHER, parse_report
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import Abandoned, ReplicationConnection, connect
from failoverd.keeper.control import Order
from failoverd.keeper.protocol import ProtocolError, ServerError

EXTEND_EVERY_S = 0.5
ANSWER_S = 2.0
LONGEST_PAUSE_S = 30.0
"""The longest time between logins while the watcher has no session, as after a release."""

READ_LEASE = f"""
select name, coalesce(age, 0), exists (
         select from pg_stat_get_wal_senders() as sender, pg_stat_get_activity(sender.pid)
          where sync_priority > 0 and starts_with(application_name, '{KEEPER_PREFIX}'))
  from (select) as always left join ({READ_WATCHER}) as watcher on true
"""  # noqa: S608 - only constants


def extend_leases(unattended_order: Callable[[], Order | None]) -> NoReturn:
    """Extend the lease of each order that the keeper follows without a daemon.

    The session ends with the watcher's, so that it never holds a smart shutdown open.
    """
    pause_s = 0.0
    abandoned: Abandoned = {}
    while True:
        order = unattended_order()
        if order is not None and order.lease_login is not None and order.lease:
            try:
                session = connect(order.lease_login, "failoverd", _wait, abandoned)
                with contextlib.closing(session):
                    while unattended_order() == order and extend_lease(session, order):
                        pause_s = 0.0
                        time.sleep(EXTEND_EVERY_S)
                _pause(pause_s, order, unattended_order)
                pause_s = min(LONGEST_PAUSE_S, pause_s + EXTEND_EVERY_S)
            except LoginError, ProtocolError, ServerError, ValueError:
                time.sleep(ANSWER_S)  # The server logs each refusal.
            except OSError:
                pass
        time.sleep(EXTEND_EVERY_S)


def _pause(seconds: float, order: Order, unattended_order: Callable[[], Order | None]) -> None:
    """Sleep for that long, or until the order changes."""
    until = clock.monotonic() + seconds
    while clock.monotonic() < until and unattended_order() == order:
        time.sleep(EXTEND_EVERY_S)


def extend_lease(session: ReplicationConnection, order: Order) -> bool:
    """Extend the order's lease if that is allowed. Return whether the watcher has a session."""
    name, age_s, is_acknowledging = session.row(READ_LEASE, 3)
    report = parse_report(name, float(age_s))
    if report is None:
        return False
    is_due = report.name == order.lease and is_acknowledging == "t"
    if is_due and _is_unlocked(Path(order.journal_directory)):
        name = f"failoverd_retains {report.name} {report.uptime_cs:d}"
        session.row(f"set application_name = '{name}'", 0)
    return True


def _is_unlocked(journal_directory: Path) -> bool:
    try:
        with (journal_directory / "lock").open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _wait(descriptor: int, events: int, deadline: float) -> bool:
    poll = select.poll()
    poll.register(descriptor, events)
    return bool(poll.poll(min(ANSWER_S, max(0.0, deadline - clock.monotonic())) * 1000))
