"""A name's last known address is used while it does not resolve, unless another machine has it."""

import socket
import time

import pytest

from failoverd.resolver import RESOLVER

PG1, PG2 = "pg1.test", "pg2.test"
OLD, NEW = "192.0.2.11", "192.0.2.99"


def test_last_address_outlives_the_name_until_it_resolves_again(names):
    names.lose(PG1, OLD)
    assert RESOLVER.resolve(PG1, 5) == RESOLVER.fallback(PG1) == (OLD,)

    names.publish(PG1, NEW)
    assert RESOLVER.resolve(PG1, 5) == (NEW,)
    assert RESOLVER.fallback(PG1) == ()


def test_name_of_no_node_is_not_remembered(names):
    names.publish("hooks.test", OLD)
    names.publish("hooks.test")
    with pytest.raises(socket.gaierror):
        RESOLVER.resolve("hooks.test", 5)


def test_hanging_lookup_is_neither_awaited_nor_repeated(names):
    RESOLVER.remember([PG1])
    names.publish(PG1, OLD)
    names.lookups.clear()
    names.is_answering.clear()

    began = time.monotonic()
    assert {RESOLVER.resolve(PG1, 30) for _ in range(100)} == {(OLD,)}
    assert time.monotonic() - began < 5
    assert names.lookups[PG1] <= 1


def test_hanging_lookup_without_an_address_times_out(names):
    names.is_answering.clear()
    with pytest.raises(TimeoutError):
        RESOLVER.resolve(PG1, 0.05)
    assert RESOLVER.resolve(PG1, 30, fallback=[OLD]) == (OLD,)


def start_daemon(names, file, *hosts):
    names.restart_resolver()
    warnings = []
    RESOLVER.keep_in(file, warnings.append)
    RESOLVER.remember(hosts)
    names.settle()
    return warnings


def test_address_survives_a_restart_and_its_use_is_logged_once(names, tmp_path):
    names.records[PG1] = [OLD]
    assert start_daemon(names, tmp_path / "file", PG1) == []
    names.records.clear()

    warnings = start_daemon(names, tmp_path / "file", PG1)
    assert RESOLVER.resolve(PG1, 5) == (OLD,)
    names.settle()
    (warning,) = warnings
    assert PG1 in warning
    assert OLD in warning


def test_removed_node_is_forgotten(names, tmp_path):
    names.records[PG1] = [OLD]
    start_daemon(names, tmp_path / "file", PG1)
    names.records.clear()
    start_daemon(names, tmp_path / "file", PG2)
    start_daemon(names, tmp_path / "file", PG1)
    assert RESOLVER.last_known(PG1) == ()


@pytest.mark.parametrize("text", ["", "[]", '{"pg1.test": 7}', '{"pg1.test": ["a.test", []]}'])
def test_damaged_file_is_replaced(names, tmp_path, text):
    (tmp_path / "file").write_text(text)
    names.records[PG1] = [OLD]
    start_daemon(names, tmp_path / "file", PG1)
    assert OLD in (tmp_path / "file").read_text()


def test_failed_write_is_repeated(names, tmp_path):
    file = tmp_path / "missing/file"
    names.records[PG1] = [OLD]
    start_daemon(names, file, PG1)
    file.parent.mkdir()
    names.publish(PG1, OLD)
    assert OLD in file.read_text()


@pytest.mark.parametrize("successor", [PG2, OLD])
def test_address_that_another_node_has_taken_is_dropped_for_good(names, tmp_path, successor):
    names.records = {PG1: [OLD]}
    start_daemon(names, tmp_path / "file", PG1)
    names.records = {PG2: [OLD]}
    for _ in range(2):
        start_daemon(names, tmp_path / "file", PG1, successor)
        with pytest.raises(socket.gaierror):
            RESOLVER.resolve(PG1, 5)


def test_two_names_of_one_host_both_keep_its_address(names, tmp_path):
    names.records = {PG1: [OLD], PG2: [OLD]}
    start_daemon(names, tmp_path / "file", PG1, PG2)
    names.publish(PG1, OLD)
    names.publish(PG2, OLD)
    names.records.clear()
    start_daemon(names, tmp_path / "file", PG1, PG2)
    assert RESOLVER.fallback(PG1) == RESOLVER.fallback(PG2) == (OLD,)
