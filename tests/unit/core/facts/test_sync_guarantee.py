"""A synchronous replication guarantee applies until a new one is observed in force."""

from dataclasses import replace

import pytest

from failoverd.core.facts.sync_guarantee import Requirement, parse_setting, update_guarantee
from failoverd.core.facts.values import Lsn
from failoverd.core.state.states import Blocked, Fencing
from tests.support.builders import (
    HERE,
    PG2,
    PG3,
    TRIO,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
)

MEGABYTE = 1_000_000


def test_standbys_sharing_a_name_are_counted_separately():
    both = (
        sender(PG2, "sync", name="walreceiver"),
        sender(PG3, "potential", name="walreceiver"),
    )
    daemon = Daemon(replace(TRIO, salvage=False))
    for _ in range(3):
        daemon.sees(healthy(sync="*", senders=both), streaming(), streaming(lag=1000))
    for _ in range(2):
        daemon.sees(dead(), gone(), cut_off(lag=1000))
    assert isinstance(daemon.state, Blocked)


def test_guarantee_never_seen_in_force_does_not_excuse_loss():
    lag = 30 * MEGABYTE
    in_force = healthy(sync="pg2", senders=(sender(PG2, "sync"),))
    changed = healthy(sync="pg3", senders=(sender(PG3),))
    daemon = Daemon(replace(TRIO, salvage=False))
    for _ in range(3):
        daemon.sees(in_force, streaming(), streaming(lag=lag))
    daemon.sees(changed, gone(), streaming(lag=lag))
    for _ in range(2):
        daemon.sees(dead(), gone(), cut_off(lag=lag))
    assert isinstance(daemon.state, Blocked)


def test_new_guarantee_applies_once_seen_in_force():
    daemon = Daemon(TRIO)
    for _ in range(3):
        before = healthy(sync="pg2", senders=(sender(PG2, "sync"),))
        daemon.sees(before, streaming(), streaming())
    daemon.sees(healthy(sync="pg3", senders=(sender(PG3, "sync"),)), gone(), streaming())
    for _ in range(2):
        daemon.sees(dead(), gone(), cut_off())
    assert isinstance(daemon.state, Fencing)


# Parsing synchronous_standby_names.


@pytest.mark.parametrize(
    ("setting", "count", "names"),
    [
        ("s1", 1, ("s1",)),
        ("s1, s2", 1, ("s1", "s2")),
        ("2 (s1, s2, s3)", 2, ("s1", "s2", "s3")),
        ("FIRST 2 (s1, s2, s3)", 2, ("s1", "s2", "s3")),
        ('any 1 ("S1", s2)', 1, ("s1", "s2")),
        ('ANY 1 ("rack a, s1", "say ""s2""", s3)', 1, ("rack a, s1", 'say "s2"', "s3")),
        ("FIRST 2 (s1,\n s2, s3)", 2, ("s1", "s2", "s3")),
        ("*", 1, ("*",)),
        ("ANY 2 (*)", 2, ("*",)),
    ],
)
def test_every_syntax_of_setting_is_parsed(setting, count, names):
    assert parse_setting(setting) == Requirement(count, names)


@pytest.mark.parametrize("setting", ["", "  "])
def test_empty_setting_has_no_requirement(setting):
    assert parse_setting(setting) is None


def test_names_match_case_insensitively_and_star_matches_any():
    requirement = parse_setting("S1")
    assert requirement is not None
    assert requirement.covers("s1")
    assert not requirement.covers("s2")
    anyone = parse_setting("*")
    assert anyone is not None
    assert anyone.covers("whoever")


def test_guarantee_covers_the_commits_that_were_made_before_commits_waited():
    def primary(lsn: int, flushed: int, **more):
        return healthy(lsn, sync="pg2", senders=(sender(PG2, "sync", flushed),), **more)

    daemon = Daemon()
    for _ in range(3):
        daemon.sees(primary(HERE, HERE, may_skip_wait=True), streaming())
    assert not daemon.machine.memory.promise.in_force
    daemon.sees(primary(HERE + MEGABYTE, HERE), streaming())
    assert not daemon.machine.memory.promise.in_force
    daemon.sees(primary(HERE + 2 * MEGABYTE, HERE + MEGABYTE), streaming(-MEGABYTE))
    assert daemon.machine.memory.promise.in_force


TWO_OF_THREE = "ANY 2 (pg2, pg3, pg4)"


def updated(guarantee, *rows, names=TWO_OF_THREE):
    senders = tuple(sender(node, "quorum", position) for node, position in rows)
    return update_guarantee(guarantee, names, senders, max(row.flush_lsn for row in senders))


def test_two_senders_of_one_standby_do_not_put_a_count_of_two_in_force():
    assert not updated(None, (PG2, HERE), (PG2, HERE)).in_force


def test_standbys_that_share_a_name_count_separately():
    senders = tuple(sender(node, "quorum", name="walreceiver") for node in (PG2, PG3))
    assert update_guarantee(None, "ANY 2 (*)", senders, Lsn(HERE)).in_force


def test_wal_that_one_standby_acknowledged_twice_must_reach_another():
    guarantee = updated(None, (PG2, HERE), (PG3, HERE))
    assert guarantee.in_force

    guarantee = updated(guarantee, (PG2, HERE + 100), (PG2, HERE + 200), (PG3, HERE))
    assert guarantee.kept is None
    guarantee = updated(guarantee, (PG2, HERE + 200), (PG3, HERE + 99))
    assert guarantee.kept is None
    assert updated(guarantee, (PG2, HERE + 200), (PG3, HERE + 100)).in_force


def test_second_sender_is_harmless_if_enough_standbys_have_its_wal():
    for names, others in (TWO_OF_THREE, [(PG3, HERE)]), ("ANY 1 (pg2, pg3)", []):
        guarantee = updated(None, (PG2, HERE), *others, names=names)
        assert updated(guarantee, (PG2, HERE), (PG2, HERE + 9), *others, names=names).in_force
