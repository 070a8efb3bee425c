"""Builders that advance a daemon to each stage of a failover."""

from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import Confirm, Fence, Promote, Redirect, Salvage
from failoverd.core.state.results import Confirmed, NotConfigured, Promoted
from failoverd.core.state.states import Blocked
from tests.support.builders import (
    FAILED,
    HERE,
    PG2,
    PG3,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
)

NOTHING = NotConfigured(WORDS)
CONFIRMED = Confirmed(Timeline(2), Lsn(HERE + 100), False, (), "", WORDS)
QUIET = streaming(age=20, reach=Outcome.TIMED_OUT)
NEW_PRIMARY = healthy(HERE + 100, timeline=2)


def blocked_without_proof():
    return crashed().answered(Fence, FAILED)


def electing():
    return crashed().fenced()


def salvaging():
    return electing().froze({PG2: HERE})


def promoting():
    return salvaging().answered(Salvage, NOTHING)


def confirming():
    return promoting().answered(Promote, Promoted(WORDS))


def failed_over():
    return confirming().answered(Confirm, CONFIRMED).answered(Redirect, NOTHING)


def three_promoting(policy=TRIO):
    """Return a daemon that is promoting pg2. pg3 lags slightly and is also eligible."""
    return crashed(policy).fenced().froze({PG2: HERE, PG3: HERE - 10}).answered(Salvage, NOTHING)


def asked_in_vain(times=2):
    """Return a daemon whose promotion of pg2 has failed `times` times. pg3 is also eligible."""
    daemon = three_promoting().answered(Promote, FAILED)
    for _ in range(times - 1):
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), gone(), cut_off(), after=31)
        daemon.fenced().answered(Promote, FAILED)
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(), after=31)
    return daemon


def three_failed_over(slots=()):
    """Return a daemon that has failed over to pg2, with pg3 slightly behind."""
    daemon = crashed(TRIO)
    memory = replace(daemon.machine.memory, slots=slots)
    daemon.machine = replace(daemon.machine, memory=memory)
    daemon.fenced().froze({PG2: HERE, PG3: HERE - 10})
    daemon.answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS))
    return daemon.answered(Confirm, CONFIRMED).answered(Redirect, NOTHING)
