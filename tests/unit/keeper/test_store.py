"""A store that is interrupted at any file operation has its acknowledged WAL, or not its name."""

import contextlib
import errno
import itertools
import os
import random
import shutil
from dataclasses import replace

import pytest

from failoverd.keeper.directory import StoreError
from failoverd.keeper.store import Diverged, Store, StoreFull, read_wal
from tests.cluster.harness.servers import fast_directory, short_directory
from tests.support.wal import LAYOUT, PAGE, SEGMENT, Wal

OLD, NEW = "failoverd_keeper_00000001", "failoverd_keeper_00000002"
WAL = Wal(random.Random(1)).add(*[700] * 40, 3000)
FORK, END = WAL.records[-2][2], len(WAL.data)
CHANGES = ("pwrite", "pwritev", "rename", "replace", "link", "unlink", "mkdir", "posix_fallocate")


class Killed(BaseException):
    pass


@pytest.fixture
def place():
    with short_directory(fast_directory()) as directory:
        yield directory


def opened(directory, max_bytes=1 << 20):
    return contextlib.closing(Store(directory, max_bytes, directory.parent))


def append(store, wal, until=None):
    until = until or len(wal.data)
    store.write(store.repeat_from, memoryview(wal.data)[store.repeat_from : until], until)
    store.flush()


def fill(directory, until):
    with opened(directory) as store:
        store.begin(LAYOUT, 0, 0)
        store.resume(OLD)
        append(store, WAL, until)


def contents(store):
    segments = range(store.start, store.end, SEGMENT)
    data = b"".join(read_wal(store.directory.path, store.layout, at, SEGMENT) for at in segments)
    return data[: store.end - store.start]


def interruptions(monkeypatch, place, prepare, action, error=Killed):
    """Yield a directory for each file operation of `action`, at which `error` was raised."""
    for step in itertools.count():
        directory, calls = place / str(step), itertools.count()
        prepare(directory)

        def interrupted(function, step=step, calls=calls):
            def call(*arguments, **options):
                if next(calls) >= step:
                    raise error
                return function(*arguments, **options)

            return call

        is_complete = False
        with opened(directory) as store, monkeypatch.context() as patch:
            for name in (*CHANGES, "fsync", "fdatasync"):
                patch.setattr(os, name, interrupted(getattr(os, name)))
            with contextlib.suppress(Killed, OSError):
                action(store)
                is_complete = True
        yield directory
        if is_complete:
            assert step > 2
            return


def follow(store, layout, wal):
    """Do what the receiver does after a login."""
    if store.layout is None:
        store.begin(layout, 0, len(wal.data))
    elif fork := store.layout.fork_from(layout):
        store.follow_timeline(layout, fork)
    store.resume(store.name or NEW)
    append(store, wal)


def promoted(fork):
    return replace(LAYOUT, history=((1, 0), (2, fork))), WAL.forked_at(fork).add(*[900] * 30)


@pytest.mark.parametrize("error", [Killed, OSError(errno.ENOSPC, "full")], ids=["killed", "full"])
@pytest.mark.parametrize(
    "end",
    [WAL.records[5][2], WAL.records[-3][2], FORK, LAYOUT.page_of(END), LAYOUT.segment_of(END)],
    ids=["far-behind", "behind", "at-the-fork", "within-a-record", "at-a-segment"],
)
@pytest.mark.campaign
def test_interrupted_timeline_switch_keeps_the_name_and_all_records(monkeypatch, place, end, error):
    layout, wal = promoted(FORK)
    prepare, action = lambda path: fill(path, end), lambda store: follow(store, layout, wal)
    for directory in interruptions(monkeypatch, place, prepare, action, error):
        with opened(directory) as store:
            assert store.name == OLD
            assert contents(store)[: min(end, FORK)] == WAL.data[: min(end, FORK)]
            store.trim(store.end if store.layout == layout else 0)
            follow(store, layout, wal)
            assert contents(store) == wal.data[store.start :]
            assert {file.stat().st_nlink for file in directory.iterdir()} == {1}


@pytest.mark.parametrize("is_abandoned", [False, True])
@pytest.mark.long
def test_interrupted_setting_aside_keeps_the_wal_somewhere(monkeypatch, place, is_abandoned):
    layout, wal = promoted(WAL.records[15][2])
    action = Store.abandon if is_abandoned else lambda store: follow(store, layout, wal)
    for directory in interruptions(monkeypatch, place, lambda path: fill(path, END), action):
        with opened(directory) as store:
            assert store.name != OLD or contents(store) == WAL.data
            follow(store, layout, wal)
            assert (store.name, contents(store)) == (NEW, wal.data)
        files = sorted(directory.glob("set-aside-*/*"), key=lambda file: file.name)
        assert WAL.data[2 * SEGMENT :] in b"".join(file.read_bytes() for file in files)


def test_interrupted_recycling_keeps_the_name_and_the_needed_wal(monkeypatch, place):
    acknowledged = WAL.records[25][2]

    def action(store):
        store.resume(OLD)
        store.trim(acknowledged)
        append(store, WAL)

    for directory in interruptions(monkeypatch, place, lambda p: fill(p, acknowledged), action):
        with opened(directory) as store:
            assert store.name == OLD
            assert store.start <= acknowledged <= store.end
            assert contents(store) == WAL.data[store.start : store.end]


@pytest.mark.parametrize("lost", [0, 2, -1, "identity", "position"])
@pytest.mark.long
def test_interrupted_repair_never_restores_the_old_name(monkeypatch, place, lost):
    def prepare(directory):
        fill(directory, END)
        segments = sorted(directory.glob("0*"))
        (directory / lost if isinstance(lost, str) else segments[lost]).unlink()

    def action(store):
        store.trim(SEGMENT)
        follow(store, LAYOUT, WAL)

    for directory in interruptions(monkeypatch, place, prepare, action):
        with opened(directory) as store:
            assert store.name != OLD
            follow(store, LAYOUT, WAL)
            assert contents(store) == WAL.data[store.start :]
            assert not store.directory.set_aside


def test_hole_after_a_truncation_costs_the_name(place):
    fill(place / "wal", WAL.records[3][2])
    with opened(place / "wal") as store:
        store.resume(OLD)
        append(store, WAL, WAL.records[5][2])
        os.truncate(place / "wal" / LAYOUT.file_name(0), PAGE)
        store.write(store.end, memoryview(WAL.data)[store.end : 7 * PAGE], END)
        with pytest.raises(StoreError, match="truncated"):
            store.flush()
    with opened(place / "wal") as store:
        assert (store.name, store.end) == ("", WAL.records[0][1])


@pytest.mark.parametrize("fault", ["removed", "replaced", "truncated"])
def test_flush_fails_once_the_current_segment_is_lost(place, fault):
    segment, flushed = place / "wal" / LAYOUT.file_name(0), WAL.records[3][2]
    fill(place / "wal", flushed)
    with opened(place / "wal") as store:
        store.resume(OLD)
        append(store, WAL, flushed)
        if fault == "removed":
            segment.unlink()
        elif fault == "replaced":
            shutil.copy(segment, place / "copy").replace(segment)
        else:
            os.truncate(segment, 0)
        store.write(flushed, memoryview(WAL.data)[flushed : flushed + 8], END)
        with pytest.raises(StoreError, match="removed or truncated"):
            store.flush()
        assert store.flushed == flushed


def test_short_writes_to_recycled_segments_leave_only_zeros_in_the_last_page(place):
    chance, data = random.Random(2), memoryview(WAL.data)
    with opened(place / "wal", max_bytes=2 * SEGMENT) as store:
        store.begin(LAYOUT, 0, 0)
        store.resume(OLD)
        while (end := store.end + chance.choice([8, 64, 256])) <= END:
            store.write(store.end, data[store.end : end], END)
            store.flush()
            page = LAYOUT.page_of(end - 1)
            stored = read_wal(place / "wal", LAYOUT, page, PAGE)
            assert stored == WAL.data[page:end].ljust(PAGE, b"\0")
            store.trim(page)


def test_different_wal_at_a_stored_position_is_not_written(place):
    fill(place / "wal", END)
    with opened(place / "wal") as store:
        store.resume(OLD)
        with pytest.raises(Diverged):
            append(store, promoted(FORK)[1])
        assert contents(store) == WAL.data


def test_segments_that_no_keeper_wrote_are_set_aside_and_count_as_used(place):
    (place / "wal").mkdir()
    (place / "wal" / LAYOUT.file_name(0)).write_bytes(bytes(SEGMENT))
    with opened(place / "wal", max_bytes=2 * SEGMENT) as store:
        store.begin(LAYOUT, 2 * SEGMENT, END)
        store.resume(OLD)
        with pytest.raises(StoreFull, match="max_size"):
            append(store, WAL)
        assert store.flushed == 3 * SEGMENT
        assert len(list(store.directory.set_aside[0].iterdir())) == 1


@pytest.mark.parametrize("may_drop_oldest", [False, True])
def test_quota_is_met_by_dropping_the_oldest_segment_only_if_allowed(
    monkeypatch, place, may_drop_oldest
):
    def exceed_quota(*_):
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    fill(place / "wal", SEGMENT)
    monkeypatch.setattr(os, "posix_fallocate", exceed_quota)
    with opened(place / "wal") as store, contextlib.suppress(OSError):
        store.may_drop_oldest = may_drop_oldest
        store.resume(OLD)
        append(store, WAL)

    assert (store.start > 0, store.flushed) == (
        (True, END) if may_drop_oldest else (False, SEGMENT)
    )


def test_end_that_was_found_after_a_power_cut_is_noted_for_the_next_opening(place):
    position = place / "wal" / "position"
    fill(place / "wal", WAL.records[3][2])
    outdated = position.read_bytes()
    with opened(place / "wal") as store:
        store.resume(OLD)
        append(store, WAL)
    current = position.read_bytes()
    position.write_bytes(outdated)
    with opened(place / "wal") as store:
        assert (store.name, store.end) == (OLD, END)
    assert position.read_bytes() == current != outdated


def test_released_segments_beyond_a_fork_leave_room_for_the_new_timeline(place):
    fill(place / "wal", END)
    layout, _ = promoted(WAL.records[1][2])
    with opened(place / "wal") as store:
        store.trim(END)
        store.max_bytes = store.directory.used_bytes()
        store.follow_timeline(layout, store.layout.fork_from(layout))
        store.require_room()
        assert store.room_bytes() >= SEGMENT
