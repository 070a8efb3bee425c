"""How a primary ends. Each function returns once the server acknowledges no more commits."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.ways_out.clusters import publish_names
from tests.lab.ways_out.world import Repair, World
from tests.support.waiting import NotYetError

Ending = Callable[[World, PoweredServer], None]

FILL_WAL = """
do $$ begin loop perform pg_logical_emit_message(false, 'load', 'x'), pg_switch_wal(); end loop;
end $$
"""


def _signal_postmaster(server: PoweredServer, number: signal.Signals) -> None:
    """Send the signal, unless a planned procedure has just stopped the server."""
    if postmaster := server.postmaster:
        with contextlib.suppress(ProcessLookupError):
            os.kill(postmaster.outer_pid, number)


def _try_sql(server: PoweredServer, statement: str) -> None:
    """Run a statement that is meant to crash the server."""
    with contextlib.suppress(AssertionError, subprocess.TimeoutExpired):
        server.sql(statement, timeout_s=20)


def sigterm(world: World, primary: PoweredServer) -> None:
    """Request a smart shutdown, and end the clients' sessions as a pool does that recycles them."""
    cluster = world.cluster
    _signal_postmaster(primary, signal.SIGTERM)
    for process in primary.processes("postgres"):
        if any(f" {c.host.address}(" in process.command for c in cluster.lab.ledgers):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.outer_pid, signal.SIGTERM)


def sigint(world: World, primary: PoweredServer) -> None:
    _signal_postmaster(primary, signal.SIGINT)


def sigquit(world: World, primary: PoweredServer) -> None:
    _signal_postmaster(primary, signal.SIGQUIT)


def sigkill(world: World, primary: PoweredServer) -> None:
    _signal_postmaster(primary, signal.SIGKILL)


def sigstop(world: World, primary: PoweredServer) -> None:
    with contextlib.suppress(NotYetError):
        primary.sigstop_all()
    actions = (Action.REPAIR_SERVER, Action.BRING_BACK)
    world.repairs.append(Repair(primary.name, actions, primary.sigcont_all))


def power_cut(world: World, primary: PoweredServer) -> None:
    world.cluster.power_off(primary)
    world.lost.add(primary)


def shutdown(world: World, primary: PoweredServer) -> None:
    """Shut the host down in an orderly way, for good."""
    world.cluster.shut_down(primary)
    world.lost.add(primary)


def _remove_name(world: World, server: PoweredServer) -> None:
    publish_names(world.cluster, [other for other in world.cluster.servers if other is not server])


def machine_deleted(world: World, primary: PoweredServer) -> None:
    """Lose the host, and its name with it."""
    power_cut(world, primary)
    _remove_name(world, primary)


def crash_without_name(world: World, primary: PoweredServer) -> None:
    cluster = world.cluster
    _remove_name(world, primary)
    sigkill(world, primary)
    for node in (primary.name, None):
        repair = Repair(
            node, (Action.REPAIR_ACCESS,), lambda: publish_names(cluster, cluster.servers)
        )
        world.repairs.append(repair)


def data_deleted(world: World, primary: PoweredServer) -> None:
    """Empty the data directory. The server stops itself in this way when it misses its pid file."""
    postmaster = primary.postmaster
    primary.run(["find", primary.data_dir, "-mindepth", "1", "-delete"], check=False)
    if postmaster:
        with contextlib.suppress(ProcessLookupError):
            os.kill(postmaster.outer_pid, signal.SIGQUIT)
    world.lost.add(primary)


def data_disk_full(world: World, primary: PoweredServer) -> None:
    """Fill the disk, and write WAL until the server panics."""

    def make_room() -> None:
        primary.data_disk.make_room()
        world.full.discard(primary)

    primary.data_disk.fill()
    _try_sql(primary, FILL_WAL)
    world.full.add(primary)
    world.repairs.append(Repair(primary.name, (Action.REPAIR_SERVER, Action.BRING_BACK), make_room))


def root_disk_full(world: World, primary: PoweredServer) -> None:
    """Crash the server while the root disk, which it does not need, is full."""
    primary.system_disk.fill()
    sigkill(world, primary)
    world.repairs.append(
        Repair(primary.name, (Action.REPAIR_SERVER,), primary.system_disk.make_room)
    )


ENDINGS: dict[str, Ending] = {
    ending.__name__: ending
    for ending in (
        sigterm, sigint, sigquit, sigkill, sigstop, power_cut, shutdown, machine_deleted,
        crash_without_name, data_deleted, data_disk_full, root_disk_full,
    )
}  # fmt: skip
