"""The promoted standby commits with the keeper's acknowledgment, and is lost unconfirmed.

The old primary's host and the keeper survive, so together they have every acknowledged commit.
"""

import contextlib
import os
import signal
import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.ways_out.terminal import paste

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(600)]


def lose_standby_before_its_confirmation(cluster, old, new) -> None:
    """Suspend sshd once the promotion is requested, because the confirmation reads a log there."""
    sshds = [process for process in new.processes() if process.command.startswith("sshd")]
    with new.path(new.server_log).open() as log:
        log.read()
        cluster.lab.part(old, new)  # The standby is a few commits behind, and needs a salvage.
        cluster.wait_for_writes(10)
        cluster.kill_postmasters(old)
        cluster.heal()
        cluster.wait_until(
            lambda: "received promote request" in log.read(), 60, "a promotion", interval_s=0.002
        )
    for process in sshds:
        with contextlib.suppress(OSError):
            if new._process(process.outer_pid):
                os.kill(process.outer_pid, signal.SIGSTOP)
    cluster.wait_until(
        lambda: sum(commit.node == new.name for commit in cluster.ledger.commits[-10:]) == 10,
        10,
        "it has acknowledged ten commits",
        interval_s=0.02,
    )
    state = cluster.status()["state"]
    cluster.power_off(new)
    assert state in ("promoting", "confirming"), f"the fault came too late: {state}"


def test_commits_that_the_keeper_acknowledged_survive_an_unconfirmed_successor(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    lab.allow_two_primaries("the old primary continues once its successor is given up")
    old, new = cluster.servers
    lose_standby_before_its_confirmation(cluster, old, new)

    deadline = time.monotonic() + 150
    while cluster.primary is not old:
        assert time.monotonic() < deadline, "the steps in the status do not restore the writes"
        time.sleep(3)
        commands = [
            s["command"] for s in cluster.status()["next_steps"] if s["action"] == "command"
        ]
        if commands and cluster.primary is not old:
            paste(cluster.monitor, commands[0], 60)
    cluster.assert_nothing_lost()
