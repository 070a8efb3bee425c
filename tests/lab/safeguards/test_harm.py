"""No harmless condition of the detection tests makes a safeguard stop the primary.

`make harm` tries each condition in each state of the daemon, with and without lag and the keeper.
`make lab` tries a sample on the default replication, whose switch stays armed on a busy machine.
It is seeded by the commit or by the variable HARM_SEED.
"""

import os
import subprocess
import time

import pytest

from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.safeguards.harm import (
    HARMLESS,
    ProtectedPairs,
    assert_harmless,
    enter_daemon_state,
    pairwise_cases,
    protected_pair,
    sample,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(300)]

CONDITIONS_IN_A_GROUP = 4
LAST_CASE_STARTS_WITHIN_S = 40
"""On a slow machine the sample omits its second case, to end within a minute."""


def commit_id() -> str:
    command = ["git", "-C", CHECKOUT, "rev-parse", "HEAD"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


@pytest.fixture(scope="module")
def pairs(tmp_path_factory):
    running = ProtectedPairs(tmp_path_factory.mktemp("pairs"))
    yield running
    running.stop()


def grouped(case):
    """Keep the cases of neighboring conditions on one worker, where they can share a pair."""
    number = HARMLESS.index(case.condition) // CONDITIONS_IN_A_GROUP
    group = pytest.mark.xdist_group(f"{number}-{case.has_keeper}")
    return pytest.param(case, id=str(case), marks=group)


@pytest.mark.campaign
@pytest.mark.parametrize("case", [grouped(case) for case in pairwise_cases()])
def test_postmaster_survives_harmless_condition(pairs, case):
    with pairs.pair_for(case) as cluster:
        assert_harmless(cluster, case)


def test_postmaster_survives_a_sample_of_harmless_conditions(lab):
    began = time.monotonic()
    seed = os.environ.get("HARM_SEED") or commit_id()
    first, second = sample(seed)
    print(f"HARM_SEED={seed}\n{first}\n{second}")  # noqa: T201
    cluster = protected_pair(lab, first)
    enter_daemon_state(cluster, first)
    assert_harmless(cluster, first)
    if time.monotonic() - began < LAST_CASE_STARTS_WITHIN_S:
        cluster.pg2.wait_until_streaming()
        assert_harmless(cluster, second)
