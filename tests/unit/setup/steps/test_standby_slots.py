"""With the keeper, `setup` gives each standby a slot that cannot fill the primary's disk."""

import subprocess
from dataclasses import replace

import pytest

from failoverd.host_program.program import utilities_for
from failoverd.setup.steps.standby_slots import slot_steps, slot_warnings
from tests.support.inspected_hosts import pair

RECORD = "/data/max_slot_wal_keep_size.record"
SLOT = [("pg1", "the replication slot pg2"), ("pg2", "primary_slot_name = pg2")]


def plan(*sql):
    primary, standby = pair(*sql)
    primary = replace(primary, server=replace(primary.server, slot_room_mb="2048"))
    return [(step.node, step.title.partition(":")[0]) for step in slot_steps([primary, standby])]


def test_limit_comes_first_and_spares_the_backlog_of_other_slots():
    limit = [("pg1", RECORD), ("pg1", "max_slot_wal_keep_size = 2148MB")]
    assert plan({"unlimited_slots_mb": 100}) == [*limit, *SLOT]


@pytest.mark.parametrize(
    ("file_system", "room_mb"),
    [("9 5 999999 524288 4096", "1024"), ("0 0 999999 524288 4096", "1024"),
     ("9 5 999999 100 4096", "64"), ("9 0 999999 524288 4096", "64"),
     ("0 0 0 0 4096", ""), ("", "")],
)  # fmt: skip
def test_slots_get_half_of_the_usable_space(file_system, room_mb):
    script = f"{utilities_for('slot_room_mb')}stat() {{ echo {file_system}; }}; slot_room_mb /"
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert result.stdout.strip() == room_mb


def test_operators_limit_and_slot_are_kept():
    assert plan({"unlimited_slots_mb": None}) == SLOT
    assert plan({}, {"slot": "mine"}) == []


def test_last_slot_is_used_after_an_interrupted_run():
    assert plan({"free_slots": 0, "slots": [{"name": "pg2", "active": False}]})[2:] == SLOT


@pytest.mark.parametrize(
    ("sql", "advice"),
    [
        ({"free_slots": 0}, "raise max_replication_slots"),
        ({"slots": [{"name": "pg2", "active": True}]}, "move the consumer"),
        ({"logical_slots": ["pg2"]}, "move the consumer"),
        ({"standbys": []}, "make it stream from pg1"),
    ],
)
def test_standby_that_could_not_use_the_slot_is_left_alone_with_a_warning(sql, advice):
    (warning,) = slot_warnings(pair(sql))
    assert (plan(sql), advice in warning) == ([], True)


def test_slot_that_can_be_created_causes_no_warning():
    assert [*slot_warnings(pair())] == []
