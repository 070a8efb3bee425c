"""Either `check` warns of a random difference, or the failover and the application work."""

import os
import random

import pytest

from tests.lab.harness.clusters.installations import is_switched_over, nothing_fails
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_differences import KINDS, begin_trial

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

FIRST = int(os.environ.get("FIRST_DIFFERENCE", "0"))
TRIALS = 10


@pytest.mark.parametrize("first", range(FIRST, FIRST + 3 * TRIALS, TRIALS))
def test_random_difference_is_reported_or_harmless(lab, first):
    cluster = planned(lab, rate=10, failover={"cooldown": "0s", "max_per_day": 100})
    for seed in map(str, range(first, first + TRIALS)):
        (kind,) = random.Random(f"kind {seed}").choices(list(KINDS), weights=(4, 4, 3, 2, 1))
        trial = begin_trial(cluster, kind, seed)
        print(f"seed {seed}: {trial.deviation.description}: {trial.warning or 'no warning'}")  # noqa: T201
        if trial.warning:
            continue
        nothing_fails(cluster)
        cluster.pg1.kill9_postmaster()
        cluster.wait_until_failed_over(60)
        trial.assert_application_works(cluster, cluster.pg2)
        wait_until_all_stream(cluster)
        is_switched_over(cluster)
        wait_until_all_stream(cluster)
        trial.deviation.undo()
