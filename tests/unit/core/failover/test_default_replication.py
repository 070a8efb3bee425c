"""Without `synchronous`, a new cluster is managed, and any other keeps its kind of replication."""

from dataclasses import replace

import pytest

from failoverd.core.failover.default_replication import is_managed_by_default
from failoverd.core.state.machine import Machine
from tests.support.builders import PAIR, crashed, gone, healthy, streaming, view, watching

MANAGED = replace(PAIR, synchronous_managed=True)
WITH_KEEPER = 'ANY 1 ("pg2", "failoverd_keeper_1")'
LIKE_OURS = 'ANY 1 ("pg2")'


def showing(setting="", *, dormant=""):
    return view(healthy(sync=setting), streaming(synchronous_standby_names=dormant), None, 200.0)


@pytest.mark.parametrize("setting", ["", WITH_KEEPER, 'ANY 1 ("failoverd_no_standby")'])
def test_new_cluster_is_managed(setting):
    assert is_managed_by_default(Machine(), showing(setting))


def test_new_cluster_is_managed_before_any_server_answers():
    assert is_managed_by_default(Machine(), view(gone(), gone(), None, 200.0))


@pytest.mark.parametrize("setting", ["pg2", "*", "FIRST 1 (pg2, barman)", LIKE_OURS])
def test_new_cluster_with_an_operators_value_on_any_server_is_not_managed(setting):
    assert not is_managed_by_default(Machine(), showing(setting))
    assert not is_managed_by_default(Machine(), showing(dormant=setting))


@pytest.mark.parametrize("setting", ["", LIKE_OURS, WITH_KEEPER])
@pytest.mark.parametrize("policy", [PAIR, MANAGED], ids=["unmanaged", "managed"])
def test_known_cluster_keeps_its_kind_across_a_restart(policy, setting):
    machine = watching(policy).restarted(60.0).machine
    assert is_managed_by_default(machine, showing(setting)) is policy.synchronous_managed


def test_operators_value_on_the_primary_ends_the_management():
    assert not is_managed_by_default(watching(MANAGED).machine, showing("pg2"))


def test_value_on_a_standby_does_not_take_the_protection_from_the_primary():
    assert is_managed_by_default(watching(MANAGED).machine, showing(LIKE_OURS, dormant="pg1"))


def test_kind_does_not_change_during_a_failover():
    machine = crashed(MANAGED).machine
    assert machine.in_procedure
    assert is_managed_by_default(machine, showing("pg2"))
