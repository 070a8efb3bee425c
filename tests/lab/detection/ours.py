"""Faults of the daemon, its host or the standby, which must not count against the primary."""

from tests.lab.detection.condition import Condition
from tests.lab.detection.descriptors import get_them_back, run_out
from tests.lab.detection.frozen_daemon import sleep_and_wake, suspend_and_resume
from tests.lab.detection.full_disk import ask_in_vain, fill, make_room, small_state_directory
from tests.lab.detection.overload import Overload
from tests.lab.detection.wrong_clock import stepped
from tests.lab.harness.clusters.quick import QuickCluster

OVERLOAD = Overload(nice=5)


def set_link(state: str):
    def act(cluster: QuickCluster) -> None:
        cluster.monitor.run_in_network(["ip", "link", "set", "eth0", state])

    return act


def be_alone(cluster: QuickCluster) -> None:
    cluster.lab.link_down(cluster.pg2)
    cluster.lab.part(cluster.monitor, cluster.pg1)


def heal(cluster: QuickCluster) -> None:
    cluster.lab.heal()


OURS: tuple[Condition, ...] = (
    Condition(
        "the daemon is suspended for longer than the threshold",
        "healthy",
        sleep_and_wake,
        also=frozenset({"blind"}),
        needs_daemon=True,
        is_slow=True,
    ),
    Condition(
        "the daemon's host is suspended for longer than the threshold",
        "healthy",
        suspend_and_resume,
        also=frozenset({"blind"}),
        needs_daemon=True,
        is_slow=True,
    ),
    Condition(
        "the daemon's clock jumps forward by 36 hours",
        "healthy",
        stepped("+36h"),
        own=True,
        needs_daemon=True,
    ),
    Condition(
        "the daemon's clock jumps backward by 36 hours",
        "healthy",
        stepped("-36h"),
        own=True,
        needs_daemon=True,
    ),
    Condition(
        "the monitor's network cable is pulled",
        "blind",
        lambda cluster: cluster.lab.link_down(cluster.monitor),
        heal,
    ),
    Condition(
        "the monitor's network interface is shut down",
        "blind",
        set_link("down"),
        set_link("up"),
    ),
    Condition(
        "the daemon has no file descriptor left",
        "blind",
        run_out,
        get_them_back,
        needs_daemon=True,
    ),
    Condition(
        "the state directory is full",
        "blind",
        lambda cluster: (fill(cluster), ask_in_vain(cluster)),
        make_room,
        prepare=small_state_directory,
        own=True,
        said="the journal cannot be written; all actions are suspended",
        note="from the first failed journal write; the status reports it and no action is taken",
        needs_daemon=True,
    ),
    Condition(
        "the daemon's host is overloaded, and the daemon has the lowest priority",
        "healthy",
        OVERLOAD.begin,
        OVERLOAD.end,
        also=frozenset({"blind"}),
        needs_daemon=True,
    ),
    Condition(
        "the standby's host is unreachable",
        "healthy",
        lambda cluster: cluster.lab.link_down(cluster.pg2),
        heal,
    ),
    Condition(
        "the standby's host is unreachable, and the monitor is cut off from the primary",
        "blind",
        be_alone,
        heal,
        sections={"dead_man": False},
        stops_primary=True,
    ),
)
