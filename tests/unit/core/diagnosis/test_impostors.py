"""The synchronous guarantee is suspended if another WAL receiver uses a standby's name (rule 5)."""

from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.state.states import Blocked, Fencing
from tests.support.builders import (
    HERE,
    PAIR,
    PG2,
    cut_off,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)

LOSSLESS = replace(PAIR, max_data_loss_bytes=0, fences_without_host=True)
REAL = sender(PG2, "sync")
CLONE = replace(REAL, client_address="192.0.2.99", sync_state="potential")


def primary(*senders, lsn=HERE):
    return healthy(lsn, sync="pg2", senders=senders)


def at(row, lsn):
    return replace(row, sync_state="sync", flush_lsn=replace(row.flush_lsn, bytes=lsn))


def after_losing_the_host(daemon, lag=0):
    for _ in range(5):
        daemon.sees(gone(), cut_off(lag, reach=Outcome.TIMED_OUT))
    return daemon.state


def synchronous(real=REAL):
    return watching(LOSSLESS, primary=primary(real))


def test_second_receiver_with_the_same_name_suspends_the_guarantee():
    assert isinstance(after_losing_the_host(synchronous()), Fencing)
    state = after_losing_the_host(synchronous().sees(primary(REAL, CLONE), streaming()))
    assert isinstance(state, Blocked)
    assert "192.0.2.99" in state.why


def test_standby_that_reconnects_is_not_mistaken_for_a_second_receiver():
    daemon = synchronous().sees(primary(REAL, REAL), streaming())
    assert isinstance(after_losing_the_host(daemon), Fencing)


def test_receiver_that_replaced_the_standby_is_found_by_its_position():
    daemon = synchronous().sees(primary(at(CLONE, HERE + 900), lsn=HERE + 900), streaming())
    assert isinstance(after_losing_the_host(daemon), Blocked)


def test_known_impostor_is_remembered_when_it_is_the_only_receiver():
    daemon = synchronous().sees(primary(REAL, CLONE), streaming())
    for _ in range(3):
        daemon.sees(primary(at(CLONE, HERE)), streaming())
    assert not daemon.machine.memory.promise.in_force


def test_guarantee_returns_once_the_real_standby_has_all_that_the_impostor_acknowledged():
    daemon = synchronous().sees(primary(REAL, CLONE), streaming())
    for _ in range(2):
        daemon.sees(primary(REAL, lsn=HERE + 900), streaming())
    assert not daemon.machine.memory.promise.in_force
    daemon.sees(primary(at(REAL, HERE + 900), lsn=HERE + 900), streaming(-900))
    assert isinstance(after_losing_the_host(daemon, -900), Fencing)


def test_standby_behind_nat_keeps_the_guarantee_and_regains_it():
    translated = replace(REAL, client_address="198.51.100.12")
    daemon = synchronous(translated)
    assert daemon.machine.memory.promise.in_force
    assert not daemon.sees(primary(translated, CLONE), streaming()).machine.memory.promise.in_force
    for _ in range(2):
        daemon.sees(primary(translated), streaming())
    assert daemon.machine.memory.promise.in_force
