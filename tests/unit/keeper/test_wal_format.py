"""The end of the WAL is found from any lower bound, whatever follows it on disk."""

import random

import pytest

from failoverd.keeper.wal_format import WalLayout, crc32c, find_tail
from tests.support.wal import LAYOUT, PAGE, SEGMENT, SWITCH, Wal

SEEDS = range(60)


def random_wal(seed):
    chance = random.Random(seed)
    sizes = [
        chance.choice([SWITCH, *(chance.randint(1, most) for most in (9, 99, 99, 999, 999, 9999))])
        for _ in range(chance.randint(1, 25))
    ]
    return Wal(chance, chance.choice("<>")).add(1, *sizes), chance


def flush_points(wal):
    """Return the positions where a WAL sender can end a message."""
    return sorted({*range(0, len(wal.data), PAGE), *(record[2] for record in wal.records)})


def tail_of(data, flushed, start=0):
    return find_tail(lambda at, length: bytes(data[at : at + length]), LAYOUT, start, flushed)


def on_recycled_segment(wal, end):
    """Return the WAL up to `end`, followed by pages from an earlier position."""
    return wal.data[:end] + bytes(-end % PAGE) + wal.data[: len(wal.data) // PAGE * PAGE]


def last_before(wal, position):
    return max((record for record in wal.records if record[1] <= position), default=(0, 0, 0))


def test_checksum_is_crc32c():
    assert crc32c(b"123456789") == 0xE3069283


@pytest.mark.long
def test_end_is_found_from_any_noted_position():
    for seed in SEEDS:
        wal, chance = random_wal(seed)
        points = flush_points(wal)
        for written in chance.choices(points[1:], k=6):
            noted = chance.choice([p for p in points if p <= written][-chance.choice([1, 4, 99]) :])
            begin, end, next_begin = last_before(wal, written)
            start = LAYOUT.segment_of(chance.randint(0, min(begin, noted)))

            tail = tail_of(on_recycled_segment(wal, written), noted, start)

            assert tail == (begin, next_begin, max(end, noted)), (seed, written, noted)


def test_torn_record_after_the_noted_position_ends_the_wal():
    for seed in SEEDS:
        wal, chance = random_wal(seed)
        begin, _, _ = chance.choice(wal.records[1:])
        noted = chance.choice([p for p in flush_points(wal) if p <= begin])
        data = on_recycled_segment(wal, len(wal.data))
        offset = chance.choice([0, 8, 20])
        data[begin + (offset if begin % PAGE + offset < PAGE else 0)] ^= 0x10

        tail = tail_of(data, noted)

        assert tail.last_record == last_before(wal, begin)[0], seed
        assert noted <= tail.end <= begin, seed


def test_loss_of_the_last_flushed_page_shows_as_an_earlier_end():
    for seed in SEEDS:
        wal, chance = random_wal(seed)
        _, noted, _ = chance.choice(wal.records)
        page = LAYOUT.page_of(noted - 1)

        assert tail_of(on_recycled_segment(wal, page), noted).end <= page or not page, seed


def test_any_damage_gives_a_consistent_result():
    for seed in SEEDS:
        wal, chance = random_wal(seed)
        data = on_recycled_segment(wal, len(wal.data))
        for _ in range(chance.randint(1, 30)):
            data[chance.randrange(0, len(data), PAGE) + chance.randrange(64)] = chance.randrange(
                256
            )

        tail = tail_of(data, chance.choice(flush_points(wal)))

        assert 0 <= tail.last_record <= min(tail.records_end, tail.end) <= len(data), seed


def layout(*history, identifier="7"):
    return WalLayout(identifier, 1 << 24, 8192, ((1, 0), *history))


def test_segment_of_a_fork_is_named_after_the_new_timeline():
    forked = layout((3, 0x1_05000100))
    assert forked.file_name(0x1_04FFFFFF) == "000000010000000100000004"
    assert forked.file_name(0x1_05000000) == "000000030000000100000005"
    assert forked.position_of("000000030000000100000005") == 0x1_05000000


@pytest.mark.parametrize(
    ("newer", "fork"),
    [
        (layout((2, SEGMENT)), None),
        (layout((2, SEGMENT), (3, 9000), (4, 9900)), 9000),
        (layout(), 0),
        (layout((3, SEGMENT)), 0),
        (layout((2, SEGMENT + 8), (3, 9000)), 0),
        (layout((2, SEGMENT), identifier="8"), 0),
    ],
)
def test_only_a_descendant_has_a_fork(newer, fork):
    assert layout((2, SEGMENT)).fork_from(newer) == fork
