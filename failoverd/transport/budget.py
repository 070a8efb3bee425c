"""Limit the work that all parts of the daemon together leave on one server or host (rule 35).

A client's timeout frees nothing on the server: a login that waits for a lock stays there, and so
does a statement that waits for the disk. Work that a caller has given up on is therefore counted
until the server ends it, and later callers wait for it instead of adding their own.

A network cut hides that end, and only another login can show whether the stall is over. After a
login was lost in that way, logins are made one at a time until one succeeds.

The host program does the same for its logins (host_program/probes/probe_peer.sh).
"""

import asyncio
import enum
import math
import weakref
from collections import deque
from dataclasses import dataclass

from failoverd.core.facts.values import Instant
from failoverd.transport.pace import REMEMBERED_S, Pace

MOST_UNANSWERED = 2
"""How many logins and abandoned statements keep a routine caller from logging in."""

SECOND_LOGIN_AFTER_S = 3.0
"""How long probes wait for an unanswered login before they start a second one.

The second login shows whether only the first is stuck.
"""


class Purpose(enum.Enum):
    """Why a session is opened, which decides when it may be."""

    CHECK = enum.auto()
    """Work that can wait. It begins only while no other login is unanswered."""
    PROBE = enum.auto()
    """A poll or a renewal. Its session is kept, even if a statement times out."""
    ACTION = enum.auto()
    """A job or a repair. It does not wait for the first unanswered request."""
    FAILOVER = enum.auto()
    """A step of a failover or switchover. It never waits, because its result may prove a fence."""


@dataclass(frozen=True, slots=True, eq=False)
class Request:
    """A login, or else a statement, that a server has not answered."""

    sent_at: Instant
    statement: str = ""


class ServerBudget:
    """Counts the daemon's unanswered work on one server."""

    def __init__(self) -> None:
        self.pace = Pace()
        self.late_answer_at = Instant(-math.inf)
        """When the server last showed life by an answer that no poll has seen."""
        self._logins: set[Request] = set()
        self._abandoned: set[Request] = set()
        self._waiters: set[asyncio.Future[None]] = set()
        self.has_lost_login = False
        """Whether the server may still hold a login whose connection has broken."""

    @property
    def is_stalled(self) -> bool:
        """Whether the server still holds work that was abandoned."""
        return bool(self._abandoned)

    @property
    def abandoned_statements(self) -> list[str]:
        return [request.statement for request in self._abandoned if request.statement]

    def admits(self, purpose: Purpose, now: Instant) -> bool:
        """Return whether a login for this purpose may begin."""
        abandoned_logins = [request for request in self._abandoned if not request.statement]
        unanswered = len(self._logins) + len(self._abandoned)
        match purpose:
            case Purpose.PROBE | Purpose.ACTION if self.has_lost_login:
                is_only_login = not (self._logins or abandoned_logins)
                return is_only_login and (purpose is Purpose.PROBE or unanswered < MOST_UNANSWERED)
            case Purpose.CHECK:
                return not (self._logins or abandoned_logins) and unanswered < MOST_UNANSWERED
            case Purpose.PROBE if not (self._logins or abandoned_logins):
                return True  # Stuck statements must not hide that logins work.
            case Purpose.PROBE:
                is_shared = any(now - r.sent_at < SECOND_LOGIN_AFTER_S for r in abandoned_logins)
                return unanswered < MOST_UNANSWERED and not is_shared
            case Purpose.ACTION:
                return unanswered < MOST_UNANSWERED
            case Purpose.FAILOVER:
                return True

    async def next_change(self) -> None:
        """Wait until some work has ended or was abandoned."""
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.add(waiter)
        try:
            await waiter
        finally:
            self._waiters.discard(waiter)

    def begin_login(self, now: Instant) -> Request:
        request = Request(now)
        self._logins.add(request)
        return request

    def end_login(self, request: Request) -> None:
        self._logins.discard(request)
        self._wake_waiters()

    def abandon(self, request: Request) -> None:
        """Count a request that the server has received, until `release` is called for it."""
        self._abandoned.add(request)

    def release(self, request: Request) -> None:
        self._abandoned.discard(request)
        self._wake_waiters()

    def note_late_answer(self, request: Request, now: Instant) -> None:
        self.late_answer_at = now
        self.pace.note_answer(now - request.sent_at, now)

    def _wake_waiters(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)


_SERVERS: weakref.WeakValueDictionary[object, ServerBudget] = weakref.WeakValueDictionary()


def budget_of(host: str, port: int, *application: str) -> ServerBudget:
    """Return the budget of the server at this address, which a reload must not reset.

    The tests of an application's login have budgets of their own, which `application` names.
    """
    return _SERVERS.setdefault((host, port, *application), ServerBudget())


class Lane(enum.Enum):
    """A kind of host call, of which a host runs one at a time. Actions have none."""

    ROUTINE = enum.auto()
    """Inspections, checks, rehearsals and comparisons."""
    # A decision waits for each of the others, so they do not wait behind routine work.
    HISTORY = enum.auto()
    STATUS = enum.auto()
    REACH = enum.auto()
    REACH_BY_ADDRESS = enum.auto()
    LEASE = enum.auto()


REST_PER_CALL, LONGEST_REST_S = 30, 120.0
"""A host rests this many times as long as an inspection takes, which bounds their share of it."""

LEAST_REST_PER_CALL = 3
"""Before an urgent call, a host rests only this many times as long as an inspection takes."""

SLOW_PROBE_S = 1.0
"""A host counts as slow if its probe takes longer than this."""

SLOW_HOST_PATIENCE_S = 15.0
"""How much longer a slow host that is up may take for a call. A repetition would be no quicker."""


class HostBudget:
    """Gives the calls to one host their turns, and remembers how long its probes take."""

    def __init__(self) -> None:
        self.pace = Pace()
        self.turns = {lane: asyncio.Lock() for lane in Lane}
        self._durations_s = deque([0.0, 0.0], maxlen=2)
        self.overdue: set[Lane] = set()
        """The lanes whose call has outlasted its caller."""
        self._late_until: dict[Lane, float] = {}
        self._server_lagged_at = -math.inf

    def note_lagging_server(self, now: Instant) -> None:
        self._server_lagged_at = now

    def is_slow(self, now: Instant) -> bool:
        """Return whether the host is slow, or its server was slow lately, even if it has died."""
        return now - self._server_lagged_at < REMEMBERED_S or self.probe_s > SLOW_PROBE_S

    @property
    def is_overdue(self) -> bool:
        return bool(self.overdue)

    @property
    def is_probed(self) -> bool:
        """Whether a call that examines a suspicion is in flight."""
        return self.turns[Lane.STATUS].locked()

    def note_late_answer(self, lane: Lane, duration_s: float, now: Instant) -> None:
        self._late_until[lane] = now + LEAST_REST_PER_CALL * duration_s

    def was_late(self, lane: Lane, now: Instant) -> bool:
        """Return whether the lane's last call is overdue, or was so recently."""
        return lane in self.overdue or now < self._late_until.get(lane, -math.inf)

    def note_probe(self, duration_s: float, now: Instant) -> None:
        self.pace.note_answer(duration_s, now)
        self._durations_s.append(duration_s)

    def confirm_last_probe(self) -> None:
        """Note that the server was slow during the last probe too, so that was no single stall."""
        self._durations_s.append(self._durations_s[-1])

    @property
    def probe_s(self) -> float:
        """How long a probe takes. The shorter of the last two counts, as one may have stalled."""
        return min(self._durations_s)

    @property
    def last_probe_s(self) -> float:
        return self._durations_s[-1]

    @property
    def rest_s(self) -> float:
        return min(LONGEST_REST_S, REST_PER_CALL * self.probe_s)
