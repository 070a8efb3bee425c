"""A selection of the unusual installations that `make installations` tests."""

import itertools
import time

import pytest

from tests.lab.harness.clusters.installations import (
    DIMENSIONS,
    OURS,
    covering_seeds,
    described,
    draw,
    exactly,
    fault_of,
    holds,
    pairs,
    smallest,
)
from tests.lab.harness.hosts import majors

DEMANDING = (
    "fault=all-killed language=german layout=roots-file start=slow",
    "others=another-on-its-port fault=clean-stop",
    "network=one-for-replication synchronous=any-1 standbys=two others=pacemaker-for-an-address",
    "layout=parent-of-roots fault=switchover",
    "sshd=one-session fault=hang",
    "synchronous=any-1 slots=none archive=its-own start=slow",
    "fault=cut-off layout=roots-file sshd=variables",
    "userland=busybox fault=hang layout=wal-elsewhere language=german others=patroni-of-another",
    "userland=busybox fault=cut-off layout=group-may-read login=another-with-sudo",
    "userland=uutils fault=cut-off",
    "userland=sudo-rs fault=hang",
    "userland=bash-4 fault=lost-host sshd=variables host=bash-for-sh",
    "userland=pgdg fault=hang",
    "userland=debian-13-main fault=power-cut encryption=demanded",
    "fault=power-cut start=with-runtime-files layout=parent-of-roots",
)
"""Combinations that occur in practice and are the most likely to break a guarantee."""


@pytest.mark.campaign
@pytest.mark.lab
@pytest.mark.timeout(600)
@pytest.mark.parametrize("only", DEMANDING)
def test_guarantees_hold_in_unusual_installation(lab, only):
    holds(lab, exactly(only.split()))


@pytest.mark.campaign
@pytest.mark.lab
def test_two_primaries_are_not_hidden_by_a_timeout_that_would_be_retried(tmp_path):
    def promote_and_time_out(lab, _):
        _, pg2 = servers = lab.pair(synchronous=False)
        ledger = lab.app.start_ledger(servers, rate=50)
        pg2.sql("select pg_promote()")
        ledger.wait_for(20)
        raise AssertionError("not within 1 s")

    why = fault_of(OURS, tmp_path, time.monotonic() + 100, promote_and_time_out)
    assert why.startswith("two primaries")


@pytest.mark.long
def test_covering_seeds_draw_every_pair_of_values():
    of_two = itertools.combinations(DIMENSIONS, 2)
    every = {((a, x), (b, y)) for a, b in of_two for x in DIMENSIONS[a] for y in DIMENSIONS[b]}
    assert set().union(*(pairs(draw(seed)) for seed in covering_seeds())) == every
    assert len(covering_seeds()) < 130


def test_failing_installation_is_reduced_to_smallest():
    def fails(installation):
        return (installation["layout"], installation["sshd"]) == ("roots-file", "one-session")

    drawn = {dimension: list(values)[-1] for dimension, values in DIMENSIONS.items()}
    drawn |= {"layout": "roots-file", "sshd": "one-session"}
    least = smallest(drawn, fails)
    assert described(least) == "layout=roots-file sshd=one-session"
    assert described(OURS) == "as in our lab"


def test_failed_download_names_major_version_and_reason(monkeypatch, tmp_path):
    async def fetch(*_):
        raise ModuleNotFoundError("No module named 'rattler'")

    monkeypatch.setattr(majors, "cache_directory", lambda: tmp_path)
    monkeypatch.setattr(majors, "fetch", fetch)
    with pytest.raises(AssertionError, match=r"^PostgreSQL 14 can't be fetched.*'rattler'"):
        majors.programs_of_conda(14)
