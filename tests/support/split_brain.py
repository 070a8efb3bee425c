"""Views of a cluster in which two nodes accept writes."""

from failoverd.core.state.effects import MeasureDivergence
from failoverd.core.state.events import OperatorAdopts
from failoverd.core.state.states import Watching
from tests.support.builders import (
    PAIR,
    PG2,
    cut_off,
    gone,
    healthy,
    watching,
)

NEW = healthy(timeline=2)


def counts(daemon):
    assert daemon.last is not None
    return [e for e in daemon.last.effects if isinstance(e, MeasureDivergence)]


def isolated(policy=PAIR):
    """Return a daemon that was told to adopt pg2, promoted while pg1 was unreachable."""
    daemon = watching(policy).sees(gone(), cut_off()).sees(gone(), NEW)
    daemon.told(OperatorAdopts("ann", PG2)).sees(gone(), NEW).sees(gone(), NEW)
    assert daemon.machine.memory.primary == PG2
    assert daemon.state == Watching()
    return daemon
