"""A synchronous primary leaves its fork's WAL segment once a diverged node is back (rule 5m)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Lsn
from failoverd.core.reconcile.derived import RETRY_S, SWITCH_WITHIN_S
from failoverd.core.state.effects import (
    Confirm,
    PreparePrimary,
    Promote,
    Redirect,
    Refresh,
    Salvage,
    Thaw,
)
from failoverd.core.state.events import OperatorAdopts
from failoverd.core.state.results import PrimaryPrepared, Promoted, Refreshed, Thawed
from tests.support.builders import FAILED, HERE, PG2, WORDS, cut_off, dead, gone
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.keeper import DORMANT, kept, with_keeper
from tests.support.promotion_by_hand import STOPPED, fence_with_wal_up_to, promoted_by_hand

NEW = promoted_by_hand(sync=DORMANT)
FENCED = dead(guard=Guard.OURS)


def switches(daemon):
    return [
        effect.node for effect in daemon.asked(Refresh) if effect.subject is Derived.WAL_SEGMENT
    ]


def promoted(daemon):
    daemon.froze_keeper(kept()).answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, replace(CONFIRMED, switch_point=Lsn(HERE)))
    daemon.answered(Thaw, Thawed(WORDS))
    return daemon.answered(PreparePrimary, PrimaryPrepared(WORDS)).answered(Redirect, NOTHING)


def test_switch_waits_for_the_lost_host_and_is_repeated_until_it_succeeds():
    daemon = promoted(with_keeper().powered_off())
    assert switches(daemon.keeps_seeing(gone(), NEW)) == []
    assert switches(daemon.sees(FENCED, NEW)) == [PG2]
    first = daemon.answered(Refresh, FAILED).asked(Refresh)
    assert daemon.sees(FENCED, NEW, after=RETRY_S).asked(Refresh) not in ([], first)
    daemon.answered(Refresh, Refreshed(WORDS)).restarted()
    assert switches(daemon.keeps_seeing(FENCED, NEW)) == []


def test_switch_waits_for_the_lost_host_only_for_a_minute():
    daemon = promoted(with_keeper().powered_off()).keeps_seeing(gone(), NEW)
    assert switches(daemon.sees(gone(), NEW, after=SWITCH_WITHIN_S)) == [PG2]


def test_no_switch_follows_if_the_old_primarys_wal_ends_at_the_fork():
    daemon = with_keeper().keeps_seeing(dead(), cut_off(), polls=3)
    daemon = promoted(fence_with_wal_up_to(daemon).froze({PG2: HERE}))
    assert switches(daemon.keeps_seeing(FENCED, NEW)) == []


@pytest.mark.parametrize(
    "adopted",
    [promoted_by_hand(), dead(ControlState.SHUT_DOWN, timeline=2)],
    ids=["asynchronous", "stopped"],
)
def test_switch_follows_any_adoption_by_command(adopted):
    daemon = with_keeper().keeps_seeing(gone(), adopted, polls=2).told(OperatorAdopts("ann", PG2))
    assert switches(daemon.keeps_seeing(STOPPED, NEW)) == [PG2]


def test_switch_that_is_owed_outlasts_a_failover_without_loss():
    daemon = with_keeper()
    daemon.machine = replace(
        daemon.machine, memory=replace(daemon.machine.memory, may_have_diverged_peer=True)
    )
    daemon.keeps_seeing(dead(), cut_off(), polls=3)
    daemon = promoted(fence_with_wal_up_to(daemon).froze({PG2: HERE}))
    assert switches(daemon.keeps_seeing(FENCED, NEW)) == [PG2]
