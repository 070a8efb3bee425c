"""Conditions in which the primary is lost or loses its role."""

from tests.lab.detection.condition import Condition
from tests.lab.detection.frozen_daemon import sleep_while_the_primary_dies
from tests.lab.detection.refusing import PASSING
from tests.lab.detection.wrong_clock import crashed_after
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.lab import Lab


def can_be_turned_off(lab: Lab) -> None:
    lab.monitor.private_file("off", "#!/bin/sh\necho its socket is off\n", mode=0o700)


def lose_host(cluster: QuickCluster) -> None:
    cluster.lab.link_down(cluster.pg1)
    cluster.pg1.kill9_all()


def promote(cluster: QuickCluster) -> None:
    cluster.lab.allow_two_primaries("the standby is promoted by hand")
    cluster.pg2.pg_ctl("promote", "-w")


def demote(cluster: QuickCluster) -> None:
    (cluster.pg1.data / "standby.signal").touch()
    cluster.pg1.pg_ctl("restart", "-m", "fast", "-w", "-s")


BY_COMMAND = {"fencing": {"ladder": ["stop", {"command": {"argv": ["/etc/failoverd/off"]}}]}}

LOST = (
    Condition(
        "the primary's host is lost",
        "unreachable",
        lose_host,
        fails_over=True,
        own=True,
        sections=BY_COMMAND,
        prepare=can_be_turned_off,
        note="fenced by a command",
    ),
    Condition(
        "the primary's host is lost and cannot be fenced",
        "unreachable",
        lose_host,
        own=True,
        sections={"failover": {"mode": "manual"}},
        serves=False,
        note="mode: manual",
        stops_primary=True,
    ),
    Condition(
        "the primary is demoted by hand",
        "demoted",
        demote,
        own=True,
        serves=False,
        roles_change=True,
        also=PASSING,
        stops_primary=True,
    ),
    Condition(
        "the standby is promoted by hand while the primary runs",
        "split_brain",
        promote,
        sections={"failover": {"mode": "manual"}},  # Otherwise the standby is stopped at once.
        roles_change=True,
    ),
    Condition(
        "the postmaster is killed",
        "crashed",
        lambda cluster: cluster.pg1.kill9_postmaster(),
        fails_over=True,
        own=True,
    ),
    Condition(
        "every process of the server is killed",
        "crashed",
        lambda cluster: cluster.pg1.kill9_all(),
        fails_over=True,
        own=True,
    ),
    Condition(
        "every process of the server is suspended",
        "hung",
        lambda cluster: cluster.pg1.sigstop_all(),
        fails_over=True,
        own=True,
    ),
    Condition(
        "the server is shut down and stays down",
        "stopped",
        lambda cluster: cluster.pg1.pg_ctl_stop("fast"),
        fails_over=True,
        own=True,
    ),
    Condition(
        "the server is shut down in immediate mode",
        "crashed",
        lambda cluster: cluster.pg1.pg_ctl_stop("immediate"),
        fails_over=True,
        own=True,
    ),
    Condition(
        "the postmaster is killed while the daemon is suspended",
        "crashed",
        sleep_while_the_primary_dies,
        fails_over=True,
        own=True,
    ),
    Condition(
        "the postmaster is killed after the daemon's clock jumps forward by 36 hours",
        "crashed",
        crashed_after("+36h"),
        fails_over=True,
        own=True,
    ),
    Condition(
        "the postmaster is killed after the daemon's clock jumps backward by 36 hours",
        "crashed",
        crashed_after("-36h"),
        fails_over=True,
        own=True,
    ),
)
