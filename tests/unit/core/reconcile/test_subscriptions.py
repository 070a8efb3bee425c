"""Subscriptions are made to wait for synchronous replication, and named if they may have a gap."""

from dataclasses import replace

import pytest

from failoverd.core.facts.derived import Derived
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.failover.slot_fates import left_behind
from failoverd.core.policy import Mode
from failoverd.core.reconcile.derived import RETRY_S
from failoverd.core.state.effects import Refresh, Salvage
from failoverd.core.state.results import Refreshed
from tests.support.builders import FAILED, HERE, PAIR, PG1, PG2, WORDS, healthy, streaming
from tests.support.failover_stages import NOTHING
from tests.support.logical_slots import Publishing

MANAGED = replace(PAIR, synchronous_managed=True)
PRICES = Subscription(16400, "prices", "shop", waits=False)
WAITING, UNREADABLE = replace(PRICES, waits=True), replace(PRICES, waits=None)


def nodes(*subscriptions):
    return healthy(subscriptions=subscriptions), streaming(subscriptions=subscriptions)


def requests(daemon):
    return [
        (effect.node, *(each.name for each in effect.subscriptions))
        for effect in daemon.asked(Refresh)
        if effect.subject is Derived.SUBSCRIPTIONS
    ]


def test_new_subscription_is_changed_at_the_first_poll_that_shows_it():
    daemon = Publishing(MANAGED).watches(*nodes())
    assert requests(daemon) == []
    assert requests(daemon.sees(*nodes(PRICES))) == [(PG1, "prices")]
    daemon.answered(Refresh, Refreshed(WORDS))
    assert requests(daemon.sees(*nodes(WAITING))) == []
    assert requests(daemon.sees(*nodes(PRICES))) == [(PG1, "prices")]


@pytest.mark.parametrize(
    "policy",
    [
        PAIR,
        replace(MANAGED, mode=Mode.OBSERVE),
        replace(MANAGED, accepted_subscriptions=("subscription:pri*",)),
    ],
)
def test_subscription_is_left_alone_by_choice(policy):
    assert requests(Publishing(policy).watches(*nodes(PRICES))) == []


def test_subscription_whose_setting_is_unreadable_is_changed_until_that_succeeds():
    daemon = Publishing(MANAGED).watches(*nodes(UNREADABLE))
    failed = daemon.asked(Refresh)
    daemon.answered(Refresh, FAILED).wakes(RETRY_S).sees(*nodes(UNREADABLE))
    assert requests(daemon) == [(PG1, "prices")]
    assert daemon.asked(Refresh) != failed
    assert requests(daemon.answered(Refresh, Refreshed(WORDS)).sees(*nodes(UNREADABLE))) == []
    assert requests(daemon.sees(*nodes(replace(UNREADABLE, oid=16500)))) == [(PG1, "prices")]


GUARANTEED = WalLoss(0, True, "", synchronous_only=True)
SOME_LOSS = WalLoss(100, False, "")


@pytest.mark.parametrize(
    ("on_standby", "is_in_inventory", "loss", "is_named"),
    [
        ((WAITING,), True, GUARANTEED, False),
        ((WAITING,), False, SOME_LOSS, True),
        ((PRICES,), False, GUARANTEED, True),
        ((), True, GUARANTEED, True),
        ((UNREADABLE,), False, GUARANTEED, False),
        ((UNREADABLE,), True, GUARANTEED, True),
        ((UNREADABLE,), True, SOME_LOSS, True),
    ],
)
def test_failover_names_each_subscription_that_may_have_a_gap(
    on_standby, is_in_inventory, loss, is_named
):
    daemon = Publishing(PAIR).watches(*nodes(*on_standby)).crashes()
    machine = daemon.fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING).machine
    item = Unreplicated(UnreplicatedKind.SUBSCRIPTION, "prices", "shop")
    memory = replace(machine.memory, inventory=Inventory((item,) * is_in_inventory))
    machine = replace(machine, memory=memory, state=replace(machine.state, loss=loss))
    assert left_behind(machine).of_kind(item.kind) == (item,) * is_named


@pytest.mark.parametrize(("unreceived_bytes", "is_named"), [(0, False), (200, True)])
def test_subscription_is_named_if_the_primary_was_seen_with_wal_that_no_receiver_has(
    unreceived_bytes, is_named
):
    """An apply worker that restarts while its commit waits confirms that commit."""
    daemon = Publishing(PAIR).watches(*nodes(WAITING))
    primary = healthy(HERE + unreceived_bytes, subscriptions=(WAITING,))
    daemon.watches(primary, streaming(subscriptions=(WAITING,))).crashes()
    machine = daemon.fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING).machine
    machine = replace(machine, state=replace(machine.state, loss=GUARANTEED))
    assert bool(left_behind(machine).objects) is is_named
